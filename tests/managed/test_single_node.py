"""What the commands do to the locks of a single node, which keeps them."""

import json
from contextlib import closing

import pytest

import dlm
from tests.dlm.client.session.restarts.site import KEEP_MS, LONG_S, Watch
from tests.live.disks import fill, small_disk
from tests.managed.hosts import Hosts
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long]


@pytest.fixture
def hosts():
    with Hosts() as hosts:
        yield hosts


def locks_of(hosts, name):
    return hosts.status(name)["services"]["dlm"]


def test_a_lock_survives_stop_move_and_the_first_join(hosts):
    hosts.init()
    hosts("a", "config", "set", f"timing.keep_ms={KEEP_MS}")
    with dlm.connect(hosts.url("a")) as locks, locks.lock("job", timeout=LONG_S) as held, Watch([held]):
        hosts("a", "stop")
        hosts("a", "start", "--wait", "60")
        until(lambda: not locks_of(hosts, "a")["parked"])
        hosts("a", "move", "--address", hosts.address("z"), "--wait", "60")
        assert locks_of(hosts, "a")["table_origin"]["code"] == "saved"
        until(lambda: not locks_of(hosts, "a")["parked"])
        hosts("b", "join", hosts.invite("a"))
        with dlm.connect(hosts.url("b")) as other:
            other.acquire("new", timeout=LONG_S).release()
            assert other.try_lock("job") is None


@pytest.mark.parametrize("before", ["nothing", "stop", "lower the keep time"])
def test_no_lock_is_valid_when_the_only_node_has_left(hosts, before):
    """``vsync init`` may follow, and its cluster grants immediately."""
    hosts.init()
    hosts("a", "config", "set", "timing.keep_ms=8000")
    with closing(dlm.connect(hosts.url("a"))) as locks:
        held = locks.acquire("job", timeout=LONG_S, keep=None if before == "nothing" else True)
        if before == "stop":
            hosts("a", "stop")
        elif before == "lower the keep time":
            hosts("a", "config", "set", "timing.keep_ms=0")
        assert json.loads(hosts("a", "leave", "--yes", "--json"))["outcome"] == "ended"
        assert not held.valid


def test_no_lock_is_valid_when_the_only_node_has_left_after_its_lease_was_lowered(hosts):
    hosts.init()
    hosts("a", "config", "set", "timing.keep_ms=3000", "timing.lease_ms=20000")
    with closing(dlm.connect(hosts.url("a"))) as locks:
        held = locks.acquire("job", timeout=LONG_S, keep=True)
        hosts("a", "config", "set", "timing.lease_ms=4000")
        assert json.loads(hosts("a", "leave", "--yes", "--json"))["outcome"] == "ended"
        assert not held.valid


def test_no_lock_is_valid_when_the_only_node_has_left_with_a_full_disk(hosts):
    with small_disk(hosts.folder / "a") as disk:
        hosts.init()
        hosts("a", "config", "set", "timing.keep_ms=25000")
        with closing(dlm.connect(hosts.url("a"))) as locks:
            held = locks.acquire("job", timeout=LONG_S, keep=True)
            fill(disk)
            hosts.attempt("a", "leave", "--yes")
            assert not held.valid


def test_the_only_node_warns_if_it_cannot_tell_how_long_its_locks_last(hosts):
    hosts.init()
    hosts("a", "stop")
    (keep,) = (hosts.folder / "a").rglob("keep")
    keep.write_bytes(b"corrupt")
    done = hosts.attempt("a", "leave", "--yes")
    assert done.returncode == 0
    assert "stop all programs that hold locks" in done.stdout + done.stderr
