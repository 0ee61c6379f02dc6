"""The configuration file: what is accepted, and that every mistake is named with its key and a remedy."""

from __future__ import annotations

from pathlib import Path

import pytest

from vsync.config.file import load, load_site, with_paths
from vsync.errors import ConfigError
from vsync.transport.cluster_key import create_key_file
from vsync.types.settings import Settings

CONFIGS = Path(__file__).parents[3] / "configs"

LONG = "x" * 120
GOOD = """
[cluster]
name = "prod"
key = "cluster.key"
[node]
name = "b"
[[nodes]]
id = 1
name = "a"
address = "127.0.0.1:7001"
[[nodes]]
id = 2
name = "b"
address = "[::1]:7002"
votes = 3
[timing]
token_ms = 500
[daemon]
socket = "/tmp/x/{node}.sock"
"""


def write(tmp_path: Path, text: str) -> Path:
    if not (tmp_path / "cluster.key").exists():
        create_key_file(tmp_path / "cluster.key")
    path = tmp_path / "c.toml"
    path.write_text(text)
    return path


def test_a_good_file(tmp_path: Path) -> None:
    settings = load(write(tmp_path, GOOD))
    cluster = settings.cluster
    assert (cluster.cluster, cluster.node) == ("prod", 2)
    assert [(p.node, p.name, p.addresses, p.votes) for p in cluster.peers] == [
        (1, "a", ("127.0.0.1:7001",), 1),
        (2, "b", ("[::1]:7002",), 3),
    ]
    assert cluster.timing.token == 500_000
    assert str(settings.daemon.socket) == "/tmp/x/b.sock"


def test_the_command_line_goes_before_the_file(tmp_path: Path) -> None:
    path = write(tmp_path, GOOD)
    assert load(path, "a").cluster.node == 1
    assert load(path, "1").cluster.node == 1
    assert str(with_paths(load(path, "a"), socket="/s/{node}").daemon.socket) == "/s/a"


@pytest.mark.parametrize("node", ["a", "b", "c"])
def test_the_three_node_example_is_right_for_each_node(tmp_path: Path, node: str) -> None:
    settings = load(write(tmp_path, (CONFIGS / "three-nodes.toml").read_text()), node)
    assert settings.cluster.name(settings.cluster.node) == node
    assert str(settings.daemon.socket).endswith(f"/{node}.sock")


def test_the_example_documents_the_defaults(tmp_path: Path) -> None:
    assert load(write(tmp_path, (CONFIGS / "three-nodes.toml").read_text()), "a").cluster._settings == Settings()


@pytest.mark.parametrize(
    ("line", "keep_ms"),
    [("", 10_000), ("lease_ms = 3000", 15_000), ("lease_ms = 3e6", 3_600_000), ("keep_ms = 0", 0)],
)
def test_a_file_has_the_defaults_of_vsync_init(tmp_path: Path, line: str, keep_ms: int) -> None:
    cluster = load(write(tmp_path, GOOD.replace("token_ms = 500", line))).cluster
    assert (cluster.timing.keep, cluster.answer) == (1000 * keep_ms, "stable")
    assert cluster.unset == ({"locks.answer", "timing.keep_ms"} if keep_ms else {"locks.answer"})


def test_a_token_need_not_linger(tmp_path: Path) -> None:
    path = write(tmp_path, GOOD.replace("token_ms = 500", "token_ms = 500\nlinger_ms = 0"))
    assert load(path).cluster.timing.linger == 0


def test_quorum(tmp_path: Path) -> None:
    from vsync.types.views import QuorumConfig

    assert load(write(tmp_path, GOOD)).cluster.quorum == QuorumConfig() == QuorumConfig("majority")
    text = '\n[quorum]\npolicy = "last_man_standing"\nwait_for_all = true\nauto_tie_breaker = true\n'
    assert load(write(tmp_path, GOOD + text)).cluster.quorum == QuorumConfig("last_man_standing", True, True)
    text = '\n[quorum]\npolicy = "two_node"\nunsafe = true\n'
    assert load(write(tmp_path, GOOD + text)).cluster.quorum == QuorumConfig("two_node", unsafe=True)
    assert load(write(tmp_path, (CONFIGS / "three-nodes.toml").read_text()), "a").cluster.quorum == QuorumConfig()


