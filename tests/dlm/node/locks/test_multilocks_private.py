"""Multi-locks and names that are private to a node, or change hands, and deadlocks."""

from __future__ import annotations

import itertools
from typing import Any

import pytest

from dlm.node.locks import private_names
from dlm.node.locks.private_names import GIVE_BACK_AFTER_US, YIELD_AFTER_US
from dlm.protocol.modes import NL, PR
from dlm.table import multilock as multi
from dlm.table.constants import OPERATION_BLOCK
from dlm.table.copies.outbox import Outbox
from dlm.table.deadlocks.cycles import Graph
from dlm.table.messages import Kind, key_of
from dlm.table.table import Effects, ReviewName, Table
from tests.dlm.bus import LEASE, MS, Bus
from tests.dlm.forms import FORMS, A, B, C, form, own, prepare, share, waiting

# -- private names -------------------------------------------------------------------------------------------


def test_waiting_at_home_without_messages() -> None:
    """Two clients of the owner: one waits for the other, and nobody else hears of it (within 200 ms)."""
    bus = Bus()
    own(bus, 1, A, B, C)
    sent = bus.submitted
    _, first = bus.lock_all(1, A, B)
    second, s = bus.lock_all(1, B, C, session=2)
    third, _ = bus.lock(1, C, session=2)
    assert bus.result(second) is None
    assert bus.result(third) is None
    bus.unlock_all(1, first, 2)
    assert bus.granted(second)
    assert bus.result(third) is None
    bus.call(1, "unlock", 2, h=s + 1)
    assert bus.granted(third)
    assert bus.submitted == sent


def test_one_name_wanted_elsewhere_gives_up_the_others() -> None:
    bus = Bus()
    own(bus, 1, A, B, C)
    _, h = bus.lock(1, A)
    both, first = bus.lock_all(1, A, B)
    chained, _ = bus.lock_all(1, B, C, session=2)
    stranger, _ = bus.lock(2, A)
    bus.run()
    assert {form(bus, name) for name in (A, B, C)} == {"shared"}  # no waiting for 200 ms
    assert waiting(bus, A) == [(1, first), (2, first + 4)]
    assert waiting(bus, B, 3) == [(1, first + 1), (1, first + 2)]
    bus.call(1, "unlock", h=h)
    bus.run()
    assert bus.granted(both)
    assert bus.result(stranger) is None
    bus.unlock_all(1, first, 2)
    bus.run()
    assert bus.granted(stranger)
    assert bus.granted(chained)


def test_contended_at_home_for_long_becomes_shared() -> None:
    bus = Bus()
    own(bus, 1, A, B)
    _, h = bus.lock(1, A)
    both, _ = bus.lock_all(1, A, B)
    bus.advance(YIELD_AFTER_US + 100 * MS)
    assert form(bus, A) == form(bus, B) == "shared"
    bus.call(1, "unlock", h=h)
    bus.run()
    assert bus.granted(both)


@pytest.mark.parametrize("steps", range(8))
@pytest.mark.parametrize("what", ["cancel", "close", "release", "time"])
@pytest.mark.long(except_every=3)
def test_anything_while_names_change_hands(steps: int, what: str) -> None:
    """The owner's waiting multi-lock is half published when its client withdraws, dies, or may be served."""
    bus = Bus()
    own(bus, 1, A, B)
    _, h = bus.lock(1, A, session=2)
    both, first = bus.lock_all(1, A, B, timeout_us=50 * MS)
    stranger, _ = bus.lock(2, B)
    for _ in range(steps):
        bus.sequence()
        for node in (3, 1, 2):
            bus.deliver(node, count=1)
            bus.check()
    if what == "cancel":
        bus.call(1, "cancel", h=first)
    elif what == "close":
        bus.close(1)
    elif what == "release":
        bus.call(1, "unlock", 2, h=h)
    bus.run()
    bus.advance(YIELD_AFTER_US)
    if what == "release":
        assert bus.granted(both)
        bus.unlock_all(1, first, 2)
        bus.run()
    elif what != "close":
        assert bus.result(both) == ("canceled" if what == "cancel" else "timeout")
    assert bus.granted(stranger)
    assert not waiting(bus, B)
    bus.check_at_rest()


def test_ordered_on_own_names_reserves_numbers() -> None:
    """K14: whatever an ordered operation grants in a private name, its owner must have a number for it."""
    bus = Bus()
    own(bus, 1, A, B)
    left = [bus[1].table.find(key_of("default", name)).fences.left for name in (A, B)]
    bus.now += 2 * LEASE  # no lease: not alone
    rid, _ = bus.lock_all(1, A, B)
    bus.run()
    bus.advance(LEASE)
    assert bus.granted(rid)
    for name, before in zip((A, B), left, strict=True):
        assert bus[1].table.names[key_of("default", name)].fences.left == before + OPERATION_BLOCK - 1


