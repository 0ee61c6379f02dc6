"""Names that come late, lead elsewhere or are not answered, and addresses that cannot be used."""

from __future__ import annotations

import contextlib
import socket

import pytest
import zmq

from tests.vsync.transport.connections import connected, until
from tests.vsync.transport.ports import free_ports
from vsync import daemon
from vsync.errors import ConfigError
from vsync.helpers.clock import boot_us
from vsync.transport.cluster_key import ClusterKey, create_key_file
from vsync.transport.config import TransportConfig
from vsync.transport.factory import open_transport
from vsync.transport.host_names import HostNames
from vsync.types.views import ClusterConfig, Peer

pytestmark = [pytest.mark.usefixtures("hurry"), pytest.mark.long]


class Net:
    """Node n is at ``hosts[n - 1]``."""

    def __init__(self, kind, opened):
        self.kind, self.opened, self.ports = kind, opened, free_ports(3)

    def peers(self, *hosts):
        return tuple(Peer(n, f"n{n}", (f"{host}:{self.ports[n - 1]}",)) for n, host in enumerate(hosts, 1))

    def start(self, node, *hosts, listen=""):
        own = (f"{listen}:{self.ports[node - 1]}",) if listen else ()
        options = TransportConfig(self.kind, ClusterKey(bytes(32)), own)
        transport = open_transport(ClusterConfig("test", node, self.peers(*hosts)), options, boot_us())
        self.opened.callback(transport.close)
        return transport


@pytest.fixture(params=["zmq", "udp"])
def net(request):
    with contextlib.ExitStack() as opened:
        yield Net(request.param, opened)


@pytest.fixture
def debian(dns, tmp_path, monkeypatch):
    """Gives the words that name the line."""
    hosts = tmp_path / "hosts"
    hosts.write_text("127.0.0.1 localhost # a.test\n127.0.1.1\ta.test a\n")
    monkeypatch.setattr("vsync.transport.host_names.HOSTS", hosts)
    dns["a.test"] = ["127.0.1.1"]
    return f"line 2 of {hosts} (127.0.1.1 a.test a)"


def meet(a, b, *more):
    until(lambda: a.send((2,), b"VSx") or b.send((1,), b"VSx") or (connected(a) and connected(b)), a, b, *more)


def warnings(transport):
    return "\n".join(transport.status()["warnings"])


def test_a_silent_name_server_does_not_stop_the_other_links(net, dns, monkeypatch):
    connect = zmq.Socket.connect

    def only_numbers(self, url):
        assert ".test" not in url, "libzmq would look it up"
        return connect(self, url)

    monkeypatch.setattr(zmq.Socket, "connect", only_numbers)
    dns.update({"a.test": ["127.0.0.1"], "b.test": ["127.0.0.1"]})
    dns.silent.add("dead.test")
    a, b = (net.start(node, "a.test", "b.test", "dead.test") for node in (1, 2))
    a.send_once(4, "dead.test:7", b"VSx")
    meet(a, b)
    until(lambda: "'dead.test' is unknown" in warnings(a), a, b)
    assert dns.asked.count("dead.test") <= 2, "threads do not pile up"


def test_names_come_late(net, dns, caplog):
    a, b = (net.start(node, "a.test", "b.test") for node in (1, 2))
    assert "'a.test' is unknown" in warnings(a)
    assert "'b.test' is unknown" in warnings(a)
    assert "host_unknown" in caplog.text
    assert a.next_deadline() is not None
    dns.update({"a.test": ["127.0.0.1"], "b.test": ["127.0.0.2"]})
    meet(a, b)
    until(lambda: not warnings(a), a, b)


def test_the_last_answer_stays_when_the_name_server_fails(net, dns):
    dns["b.test"] = ["127.0.0.2"]
    a = net.start(1, "127.0.0.1", "b.test")
    until(lambda: len(dns.asked) > 1, a)
    dns.clear()
    dns.asked.clear()
    until(lambda: len(dns.asked) > 1, a)
    meet(a, net.start(2, "127.0.0.1", "127.0.0.2"))


@pytest.mark.parametrize("last", ["127.0.0.3", "::1"])
def test_every_address_of_a_name_is_tried(net, dns, last):
    try:
        socket.create_server((last, 0), family=socket.AF_INET6 if ":" in last else socket.AF_INET).close()
    except OSError:
        pytest.skip("this host has no IPv6")
    dns.update({"a.test": ["127.0.0.2", last], "b.test": ["127.0.0.1", "127.0.0.2", last]})
    listen = f"[{last}]" if ":" in last else last
    meet(*(net.start(node, "a.test", "b.test", listen=listen) for node in (1, 2)))


