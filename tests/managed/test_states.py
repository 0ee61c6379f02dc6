"""Replicated states outlast the replacement of all disks, and a restore says that it has none."""

import json
import shutil
import signal

import pytest

import vsync
from tests.managed.hosts import Hosts
from vsync.cli import run

pytestmark = [pytest.mark.live, pytest.mark.long]

WAIT = 60
LARGE = bytes(400_000)  #: is stored in a block, and not in a row


@pytest.fixture
def hosts():
    with Hosts() as hosts:
        yield hosts


def write(url, key, name="d"):
    with vsync.connect(url) as client, vsync.ReplicatedDict(client, name) as shared:
        shared.set(key, LARGE, timeout=WAIT)


def read(url, name="d"):
    with vsync.connect(url) as client, vsync.ReplicatedDict(client, name) as shared:
        return shared.copy(timeout=WAIT)


def lose_disk(hosts, name):
    hosts.stop(name, signal.SIGKILL)
    shutil.rmtree(hosts.folder / name / "state")


def codes(hosts, name):
    return [row["code"] for row in json.loads(hosts.attempt(name, "check", "--json").stdout)["findings"]]


def test_replacing_all_disks_in_turn_loses_no_write(hosts):
    hosts.three()
    keys = list(range(12))  # enough for a second checkpoint
    for key in keys:
        write(hosts.url("a"), key)
    for name, member in ("ab", "bc", "ca"):
        lose_disk(hosts, name)
        hosts.together(sorted({*"abc"} - {name}))
        write(hosts.url(member), name)
        hosts(name, "join", hosts.invite(member, "--replace", name))
        assert hosts.status(name)["stores"]["states"]["has_copy"]
    for name in "abc":
        hosts.stop(name, signal.SIGKILL)
    for name in "bc":
        hosts.start(name)
    hosts("c", "status", "--ready", "--wait", str(WAIT))
    assert read(hosts.url("c")) == dict.fromkeys([*keys, *"abc"], LARGE)


def test_after_a_restore_every_name_is_lost_until_the_operator_accepts_that(hosts, monkeypatch):
    monkeypatch.chdir(hosts.folder)  # the import saves the state that it replaces
    hosts.init()
    url = hosts.url("a")
    for name in ("exported", "saved"):
        write(url, "key", name)
    hosts("a", "config", "set", "states.state_mb=512")
    hosts("a", "backup", "saved")
    write(url, "later", "exported")
    assert run(["states", "export", "exported", str(hosts.folder / "export"), "--url", url]) == 0
    lose_disk(hosts, "a")
    done = hosts.attempt("a", "restore", "saved", "--yes")
    assert done.returncode == 0, done.stderr
    assert "vsync recover" in done.stderr
    for name in ("exported", "saved", "new"):
        with pytest.raises(vsync.StateLost):
            read(url, name)
    with vsync.connect(url) as client:
        assert client.settings()["settings"]["states.state_mb"] == 512
    assert "states_outdated" in codes(hosts, "a")
    assert run(["states", "import", str(hosts.folder / "export"), "--replace", "--url", url]) == 0
    assert run(["recover", "--yes", "--url", url]) == 0
    assert read(url, "exported") == {"key": LARGE, "later": LARGE}
    assert (read(url, "saved"), read(url, "new")) == ({"key": LARGE}, {})
    assert "states_outdated" not in codes(hosts, "a")


def test_a_node_that_leaves_deletes_its_copy_and_gets_a_new_one_when_it_joins_again(hosts):
    hosts.three()
    write(hosts.url("a"), "before")
    hosts("c", "leave", "--yes")
    assert not list((hosts.folder / "c").rglob("states.*"))
    write(hosts.url("a"), "after")
    hosts("c", "join", hosts.invite("a"))
    assert hosts.status("c")["stores"]["states"]["has_copy"]
    assert read(hosts.url("c")) == {"before": LARGE, "after": LARGE}