@pytest.mark.parametrize("cancel", [False, True])
def test_ordered_on_own_names_is_looked_after(cancel: bool) -> None:
    """K13, A2: what waits in private names becomes shared, what is idle is given back, however it came."""
    bus = Bus()
    own(bus, 1, A, B)
    _, h = bus.lock(1, A, session=2)
    bus.now += 2 * LEASE  # no lease: not alone
    rid, first = bus.lock_all(1, A, B)
    if cancel:
        bus.call(1, "cancel", h=first)
        bus.call(1, "unlock", 2, h=h)
    bus.run()
    assert form(bus, A) == form(bus, B) == "private1"
    if cancel:
        assert bus.result(rid) == "canceled"
        bus.advance(GIVE_BACK_AFTER_US + 100 * MS)
        assert form(bus, A) == form(bus, B) == "unknown"
    else:
        bus.advance(YIELD_AFTER_US + 100 * MS)
        assert form(bus, A) == form(bus, B) == "shared"


@pytest.mark.parametrize("what", ["mine", "shared"])
def test_unlock_all_of_one_part_that_waits(what: str) -> None:
    bus = Bus()
    prepare(bus, A, what)
    prepare(bus, B, what)
    bus.lock(1, A, session=2)
    bus.run()
    rid, first = bus.lock_all(1, A, B)
    bus.run()
    done = bus.unlock_all(1, first + 1, 1)
    bus.run()
    assert bus.result(done) == {}
    assert bus.result(rid) == "canceled"
    assert waiting(bus, A) == []
    assert not bus[1].service.sessions[1].handles


def test_half_published_is_granted_nowhere() -> None:
    """F2: one part is published, the other private still: the owner sees both, the others one."""
    bus = Bus()
    own(bus, 1, A, B)
    _, h = bus.lock(1, B, session=2)
    both, first = bus.lock_all(1, A, B)
    bus.lock(2, B)
    bus.sequence(2)
    bus.now += 2 * LEASE  # so that the next operation takes its place in the order
    bus.call(1, "unlock", 2, h=h)
    bus.sequence(1)
    bus.deliver()
    bus.sequence()
    bus.deliver(count=1)  # the publication of b, and in it the end of its holder
    assert (form(bus, A), form(bus, B)) == ("private1", "shared")
    assert waiting(bus, A) == [(1, first)]
    assert waiting(bus, B)[0] == (1, first + 1)
    bus.check()
    bus.run()
    bus.advance(LEASE)
    assert bus.granted(both)
    bus.check_at_rest()


@pytest.mark.parametrize("forms", list(itertools.product(FORMS[1:], repeat=2)), ids="-".join)
def test_a_refusal_takes_all_parts_wherever_they_are(forms: tuple[str, str]) -> None:
    """As a search for deadlocks does: at one position every member drops what it can see, and the rest follows."""
    bus = Bus()
    share(bus, C)
    bus.lock(2, C)
    for name, what in zip((A, B), forms, strict=True):
        prepare(bus, name, what)
    bus.run()
    if "handover" in forms:
        for name, what in zip((A, B), forms, strict=True):
            if what == "handover":
                bus.lock(3, name, NL)
    rid, first = bus.lock_all(1, A, B, C)
    bus.sequence(3, 1)
    bus.deliver()
    key = key_of("default", C)
    for node in (1, 2, 3):
        table = bus[node].table
        part = table.names[key].resource.locks[1, 1, first + 2]
        out: Effects = []
        multi.refuse(table, key, part, "deadlock", out)
        table.finish_event(out)
        bus[node].service.outcomes(out)
    assert bus.result(rid) == "deadlock"
    bus.check()
    bus.run()
    for name in (A, B):
        probe, _ = bus.lock(2, name, PR)
        bus.run()
        assert bus.granted(probe)
    assert waiting(bus, C) == []
    assert not bus[1].service.sessions[1].handles
    bus.check_at_rest()


def test_a_deadlock_takes_the_whole_multi_lock() -> None:
    """Who holds C asks for A and B; who holds B waits for C: the later request is refused."""
    bus = Bus()
    share(bus, A, B, C)
    bus.lock(1, C, owner=1)
    bus.lock(2, B, owner=1)
    bus.run()
    other, _ = bus.lock(2, C, owner=1)
    bus.run()
    rid, _ = bus.lock_all(1, A, B, owner=1)
    bus.run()
    assert bus.result(rid) == "deadlock"
    assert bus.result(other) is None
    assert waiting(bus, A) == waiting(bus, B) == []
    free, _ = bus.lock(3, A, noqueue=True)
    bus.run()
    assert bus.granted(free)


