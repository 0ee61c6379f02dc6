"""Near a memory limit, a node refuses new locks of its largest user and larger value blocks, and nothing else."""

from __future__ import annotations

from itertools import count

import pytest

from dlm.protocol.arguments import SMALL_VALUE, VALUE_LIMIT
from dlm.protocol.fact_rows import PinRow, packed
from dlm.protocol.modes import EX, NL
from tests.dlm.bus import LEASE, Bus
from tests.dlm.sharing_users import ANN, ANN_TOO, BOB, ROOT, taken
from vsync.service import Credentials
from vsync.types.limits import MemoryUse, notable_percent

CAROL = 15
LIMIT = 1_000_000  #: so a user with five locks is small


class Users(Bus):
    """Node 1 has sessions of several users."""

    def __init__(self):
        super().__init__(3)
        self.numbers = count()
        self.connect()

    def connect(self):
        for session, uid in ((ANN, 1001), (ANN_TOO, 1001), (BOB, 1002), (CAROL, 1003), (ROOT, 0)):
            self[1].service.open(session, Credentials(session, uid, uid), self.now)

    def take(self, session, locks, **flags):
        return taken(self, session, [f"n{next(self.numbers):04}" for _ in range(locks)], **flags)

    def measure(self, percent, node=1):
        use = MemoryUse(node, percent, LIMIT) if notable_percent(percent, 100) else None
        self[1].service.memory_measured(use, self.now)

    def leave(self, session):
        self[1].service.close(session, self.now)
        self.run()

    def ask(self, verb, session=ANN, **args):
        rid = self.call(1, verb, session, **args)
        self.run()
        return self.result(rid)

    def causes(self):
        return [row["cause"] for row in self[1].service.status()["findings"] if row["code"] == "memory_short"]


@pytest.fixture
def bus():
    """Ann has filled the memory."""
    bus = Users()
    assert [bus.take(ANN, 100), bus.take(BOB, 10)] == [100, 10]
    bus.measure(70)
    return bus


def test_only_the_largest_user_is_refused_in_all_its_sessions(bus):
    assert [bus.take(each, 3) for each in (ANN, ANN_TOO, BOB, CAROL, ROOT)] == [0, 0, 3, 3, 3]
    assert bus.take(ANN, 1, noqueue=True) == 0
    assert bus.ask("lock_all", h=500, locks=[[b"x", NL], [b"y", NL]]) == "too_many"


def test_it_may_convert_release_and_replace_its_locks(bus):
    assert "fence" in bus.ask("convert", h=1, mode=NL, valblk=True, value=bytes(1024))
    assert [bus.ask("unlock", h=h) for h in range(1, 11)] == [{}] * 10
    assert 5 <= bus.take(ANN, 20) <= 10


def test_an_operator_installs_no_further_facts_but_may_remove_some(bus):
    assert bus.ask("install_facts", ROOT, rows=[[b"\0job", packed(PinRow(0, b""))]]) == "too_many"
    assert bus.ask("install_facts", ROOT, rows=[[b"\0job", None]]) != "too_many"


def test_nothing_is_refused_below_the_threshold():
    bus = Users()
    bus.take(ANN, 100)
    bus.measure(69)
    assert (bus.take(ANN, 10), bus.causes()) == (10, [])


def test_a_higher_limit_ends_the_refusals_but_a_small_fluctuation_does_not(bus):
    bus.measure(68)
    assert bus.take(ANN, 1) == 0
    bus.measure(35)
    assert (bus.take(ANN, 50), bus.causes()) == (50, [])


def test_the_second_threshold_stops_all_large_users_but_no_small_one_and_no_operator(bus):
    assert bus.take(BOB, 30) == 30
    bus.measure(80)
    assert [bus.take(each, 8) for each in (ANN, BOB, CAROL, ROOT)] == [0, 0, 5, 8]