def test_the_development_example_needs_no_node() -> None:
    assert load(CONFIGS / "development.toml").cluster.node == 1


@pytest.mark.parametrize(
    ("old", "new", "says"),
    [
        ("token_ms = 500", "tokn_ms = 500", r"timing\.tokn_ms: unknown key; did you mean 'token_ms'"),
        ("[timing]", "[timings]", r"timings: unknown key; did you mean 'timing'"),
        ("votes = 3", "weight = 3", r"nodes\[2\]\.weight: unknown key; valid keys: address, id"),
        ("votes = 3", "votes = true", r"nodes\[2\]\.votes: must be a whole number, not True"),
        ("votes = 3", 'votes = "3"', r"nodes\[2\]\.votes: must be a whole number, not '3'"),
        ("votes = 3", "votes = -1", r"nodes\[2\]\.votes: -1 is not between"),
        ("id = 2", "id = 1", r"nodes\[2\]\.id: 1 is already used by nodes\[1\]"),
        ('name = "b"\naddress', 'name = "a"\naddress', r"nodes\[2\]\.name: 'a' is already used"),
        ("[::1]:7002", "127.0.0.1:7001", r"nodes\[2\]\.address: '127.0.0.1:7001' is already used"),
        ("[::1]:7002", "localhost", r"nodes\[2\]\.address: .* is not host:port"),
        ("[::1]:7002", "127.0.0.1:70000", r"is not host:port"),
        ("[::1]:7002", "tcp://127.0.0.1:7002", r"is not host:port: omit tcp://"),
        ("[::1]:7002", "udp://[::1]:7002", r"is not host:port: omit udp://"),
        ("[::1]:7002", "127.0.0.1:7002 ", r"is not host:port: remove the whitespace"),
        ("[::1]:7002", "127.0.0.1:7002,127.0.0.2:7002", r"is not host:port: specify each address separately"),
        ("[::1]:7002", "127.0.0.1::7002", r"is not host:port, as in"),
        ("[::1]:7002", "127.0.0.1:0", r"is not host:port: a port is a number from 1 to 65535"),
        ("[::1]:7002", "::1:7002", r"put an IPv6 address in brackets"),
        ('key = "cluster.key"', "", r"cluster\.key: several nodes need a cluster key.*vsync keygen"),
        ('[node]\nname = "b"', '[node]\nname = "bb"', r"node: 'bb' is not among .*did you mean 'b'"),
        ('[node]\nname = "b"', '[node]\nname = "b"\nid = 1', r"node: id 1 and name 'b' are two different"),
        ('[node]\nname = "b"', "", r"node: which of \[\[nodes\]\] is this node\? .*--node"),
        ('[cluster]\nname = "prod"\nkey = "cluster.key"', "", r"cluster: is missing"),
        ('name = "prod"', 'name = "a b"', r"cluster\.name: 'a b' is not a valid name"),
        ("token_ms = 500", "token_ms = 3000", r"timing: lease must exceed .*\(here: .*token_ms = 3000"),
        ("token_ms = 500", 'log = "x"', r"timing\.log: unknown key"),
        ("token_ms = 500", "token_ms = 0", r"timing\.token_ms: 0 is not between"),
        ('socket = "/tmp/x/{node}.sock"', 'log_level = "inf"', r"log_level: 'inf' .*did you mean 'info'"),
        ('socket = "/tmp/x/{node}.sock"', f'socket = "/{LONG}"', r"daemon\.socket: is longer"),
        ("votes = 3", "votes = 3 3", r"is not valid TOML: .*line"),
        ("[timing]", '[quorum]\npolicy = "majorty"\n[timing]', r"quorum\.policy: .*did you mean 'majority'"),
        ("[timing]", "[quorum]\nwait_for_all = 1\n[timing]", r"quorum\.wait_for_all: must be true or false, not 1"),
        ("[timing]", "[quorum]\nwait_for_al = true\n[timing]", r"quorum\.wait_for_al: unknown key; did you mean"),
        (
            "[timing]",
            '[quorum]\npolicy = "two_node"\nauto_tie_breaker = true\n[timing]',
            r"quorum: auto_tie_breaker has no meaning with policy two_node",
        ),
    ],
)
def test_a_mistake_is_named_with_file_and_key(tmp_path: Path, old: str, new: str, says: str) -> None:
    assert GOOD.count(old) == 1
    path = write(tmp_path, GOOD.replace(old, new))
    with pytest.raises(ConfigError, match=says) as caught:
        load(path)
    assert str(caught.value).startswith(f"{path}: ")


