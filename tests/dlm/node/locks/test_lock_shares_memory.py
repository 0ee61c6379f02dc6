"""Each user has a share of the memory that locks take at a node."""

from __future__ import annotations

import gc
import tracemalloc
from collections import Counter
from dataclasses import replace

import pytest

from dlm.node.locks.lock_shares import lock_size
from dlm.protocol.arguments import MAX_NAME, MAX_VALUE_LIMIT
from dlm.protocol.modes import EX, NL
from dlm.table.lockspaces import DEFAULT, Space
from tests.dlm.bus import MS, Bus
from tests.dlm.sharing_users import ANN, ANN_TOO, BOB, ROOT, taken
from tests.lab.locks.workload import LockPlugin
from tests.lab.ring.simulator.options import draw
from tests.lab.ring.simulator.run import run
from vsync.service import Credentials
from vsync.types import limits

ONE = lock_size(DEFAULT, b"\0a")


class Users(Bus):
    """Node 1 has sessions of several users, with lockspace ``s`` open."""

    def __init__(self, nodes=3, value_limit=3000, program=""):
        super().__init__(nodes)
        for session, uid in ((ANN, 1001), (ANN_TOO, 1001), (BOB, 1002), (ROOT, 0)):
            self[1].service.open(session, Credentials(session, uid, uid, program), self.now)
            self.ask("space_create", session, space="s", permissions=0o666, value_limit=value_limit)

    def config(self, node):
        return replace(super().config(node), history=100)

    def ask(self, verb, session=ANN, **args):
        rid = self.call(1, verb, session, **args)
        self.run()
        return self.result(rid)


def used(service):
    """Return the counted bytes by user."""
    found = Counter()
    for counted in service.sessions.counts, service.sessions.orphans:
        assert counted.size == sum(counted.size_by_user.values())
        found.update(counted.size_by_user)
    return {uid: size for uid, size in found.items() if size}


@pytest.fixture
def bus(monkeypatch):
    monkeypatch.setattr(limits, "LOCK_MEMORY", replace(limits.LOCK_MEMORY, user=3 * ONE, node=5 * ONE))
    return Users()


def test_a_user_has_a_share_all_have_a_sum_and_operators_have_no_limit(bus):
    assert [taken(bus, ANN, "ab"), taken(bus, ANN_TOO, "cd", noqueue=True)] == [2, 1]
    assert [taken(bus, ROOT, "hijk"), taken(bus, BOB, "efg"), taken(bus, ROOT, "x")] == [4, 2, 1]
    assert "fence" in bus.ask("convert", h=1, mode=EX, valblk=True, value=bytes(1024))
    assert bus.ask("unlock", h=1, valblk=True, value=bytes(1024)) == {}
    assert taken(bus, ANN_TOO, "lm") == 1


def test_names_and_value_limits_count(bus):
    assert taken(bus, ANN, ["a", "b", "cc"]) == 2
    assert taken(bus, BOB, "ab", space="s", mode=NL) == 1


def test_a_multilock_is_refused_at_once_with_the_reason(bus):
    told = []
    bus[1].host.refuse = lambda *args: told.extend(args[2:])
    bus.lock_all(1, b"a", b"b", b"c", b"d", session=ANN)
    assert told[0] == "too_many"
    assert told[1].startswith(f"user 1001 may have at most {3 * ONE} bytes of lock memory")
    assert not used(bus[1].service)


def test_orphans_count_until_they_are_adopted(bus):
    assert taken(bus, ANN, "abc", persistent=True) == 3
    bus.close(1, ANN)
    assert taken(bus, ANN_TOO, "d") == 0
    assert taken(bus, ANN_TOO, "a", orphan=True) == taken(bus, ROOT, "b", orphan=True) == 1
    assert used(bus[1].service) == {1001: 2 * ONE, 0: ONE}


def test_the_numbers_of_the_manual_fit():
    ordinary = lock_size(DEFAULT, bytes(101))
    assert limits.LOCKS.user * ordinary <= limits.LOCK_MEMORY.user
    assert limits.LOCKS.node * ordinary <= limits.LOCK_MEMORY.node
    assert 128_000 * lock_size(Space("s", value_limit=MAX_VALUE_LIMIT), bytes(165)) <= limits.LOCK_MEMORY.user


