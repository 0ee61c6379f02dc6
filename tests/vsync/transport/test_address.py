"""Addresses that are not what they seem. They are accepted, as a cluster may run with them."""

import pytest

from vsync import daemon
from vsync.transport.address import doubt_about
from vsync.transport.cluster_key import create_key_file


@pytest.mark.parametrize(
    ("host", "said"),
    [
        ("0.0.0.0", "belongs in [node] listen"),
        ("[::]", "belongs in [node] listen"),
        ("*", "belongs in [node] listen"),
        ("10.0.2", "is read as 10.0.0.2"),
        ("10.0.0.010", "is read as 10.0.0.8"),
        ("0x7f.1", "is read as 127.0.0.1"),
        ("10.0.0.09", "is not a valid IP address"),
        ("10.0.0.256", "is not a valid IP address"),
        ("10.0.0.1.5", "is not a valid IP address"),
        ("10.0.0.1/24", "is not a valid IP address"),
        ("224.0.0.1", "is a multicast or broadcast address"),
        ("255.255.255.255", "is a multicast or broadcast address"),
    ],
)
def test_a_doubtful_address_gets_a_sentence(host, said):
    assert said in doubt_about(f"{host}:7410")


@pytest.mark.parametrize("host", ["10.0.0.1", "[::1]", "[fe80::1%eth0]", "a", "1a", "10.0.0.1.example", "beef"])
def test_a_usual_address_gets_none(host):
    assert not doubt_about(f"{host}:7410")


def test_the_check_accepts_them_and_names_each_once(tmp_path, capsys):
    create_key_file(tmp_path / "key")
    hosts = enumerate(["0.0.0.0", "127.2", "127.0.0.3"], 1)
    nodes = [f'[[nodes]]\nid = {n}\nname = "n{n}"\naddress = "{host}:7410"\n' for n, host in hosts]
    head = '[cluster]\nname = "test"\nkey = "key"\n[node]\nlisten = "0.0.0.0:7410"\n'
    (tmp_path / "a.toml").write_text(head + "".join(nodes))
    assert daemon.main(["--check-config", "-c", str(tmp_path / "a.toml"), "--node", "n3"]) == 0
    said = capsys.readouterr().out
    assert (said.count("0.0.0.0:7410"), said.count("is read as 127.0.0.2")) == (1, 1)