def test_a_table_named_like_a_service_is_its_own(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("vsync.config.file.service_names", lambda: ["dlm", "timing"])
    assert load(write(tmp_path, GOOD)).cluster.sections == {}
    cluster = load(write(tmp_path, GOOD + "[dlm.lockspace.default]\nwhatever = 3\n")).cluster
    assert cluster.sections == {"dlm": {"lockspace": {"default": {"whatever": 3}}}}
    assert cluster.timing.token == 500_000, "the file's own tables are not a service's"
    with pytest.raises(ConfigError, match="dln: unknown key; did you mean 'dlm'"):
        load(write(tmp_path, GOOD + "[dln]\n"))
    with pytest.raises(ConfigError, match="dlm: must be a table, not 3"):
        load(write(tmp_path, "dlm = 3\n" + GOOD))


def test_nobody_with_a_vote(tmp_path: Path) -> None:
    text = '[cluster]\nname="x"\n[[nodes]]\nid=1\nname="a"\naddress="127.0.0.1:1"\nvotes=0\n'
    with pytest.raises(ConfigError, match="no node has a vote"):
        load(write(tmp_path, text))


def test_a_missing_file(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"nowhere\.toml: cannot be read: No such file"):
        load(tmp_path / "nowhere.toml")


def test_not_text(tmp_path: Path) -> None:
    if not (tmp_path / "cluster.key").exists():
        create_key_file(tmp_path / "cluster.key")
    path = tmp_path / "c.toml"
    path.write_bytes(b"\xff\xfe")
    with pytest.raises(ConfigError, match="is not UTF-8"):
        load(path)


def test_the_limits_of_states(tmp_path: Path) -> None:
    assert "states" not in load(write(tmp_path, GOOD + "[states]")).cluster.sections
    limits = "[states]\nstate_mb = 5\nuser_mb = 50\nuser_states = 2"
    found = load(write(tmp_path, GOOD + limits)).cluster.sections["states"]
    assert found == {"state_mb": 5, "user_mb": 50, "user_states": 2}


def test_a_host_with_seeds_accepts_and_checks_the_limits_of_states(tmp_path: Path) -> None:
    text = '[cluster]\nname = "prod"\n[states]\nstate_mb = '
    assert load_site(str(write(tmp_path, text + "200"))).cluster == "prod"
    with pytest.raises(ConfigError, match="state_mb"):
        load_site(str(write(tmp_path, text + "0")))


@pytest.mark.parametrize(
    "line", ["state_mb = 0", "state_mb = 2001", 'user_mb = "5"', "user_states = true", "mb = 1"]
)
def test_a_wrong_limit_of_states_is_named(tmp_path: Path, line: str) -> None:
    with pytest.raises(ConfigError, match=line.partition(" ")[0]):
        load(write(tmp_path, f"{GOOD}[states]\n{line}"))
