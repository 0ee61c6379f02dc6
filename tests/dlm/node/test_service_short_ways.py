"""Each short way for common requests and messages does what the general way does."""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import astuple
from typing import Any

import msgpack
import pytest

from dlm.modes import EX, NL
from dlm.node.requests import lock_requests
from dlm.table import messages
from dlm.table.messages import Kind, decode
from tests.dlm import random_steps
from tests.dlm.bus import Bus, Node
from vsync.helpers.shapes import either, fits

ODD: tuple[Any, ...] = (
    None, True, False, -1, 0, 1, 2, 5, 6, 1 << 32, (1 << 63) - 1, 1 << 63, 1.0, "", "x", "private", "default",
    b"", b"x", b"\0x", b"x" * 300, b"x" * 301, (), (b"x", 1), (b"x", True), (b"x", 1, 1), {b"x": 1, "y": 2},
)  # fmt: skip


def general_ways(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dlm.node.requests.lock_requests._plain_lock", lambda *_: None)
    monkeypatch.setattr("dlm.replication.outbox.Outbox.as_sent", lambda *_: None)
    monkeypatch.setattr("dlm.table.table.Table._short_way", lambda *_: False)
    monkeypatch.setattr("dlm.table.grants.resource.PLAIN_FLAGS", ())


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


@pytest.mark.parametrize("more", [{}, {"valblk": True, "owner": 7, "cache": "private", "fences": 16}])
def test_a_plain_request_is_read_alike(more: dict[str, Any], monkeypatch: pytest.MonkeyPatch) -> None:
    bus, made = Bus(1), list[Any]()
    bus.call(1, "lock", h=2, name=b"other", mode=EX)
    service = bus[1].service
    monkeypatch.setattr(service.operations, "lock", made.append)
    for word in (*lock_requests._PLAIN, "noqueue", "parent"):
        for value in ODD:
            args = {"h": 1, "name": b"n", "mode": EX, **more, word: value}
            if (plain := lock_requests._plain_lock(service, 1, 9, args)) is not None:
                lock_requests._any_lock(service, 1, 9, args)
                assert astuple(plain) == astuple(made[-1]), args
    assert len(made) > 30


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