def test_a_deadlock_through_the_part_that_could_go() -> None:
    """A is free, but who waits there behind a multi-lock waits for all of it: B's holder must not."""
    bus = Bus()
    share(bus, A, B)
    _, h = bus.lock(2, B, owner=1)
    bus.run()
    rid, _ = bus.lock_all(1, A, B, owner=1)
    bus.run()
    single, _ = bus.lock(2, A, owner=1)
    bus.run()
    assert bus.result(single) == "deadlock"
    assert bus.result(rid) is None
    bus.call(2, "unlock", h=h)
    bus.run()
    assert bus.granted(rid)


def kinds_sent(monkeypatch: pytest.MonkeyPatch) -> list[tuple[int, tuple[Any, ...]]]:
    """Return a list that gets the kind and body of each new message."""
    sent, add = [], Outbox.add
    monkeypatch.setattr(Outbox, "add", lambda self, *message: sent.append(message[:2]) or add(self, *message))
    return sent


def test_each_name_of_a_waiting_multi_lock_is_yielded_once(monkeypatch: pytest.MonkeyPatch) -> None:
    bus, names = Bus(), [b"n%d" % number for number in range(20)]
    for _ in range(2):
        bus.lock_all(1, *names)
        bus.run()
    sent = kinds_sent(monkeypatch)
    bus.advance(YIELD_AFTER_US + 100 * MS)
    assert sorted(body[0] for kind, body in sent if kind == Kind.YIELD) == sorted(
        key_of("default", n) for n in names
    )


def test_large_multi_locks_do_not_pile_up_in_private_names(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each part carries the names of all, so their handover would stall every member."""
    bus, names, sent = Bus(), [b"n%d" % number for number in range(50)], kinds_sent(monkeypatch)
    rids = []
    for _ in range(6):
        rids.append(bus.lock_all(1, *names))
        bus.run()
    bus.advance(YIELD_AFTER_US + 100 * MS)
    waiting = [len(body[2][4]) for kind, body in sent if kind == Kind.PUBLISH]
    assert waiting == [1] * len(names)
    for rid, first in rids:
        assert bus.granted(rid)
        bus.unlock_all(1, first, len(names))
        bus.run()


def test_many_names_with_waiters_are_yielded_a_few_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(private_names, "AT_ONCE", 4)
    bus, names = Bus(), [b"n%d" % number for number in range(2 * private_names.FEW_QUEUED)]
    for name in 2 * names:
        bus.lock(1, name)
        bus.run()
    sent = kinds_sent(monkeypatch)
    bus.now += YIELD_AFTER_US
    for _ in names:
        bus[1].service.fire(bus.now)
    assert len(sent) == 4
    bus.advance(200 * MS)
    assert sum(kind == Kind.YIELD for kind, _ in sent) == len(names)


def test_a_handover_does_not_search_all_earlier_multi_locks_for_a_deadlock(monkeypatch: pytest.MonkeyPatch) -> None:
    """The second request overtakes the handover that the first has begun, so somebody waits behind the first."""
    bus, edges, request = Bus(), [], Graph.request
    own(bus, 1, A)
    share(bus, B, C)
    for _ in range(20):
        bus.lock_all(2, B, C)
    bus.run()
    monkeypatch.setattr(Graph, "request", lambda graph, lock: edges.append(lock) or request(graph, lock))
    monkeypatch.setattr(Table, "invariants", lambda table: None)  # they search too
    bus.lock_all(2, A, B)
    bus.lock_all(2, B, C)
    bus.run()
    assert form(bus, A) == "shared"
    assert not edges


def test_a_steady_flow_of_yields_does_not_hold_back_the_names_with_long_waits(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Only those in flight count. Otherwise a deadlock in private names would last as long as the flow."""
    monkeypatch.setattr(private_names, "AT_ONCE", 4)
    monkeypatch.setattr(private_names, "FEW_QUEUED", 0)
    bus, flow = Bus(), [b"n%d" % number for number in range(8)]
    own(bus, 1, *flow)
    for _ in range(2):
        bus.lock(1, A)
        bus.run()
    for number, name in enumerate(flow):
        bus.sequence()
        bus[1].service.private.look(ReviewName(key_of("default", name), give_up=True))
        bus.deliver()
        if number == 4:
            bus.now += YIELD_AFTER_US
        bus[1].service.fire(bus.now)
    assert form(bus, A) != "private1"
