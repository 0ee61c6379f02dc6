"""Each short way for common requests and messages does what the general way does."""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import astuple
from typing import Any

import msgpack
import pytest

from dlm.node.requests import lock_requests, plain_requests
from dlm.protocol.modes import EX, NL
from dlm.table import messages
from dlm.table import table as table_module
from dlm.table.copies.schedule import Schedule
from dlm.table.messages import Kind, decode
from dlm.table.names.packing import contents
from tests.dlm import random_steps
from tests.dlm.bus import MS, Bus, Node
from tests.lab.locks.rules import check_deadline
from vsync.helpers.shapes import either, fits

ODD: tuple[Any, ...] = (
    None, True, False, -1, 0, 1, 2, 5, 6, 1 << 32, (1 << 63) - 1, 1 << 63, 1.0, "", "x", "private", "default",
    b"", b"x", b"\0x", b"x" * 300, b"x" * 301, (), (b"x", 1), (b"x", True), (b"x", 1, 1), {b"x": 1, "y": 2},
)  # fmt: skip


def general_ways(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dlm.node.service.PLAIN_VERBS", {})
    monkeypatch.setattr(Schedule, "compute", lambda self, compute=Schedule.compute: (compute(self)[0], False))
    monkeypatch.setattr("dlm.table.copies.outbox.Outbox.as_sent", lambda *_: None)
    monkeypatch.setattr("dlm.node.locks.replies.nothing_waits", lambda _: False)
    monkeypatch.setattr("dlm.table.table._FAST_PATHS", {})
    monkeypatch.setattr("dlm.table.table._are_free", lambda _: False)
    monkeypatch.setattr("dlm.table.grants.resource.PLAIN_FLAGS", ())
    monkeypatch.setattr("dlm.table.names.packing.unlock_thin", lambda *_: False)


def often_plain(bus: Bus, rng: random.Random, node: Node) -> None:
    mine = [h for member, session, h in bus.handles if (member, session) == (node.me, 1)]
    choice, names = rng.random(), (*random_steps.NAMES, b"%d" % rng.randrange(9))
    if choice < 0.3:
        bus.lock(node.id, rng.choice(names), rng.randrange(6), valblk=rng.random() < 0.7)
    elif choice < 0.65 and mine:
        bus.call(node.id, "unlock", h=rng.choice(mine), ivvalblk=rng.random() < 0.2)
    elif choice > 0.95:
        bus.lock_all(node.id, *rng.sample(names, 2))
    else:
        random_steps.operate(bus, rng, node)


def random_run(seed: int) -> Iterator[object]:
    """Yield the tables after each step, and at last all that clients and people can see."""
    bus, rng = Bus(), random.Random(seed)
    for step in range(150):
        if step % 3:
            often_plain(bus, rng, rng.choice(bus.alive()))
            bus.sequence()
            bus.deliver()
        else:
            random_steps.step(bus, rng, often_plain)
        yield [node.table.encode() for node in bus.alive() if not node.table.deferred]
    for node in bus.alive():
        yield node.answers, node.pushes, node.table.history.shared, node.table.history.own


@pytest.mark.parametrize("seed", range(8))
@pytest.mark.long
def test_tables_replies_and_history_are_the_same(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    short = list(random_run(seed))
    general_ways(monkeypatch)
    assert list(random_run(seed)) == short


class Callers:
    """Mostly plain requests with timeouts, on names that are seldom contended, in two lockspaces."""

    def __init__(self, seed: int) -> None:
        self.bus, self.rng = Bus(), random.Random(seed)
        self.thin_names = self.quiet_inputs = 0
        self.offers: list[tuple[int, int]] = []
        answer = "stable" if seed % 3 else "delivery"
        self.bus.call(1, "space_set", space="default", answer=answer)
        for node in self.bus.alive():
            node.service.private.unused.give_back_after = 300 * MS
            node.host.offer_receipt = lambda to, me=node.id: self.offers.append((me, to))
            self.bus.call(node.id, "space_create", space="other", answer=answer)
            self.bus.run()

    def after_input(self, node: Node) -> None:
        """Ask for the deadline as the event loop does. Fire by the exact one, so that both runs fire alike."""
        service = node.service
        check_deadline(node.id, service)
        self.quiet_inputs += bool(service.schedule.quiet_until)
        if service.schedule.compute()[0] <= self.bus.now:
            service.fire(self.bus.now)
        service.next_deadline()

    def request(self, node: Node) -> None:
        bus, rng = self.bus, self.rng
        mine = [h for member, session, h in bus.handles if (member, session) == (node.me, 1)]
        choice = rng.random()
        if choice < 0.5:
            name = rng.choice([b"hot", b"own %d" % node.id, b"own %d" % node.id, b"%d" % rng.randrange(40)])
            args = {"space": rng.choice(["default", "default", "other"]), "valblk": rng.random() < 0.8}
            args |= {"timeout_us": rng.choice([5 * MS, 500 * MS]), "owner": rng.choice([1, bus.h + 2, bus.h + 2])}
            args |= rng.choice([{}] * 9 + [{"noqueue": True}, {"blocking": True}, {"cache": "private"}])
            bus.lock(node.id, name, rng.choice([0, 1, 2, 3, 4, 5, 5, 5]), **args)
        elif mine and choice < 0.97:
            more = rng.choice([{}] * 8 + [{"ivvalblk": True}, {"valblk": True, "value": b"v"}])
            bus.call(node.id, "unlock", h=rng.choice(mine), **more)
        elif mine:
            bus.call(node.id, "convert", h=rng.choice(mine), mode=rng.randrange(6), timeout_us=5 * MS)

    def step(self) -> None:
        bus, rng = self.bus, self.rng
        bus.now += rng.choice([10, 10, MS, 10 * MS])
        self.request(caller := rng.choice(bus.alive()))
        self.after_input(caller)
        bus.sequence()
        for node in bus.alive():
            while node.delivered < len(node.ring.log) and rng.random() < 0.9:
                node.deliver_next()
                self.after_input(node)
        rotates = rng.random() < 0.1
        if rotates:
            bus.tokens()
        for node in bus.alive():
            node.service.received(1 + min(each.delivered for each in bus.alive()), bus.now)
            self.after_input(node)
            self.thin_names += any(type(entry.packed) is tuple for entry in node.table.names.values())

    def run(self) -> Iterator[object]:
        """Yield the tables with their private locks, and at last all that clients and people can see."""
        for step in range(500):
            self.step()
            for table in [node.table for node in self.bus.alive() if step % 10 == 0]:
                known = {key: contents(key, entry) for key, entry in table.names.items()}
                yield table.encode(), {key: locks.encode() for key, locks in known.items() if locks is not None}
                table.invariants()
        for node in self.bus.alive():
            yield list(node.answers.items()), node.pushes, node.table.history.shared, node.table.history.own
            yield self.offers, node.ring.log, node.service.private.fast


@pytest.mark.parametrize("seed", range(6))
@pytest.mark.long
def test_thin_names_and_stored_deadlines_change_nothing(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    if seed % 2:
        monkeypatch.setattr("dlm.table.names.packing.MAX_UNPACKED", 2)
    callers = Callers(seed)
    short = list(callers.run())
    assert callers.thin_names > 300
    assert callers.quiet_inputs > 1000
    general_ways(monkeypatch)
    callers = Callers(seed)
    assert list(callers.run()) == short
    assert callers.thin_names == callers.quiet_inputs == 0


def quiet_bus() -> Bus:
    bus = Bus()
    assert bus[1].service.next_deadline() is None
    assert bus[1].service.schedule.quiet_until
    return bus


def test_a_timeout_lowers_the_stored_deadline() -> None:
    bus = quiet_bus()
    for timeout in (9 * MS, 5 * MS):
        bus.lock(1, b"%d" % timeout, timeout_us=timeout)
        assert bus[1].service.next_deadline() == bus.now + timeout


def test_the_first_unused_name_lowers_the_stored_deadline() -> None:
    bus = quiet_bus()
    _, h = bus.lock(1)
    bus.run()
    bus.call(1, "unlock", h=h)
    assert bus[1].service.next_deadline() == bus.now + bus[1].service.private.unused.give_back_after


def test_unused_names_have_no_deadline_while_a_large_give_back_is_in_flight(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    bus = quiet_bus()
    service = bus[1].service
    for name in (b"a", b"b", b"c"):
        _, h = bus.lock(1, name)
        bus.run()
        bus.call(1, "unlock", h=h)
    monkeypatch.setattr("dlm.node.locks.private_names.UNUSED_KEPT", len(service.table.members))
    for constant in ("GIVE_BACK_BATCH", "LARGE"):
        monkeypatch.setattr(f"dlm.node.locks.private_names.{constant}", 1)
    service.fire(bus.now)  # it gives back "a", and still has too many names
    assert service.next_deadline() is None
    bus.lock(2, b"c")
    bus.sequence(2)
    bus.deliver(1)  # now it has few enough
    check_deadline(1, service)
    bus.run()
    assert service.next_deadline() == bus.now + service.private.unused.give_back_after


@pytest.mark.parametrize("more", [{}, {"valblk": True, "owner": 7, "cache": "private", "fences": 16}])
def test_a_plain_request_is_read_alike(more: dict[str, Any], monkeypatch: pytest.MonkeyPatch) -> None:
    bus, made = Bus(1), list[Any]()
    bus.call(1, "lock", h=2, name=b"other", mode=EX)
    service = bus[1].service
    monkeypatch.setattr(service.operations, "lock", made.append)
    monkeypatch.setattr(service.operations, "lock_one", lambda _, handle: made.append(handle))
    for word in (*plain_requests._DEFAULTS, "noqueue", "parent"):
        for value in ODD:
            args = {"h": 1, "name": b"n", "mode": EX, **more, word: value}
            if plain_requests._lock(service, 1, 9, args):
                lock_requests._lock(service, 1, 9, args)
                assert astuple(made[-2]) == astuple(made[-1]), args
    assert len(made) > 60


def decodes(row: tuple[Any, ...]) -> bool:
    try:
        decode(b"\1" + msgpack.packb(row))
    except ValueError:
        return False
    return True


def test_an_operation_is_checked_as_by_its_shape() -> None:
    row = (int(Kind.LOCK), 4, 1, 1, b"\0n", 1, 1, EX, 0, None, 7, "program", 0, 0)
    operation = messages._is_key, int, int, range(NL, EX + 1), range(1 << 32), either(bytes, None)
    shape = (int, int, int, int, *operation, int, str, int, int)
    for at in range(1, len(row) + 1):
        assert decodes(row[:at]) == (at >= 10)
        for value in ODD:
            changed = (*row[:at], value, *row[at + 1 :])
            assert decodes(changed) == fits(changed, shape), changed


def test_names_to_give_back_are_checked_as_by_their_shape() -> None:
    for value in ODD:
        for rows in (value, (value,), ((b"x", 1), value), ((value, 1),), ((b"x", value),)):
            assert decodes((int(Kind.GIVE_BACK), 4, 1, 1, rows)) == fits(rows, [(bytes, int)]), rows


def multilocks(seed: int, general: tuple[int, ...], monkeypatch: pytest.MonkeyPatch) -> Iterator[object]:
    """Yield all that can be seen of multi-locks on new, unused and held names, if some nodes lack the fast path."""
    bus, rng = Bus(), random.Random(seed)
    held: list[tuple[int, int, int]] = []

    def on_lock_all(table: Any, *args: Any) -> None:
        with monkeypatch.context() as patch:
            if table.me in general:
                patch.setattr("dlm.table.table._are_free", lambda _: False)
            table_module.on_lock_all(table, *args)

    monkeypatch.setitem(table_module._HANDLERS, Kind.LOCK_ALL, on_lock_all)
    for _ in range(25):
        node, flags = rng.choice([1, 1, 1, 1, 2]), rng.choice([{}, {"valblk": True}, {"blocking": True}])
        names = [(b"%d" % number, rng.randrange(6)) for number in rng.sample(range(40), 3)]
        held.append((node, bus.lock_all(node, *names, **flags)[1], len(names)))
        bus.run()
        if rng.random() < 0.8:
            bus.unlock_all(*held.pop(rng.randrange(len(held))))
        yield [(each.table.encode(), each.table.history.rolling.value) for each in bus.alive()]
    for each in bus.alive():
        yield each.answers, each.pushes, each.table.history.shared, each.table.history.own


@pytest.mark.long
@pytest.mark.parametrize("seed", range(8))
def test_members_need_not_agree_on_the_path_of_a_multilock(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """The last release has only the general path."""
    monkeypatch.setattr("dlm.table.constants.FIRST_BLOCK", 24 if seed < 6 else 2)
    expected = list(multilocks(seed, (1, 2, 3), monkeypatch))
    for general in (), (1,):
        assert list(multilocks(seed, general, monkeypatch)) == expected


def test_the_new_names_of_a_multilock_stay_thin() -> None:
    bus = Bus()
    rid, first = bus.lock_all(1, b"a", b"b", valblk=True)
    bus.run()
    assert bus.granted(rid)
    assert bus.result(bus.unlock_all(1, first, 2)) == {}
    assert [(type(entry.packed), entry.is_unused) for entry in bus[1].table.names.values()] == [(tuple, True)] * 2