ENDS = {
    "unlock": lambda bus: [bus.ask("unlock", h=h) for h in range(1, 9)],
    "unlock_all": lambda bus: bus.unlock_all(1, 1, 8, ANN),
    "own purge": lambda bus: bus.ask("purge", pid=ANN),
    "session end": lambda bus: (bus.close(1, ANN), bus.ask("purge", ANN_TOO)),
    "space close": lambda bus: (bus.ask("space_close", space="s"), bus.ask("purge")),
    "forced release": lambda bus: bus.ask("space_release", ROOT, space="s", force=2),
    "eviction": lambda bus: [(bus.view(members), bus.run()) for members in ([1], [2, 3], [1, 2, 3])],
    "leaving": lambda bus: bus[1].service.leaving(bus.now),
}


@pytest.mark.parametrize(
    ("end", "orphans"), [(end, False) for end in ENDS] + [(end, True) for end in list(ENDS)[-3:]]
)
def test_each_end_of_a_lock_returns_its_bytes(end, orphans, monkeypatch):
    monkeypatch.setattr("dlm.node.locks.handles.OPEN", 2)
    bus = Users()
    assert taken(bus, ANN, "abc", space="s") + taken(bus, ANN, "def", space="s", persistent=True) == 6
    bus.lock_all(1, b"g", b"h", session=ANN, space="s")
    bus.run()
    assert bus[1].service.sessions[ANN].handles.packed_in(b"s\0")
    if orphans:
        bus.close(1, ANN)
    assert used(bus[1].service)
    ENDS[end](bus)
    bus.run()
    assert not used(bus[1].service)


def test_requests_that_fail_return_their_bytes(bus):
    bus.lock(2, b"a")
    bus.run()
    rids = [bus.lock(1, b"a", EX, ANN, **args)[0] for args in ({"noqueue": True}, {"timeout_us": MS}, {})]
    bus.ask("cancel", h=bus.h)
    bus.advance(100 * MS)
    assert list(map(bus.result, rids)) == ["again", "timeout", "canceled"]
    assert not used(bus[1].service)


@pytest.mark.parametrize("holder", [1, 2])
@pytest.mark.parametrize("how", ["waits", "noqueue", "cancel"])
def test_a_persistent_request_that_was_never_granted_leaves_no_orphan(bus, holder, how):
    bus.lock(holder, b"a")
    bus.run()
    _, h = bus.lock(1, b"a", EX, ANN, persistent=True, noqueue=how == "noqueue")
    if how == "cancel":
        bus.call(1, "cancel", ANN, h=h)
    bus.close(1, ANN)
    bus.run()
    assert 1001 not in used(bus[1].service)


def test_a_persistent_lock_whose_conversion_fails_stays_an_orphan(bus):
    bus.lock(2, b"a")
    assert taken(bus, ANN, "a", mode=NL, persistent=True) == 1
    bus.call(1, "convert", ANN, h=bus.h, mode=EX, noqueue=True)
    bus.close(1, ANN)
    bus.run()
    assert used(bus[1].service) == {1001: ONE}


@pytest.mark.long
def test_no_bytes_are_left_after_simulator_runs():
    granted = 0
    for seed in range(1, 6):
        plugin = LockPlugin(seed)
        assert run(draw(seed, 3), [plugin]).violation is None
        assert not any(used(locker) for _, locker in plugin._running()), seed
        granted += plugin.granted
    assert granted > 20


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "value", "program"), [(10, 1, "p"), (MAX_NAME, 1024, "\N{LOCK}" * 64), (10, MAX_VALUE_LIMIT, "p")]
)
def test_the_size_is_near_what_tracemalloc_finds(name, value, program, monkeypatch):
    monkeypatch.setattr("dlm.table.names.packing.MAX_UNPACKED", 8)
    bus = Users(1, value, program)
    bus.check = bus.on_answer = lambda *_: None
    sizes = []
    tracemalloc.start()
    try:
        for _ in range(2):
            for _ in range(500):
                bus.lock(1, b"%0*d" % (name, bus.h), EX, ANN, space="s")
                bus.run()
                assert "fence" in bus.ask("convert", h=bus.h, mode=EX, valblk=True, value=bytes(value))
            bus.requests.clear()
            bus[1].answers.clear()
            bus[1].ring.log[:] = [None] * bus[1].delivered
            gc.collect()
            sizes.append((tracemalloc.get_traced_memory()[0], used(bus[1].service)[1001]))
    finally:
        tracemalloc.stop()
    real, counted = (after - before for before, after in zip(*sizes, strict=True))
    assert 0.4 < real / counted < 1.1