@pytest.mark.parametrize("later", [(), (72, 81)], ids=["constant", "growing"])
def test_the_refusals_end_with_the_leak_although_the_memory_is_not_returned(bus, later):
    bus.leave(ANN)
    for percent in later:
        bus.measure(percent)
    assert [bus.take(BOB, 20), bus.take(ANN_TOO, 10)] == [20, 10]
    bus.advance(15_000_000)  # until the table has forgotten the released names
    assert bus.causes() == []
    assert not bus[1].service.fills_memory()


def test_a_leaker_that_reconnects_gets_no_more_than_before(bus):
    bus.leave(ANN)
    assert 20 < bus.take(ANN_TOO, 150) <= 100


def test_the_ceiling_is_lowered_if_fewer_locks_need_more_memory(bus):
    bus.leave(ANN)
    for percent in 71, 72:
        assert bus.take(ANN_TOO, 10) == 10
        bus.measure(percent)
    assert bus.take(ANN_TOO, 1) == 0


def test_a_user_is_not_blamed_for_the_locks_of_another_node():
    bus = Users()
    for number in range(200):
        bus.lock(2, b"other%d" % number)
    assert bus.take(BOB, 10) == 10
    bus.measure(75)
    assert bus.take(BOB, 5) == 5
    assert bus.take(ANN, 100) < 30  # the leaker has come here


def test_a_node_that_was_filled_by_a_transfer_serves_large_users_after_the_leak():
    bus = Users()
    for number in range(200):
        bus.lock(2, b"other%d" % number)
    bus.run()
    bus.kill(1)
    bus.view([2, 3])
    bus.boot(1)
    bus.measure(72)
    bus.view([1, 2, 3])
    bus.advance(2 * LEASE)
    assert bus[1].service.fills_memory()
    bus.kill(2)
    bus.view([1, 3])
    bus.advance(2 * LEASE)
    bus.connect()
    assert bus.take(BOB, 30) == 30


def test_a_daemon_that_is_nearly_full_without_locks_serves_small_users():
    bus = Users()
    bus.measure(90)
    assert (bus.take(BOB, 10), len(bus.causes())) == (5, 1)


def test_the_finding_names_the_node_and_the_user(bus):
    bus.measure(71, node=2)
    name = bus[1].service.host.config.name(2)
    assert bus.causes() == [f"node {name} uses 71 % of its memory limit, so new locks of user 1001 are refused"]


@pytest.mark.parametrize("is_short_first", [True, False], ids=["short_before", "short_by_the_releases"])
def test_released_names_are_not_kept_near_the_limit(monkeypatch, is_short_first):
    """They take more memory than held ones, which are packed. So the end of a leaker could kill the daemon."""
    bus = Users()
    monkeypatch.setattr("dlm.node.locks.private_names.UNUSED_KEPT", 50 * len(bus[1].service.table.members))
    assert bus.take(ANN, 100) == 100
    bus.measure(70 if is_short_first else 0)
    bus.leave(ANN)
    bus.measure(70)
    bus.run()
    assert len(bus[1].service.table.names) <= 10

    bus.measure(0)
    assert bus.take(BOB, 50) == 50
    bus.leave(BOB)
    assert len(bus[1].service.table.names) >= 50


class Writers(Users):
    """Ann holds 200 names whose blocks would not fit. Node 2 keeps the block of the first, which has 500 bytes."""

    def __init__(self, percent=70):
        super().__init__()
        assert self.take(ANN, 200) == 200
        self.lock(2, b"n0000", NL)
        assert "fence" in self.write("convert", 500)
        self.measure(percent, node=3)

    def write(self, verb, size, h=1, session=ANN):
        args = {"h": h, "valblk": True, "value": bytes(size)}
        if verb == "unlock_all":
            return self.ask(verb, session, locks=[args, {"h": h + 1}])
        return self.ask(verb, session, **args, **({"mode": EX} if verb == "convert" else {}))

    def read(self, name=b"n0000"):
        """Return what the next holder gets."""
        rid, _ = self.lock(3, name, valblk=True, noqueue=True)
        self.run()
        return len(self.result(rid)["value"]), self.result(rid)["value_valid"]