def test_a_name_moves_and_another_node_gets_its_address(net, dns):
    net.ports[2] = net.ports[1]
    other = net.start(3, "a.test", "x.test", "127.0.0.2")
    dns["b.test"] = ["127.0.0.2"]
    a = net.start(1, "127.0.0.1", "b.test")
    got = other.counters
    until(lambda: a.send((2,), b"VSx") or got["frames_received"] or got["auth_failures"], a, other)
    dns["b.test"] = ["127.0.0.3"]
    meet(a, net.start(2, "127.0.0.1", "b.test"), other)


def test_two_nodes_swap_their_addresses(net, dns):
    """Each answers the pings for the other. Those replies say nothing about the way to itself."""
    net.ports[2] = net.ports[1]
    dns.update({"b.test": ["127.0.0.3"], "c.test": ["127.0.0.2"]})
    b, c = (net.start(node, "127.0.0.1", "127.0.0.2", "127.0.0.3") for node in (2, 3))
    a = net.start(1, "127.0.0.1", "b.test", "c.test")

    def pinged():
        a.send((2, 3), b"VSx")
        assert not connected(a)
        return all(row["pings"] > 2 for row in a.status()["links"])

    until(pinged, a, b, c)
    dns.update({"b.test": ["127.0.0.2"], "c.test": ["127.0.0.3"]})
    until(lambda: a.send((2, 3), b"VSx") or connected(a, 2), a, b, c)
    until(lambda: a.send((2,), b"VSnew") or b"VSnew" in b.receive(), a, c)


def test_a_link_that_works_outlasts_a_wrong_answer(net, dns):
    dns.update({"a.test": ["127.0.0.1"], "b.test": ["127.0.0.1"]})
    a, b = net.start(1, "a.test", "b.test", "dead.test"), net.start(2, "127.0.0.1", "127.0.0.1")
    meet(a, b)
    dns.update({"a.test": ["127.0.0.8"], "b.test": ["127.0.0.9"]})
    dns.asked.clear()
    until(lambda: dns.asked.count("a.test") > 2, a, b)
    until(lambda: b.send((1,), b"VSnew") or b"VSnew" in a.receive(), b)


@pytest.mark.parametrize("host", ["[::1]", "[::1%nosuchlink]", "a..b", "x" * 70, "a;b", "*"])
def test_no_address_in_a_stored_list_ends_a_node(net, host, monkeypatch):
    monkeypatch.setattr("vsync.transport.zmq._ONCE_MS", 10)
    a, b = (net.start(node, "127.0.0.1", "127.0.0.1") for node in (1, 2))
    a.update_peers(net.peers("127.0.0.1", "127.0.0.1", host))
    a.send((3,), b"VSx")
    a.send_once(4, f"{host}:{net.ports[2]}", b"VSx")
    meet(a, b)


@pytest.mark.parametrize("net", ["udp"], indirect=True)
def test_udp_refuses_a_link_of_ipv4_and_ipv6(net):
    with pytest.raises(ConfigError, match="must use the same IP version"):
        net.start(1, "127.0.0.1", "[::1]")


@pytest.mark.parametrize("net", ["zmq"], indirect=True)
def test_zmq_listens_at_an_interface(net, dns):
    assert not warnings(net.start(1, "127.0.0.1", listen="lo"))
    assert not dns.asked


def test_a_doubtful_address_of_another_node_is_logged_once(net, caplog):
    net.start(1, "127.0.0.1", "0.0.0.0")
    assert caplog.text.count("address_doubtful") == 1


def test_an_own_address_that_is_missing_is_named(net):
    assert "cannot be bound" in warnings(net.start(1, "[::1%nosuchlink]"))


def test_a_name_for_the_loopback_is_named_with_its_line(net, dns, debian, caplog):
    a = net.start(1, "a.test", "b.test")
    until(lambda: debian in warnings(a), a)
    assert "host_is_loopback" in caplog.text
    dns["b.test"] = ["127.0.0.2"]  # all nodes are on one machine
    until(lambda: not warnings(a), a)


def test_check_config_names_the_line_and_unknown_names(debian, tmp_path, capsys, monkeypatch):
    monkeypatch.setattr("vsync.transport.host_names.PATIENCE_US", 20_000_000)
    create_key_file(tmp_path / "key")
    nodes = [f'[[nodes]]\nid = {n}\nname = "{x}"\naddress = "{x}.test:7410"\n' for n, x in enumerate("ab", 1)]
    (tmp_path / "a.toml").write_text('[cluster]\nname = "test"\nkey = "key"\n' + "".join(nodes))
    assert daemon.main(["--check-config", "-c", str(tmp_path / "a.toml"), "--node", "a"]) == 0
    said = capsys.readouterr().out
    assert debian in said
    assert "'b.test' is unknown" in said


def test_the_ring_tries_ipv4_first(dns):
    """As text, this IPv6 address would come first. A firewall that drops it would delay every start."""
    dns["b.test"] = ["2001:db8::2", "203.0.113.2"]
    assert list(HostNames().resolve(["b.test:1"])) == ["203.0.113.2:1", "[2001:db8::2]:1"]