@pytest.mark.parametrize("verb", ["unlock", "unlock_all"])
def test_a_release_that_would_enlarge_a_block_frees_the_lock_and_invalidates_the_block(verb):
    bus = Writers()
    assert bus.write(verb, 501) == "too_many"
    assert bus.read() == (500, False)
    assert verb == "unlock" or bus.read(b"n0001") == (0, True)


@pytest.mark.parametrize("verb", ["unlock", "unlock_all"])
def test_the_refusal_of_a_release_waits_until_all_members_have_the_release(verb):
    """The client forgets a kept lock when it reads that reply."""
    bus, args = Writers(), {"h": 1, "valblk": True, "value": bytes(501)}
    rid = bus.call(1, verb, ANN, **({"locks": [args]} if verb == "unlock_all" else args))
    assert bus.result(rid) is None
    bus.run()
    assert bus.result(rid) == "too_many"


def test_a_conversion_that_would_enlarge_a_block_changes_nothing():
    bus = Writers()
    assert bus.write("convert", 501) == "too_many"
    assert bus.ask("unlock", h=1) == {}
    assert bus.read() == (500, True)


@pytest.mark.parametrize("verb", ["unlock", "unlock_all"])
@pytest.mark.parametrize(("percent", "size"), [(80, 500), (80, 200), (69, 1024)])
@pytest.mark.long(except_every=3)
def test_a_block_may_keep_its_size_and_may_grow_below_the_threshold(verb, percent, size):
    bus = Writers(percent)
    assert bus.write(verb, size) == {}
    assert bus.read() == (size, True)


def test_the_records_of_jobs_and_counters_are_always_written():
    bus = Writers(99)
    assert all("fence" in bus.write("convert", size, h=2) for size in (len(str(-(2**256))), SMALL_VALUE))
    assert bus.write("convert", SMALL_VALUE + 1, h=2) == "too_many"


@pytest.mark.parametrize("session", [BOB, ROOT])
def test_a_small_user_is_refused_only_from_the_last_threshold_on(session):
    bus = Writers(79)
    _, h = bus.lock(1, b"other", session=session)
    bus.run()
    assert "fence" in bus.write("convert", 200, h, session)
    bus.measure(80, node=3)
    assert bus.write("convert", 1024, h, session) == "too_many"


@pytest.mark.parametrize("replicated", [False, True])
@pytest.mark.long
def test_blocks_may_grow_again_after_releases_although_the_memory_is_not_returned(replicated):
    bus = Writers()
    for number in range(1, 200) if replicated else ():
        _, h = bus.lock(2, b"n%04d" % number, NL)
        bus.run()
        bus.call(2, "unlock", h=h)
    assert bus[1].service.fills_memory()
    assert "value blocks cannot grow" in bus.causes()[0]
    assert [bus.ask("unlock", h=h) for h in range(2, 201)] == [{}] * 199
    bus.advance(15_000_000)
    assert "fence" in bus.write("convert", 1024)
    assert bus.causes() == []


@pytest.mark.parametrize("verb", ["convert", "unlock", "unlock_all"])
@pytest.mark.parametrize(("size", "is_replicated"), [(VALUE_LIMIT, False), (VALUE_LIMIT + 1, True)])
def test_all_members_store_a_huge_block_from_its_write_on(verb, size, is_replicated):
    """Otherwise they would get many of them together, when the locks are kept, and no refusal could help."""
    bus = Users()
    assert isinstance(bus.ask("space_create", ROOT, space="big", value_limit=2 * VALUE_LIMIT), dict)
    for h, mode in (1, EX), (2, NL):
        assert "fence" in bus.ask("lock", ROOT, h=h, space="big", name=b"n", mode=mode)
    args = {"h": 1, "valblk": True, "value": bytes(size)}
    args = {"convert": {**args, "mode": NL}, "unlock": args, "unlock_all": {"locks": [args]}}[verb]
    assert isinstance(bus.ask(verb, ROOT, **args), dict)
    assert bus[3].service.status()["shared"] == is_replicated
    assert bus.ask("lock", ROOT, h=3, space="big", name=b"n", mode=EX, valblk=True)["value"] == bytes(size)
