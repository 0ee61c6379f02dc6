"""Short rows say the same as complete ones, and only those who ask get them."""

from __future__ import annotations

import random
from typing import Any

import pytest

from dlm.node.inspection import listing, questions
from dlm.protocol.modes import EX, NL, PR
from dlm.table import bodies
from dlm.table.messages import Kind, decode, encode
from dlm.types.locks import LockInfo, ShortRow, whole
from tests.dlm import random_steps
from tests.dlm.asking import answer, ask
from tests.dlm.bus import MS, Bus
from vsync.types.views import NO_RING


def infos(rows: list[Any]) -> list[LockInfo]:
    return [LockInfo._from_row(row) if type(row) is dict else whole(ShortRow(row)) for row in rows]


def short_names(bus: Bus, node: int, /, **args: Any) -> list[bytes]:
    rows = ask(bus, node, "ls", short=True, **args)
    assert infos(rows) == infos(complete := ask(bus, node, "ls", **args))
    assert {type(row) for row in complete} <= {dict}
    return [row[0] for row in rows if type(row) is list]


@pytest.mark.parametrize("unpacked", [1, 100], ids=["bytes", "thin"])
@pytest.mark.parametrize("node", [1, 2])
def test_a_private_name_with_one_plain_lock_has_a_short_row(monkeypatch, node, unpacked) -> None:
    monkeypatch.setattr("dlm.table.names.packing.MAX_UNPACKED", unpacked)
    bus = Bus()
    for name, mode in (b"EX", EX), (b"NL", NL), (b"two", PR), (b"two", PR), (b"shared", PR):
        bus.lock(1, name, mode)
    bus.lock(1, b"no owner", PR, owner=0)
    bus.lock(1, b"cached", cache=True, blocking=True)
    bus.lock(1, b"orphan", PR, session=2, persistent=True)
    bus.lock(3, b"shared", PR)
    handles = [bus.lock(1, name)[1] for name in (b"value", b"invalid", b"free")]
    bus.run()
    bus.call(1, "convert", h=handles[0], mode=PR, valblk=True, value=b"v")
    bus.call(1, "convert", h=handles[1], mode=PR, ivvalblk=True)
    bus.call(1, "unlock", h=handles[2])
    bus.close(1, 2)
    bus.lock(1, b"last")
    bus.advance(5 * MS)
    assert short_names(bus, node) == [b"EX", b"NL", b"last", b"no owner"]
    assert short_names(bus, node, node=1) == short_names(bus, node, pid=100) == []


def test_the_time_in_a_short_row_is_on_the_clock_of_the_node_that_was_asked(monkeypatch) -> None:
    bus = Bus()
    bus.lock(1)
    bus.run()
    at = bus[2].service._at
    monkeypatch.setattr(bus[2].service, "_at", lambda now: at(now + 10**9))
    rid = bus.call(2, "ls", short=True)
    bus.now += MS  # the node has had its rest
    assert infos(rows := answer(bus, rid))[0].holders[0].since_us > 10**9
    bus.now += MS
    assert (type(rows[0]), infos(rows)) == (list, infos([ask(bus, 2)]))


def test_a_master_of_the_last_release_answers_with_complete_rows(monkeypatch) -> None:
    bus = Bus()
    bus.lock(1, b"new")
    bus.lock(3, b"old")
    bus.run()
    about = bus[3].service.questions._answers.about
    monkeypatch.setattr(bus[3].service.questions._answers, "about", lambda *args: about(*args[:3]))
    assert short_names(bus, 2) == [b"new"]


def test_a_node_of_the_last_release_gets_no_short_rows() -> None:
    bus = Bus()
    bus.lock(1)
    bus.run()
    rid = bus.call(2, "ls", short=True)
    bus[2].queue[0] = encode(Kind.QUESTION, NO_RING, 0, decode(bus[2].queue[0]).body[:6])
    assert [type(row) for row in answer(bus, rid)] == [dict]


def test_short_rows_need_fewer_questions(monkeypatch) -> None:
    monkeypatch.setattr(questions, "BATCH", 4)
    bus = Bus()
    bus.lock_all(1, *(b"%02d" % number for number in range(36)))
    bus.run()
    messages = []
    for short in False, True:
        before = bus.submitted
        assert len(ask(bus, 2, "ls", short=short)) == 36
        messages.append(bus.submitted - before)
    assert messages == [2 * 9, 2 * 3]


@pytest.mark.parametrize("program", ["x" * 64, "\U0001f512" * 64, ""])
def test_the_size_of_a_short_row_is_not_underestimated(program) -> None:
    most = (1 << 63) - 1
    row = bytes(300), most, most, most, (1 << 32) - 1, most, EX, (1 << 32) - 1, program
    assert listing.size(row) <= listing.short_size(row)


@pytest.mark.parametrize("row", [(b"R",), (b"R", 1, 1, "x", 1, 1, EX, 1, ""), (b"R", 1, 1, 1, 1, 1, 6, 1, "")])
@pytest.mark.parametrize("good", [0, 9])
def test_an_answer_with_a_malformed_short_row_is_garbage(row, good) -> None:
    def payload(*rows: Any) -> bytes:
        return encode(Kind.ANSWER, NO_RING, 0, bodies.Answer(1, 1, 1, 1, [(b"\0R", each, None) for each in rows]))

    rows = [(b"R", 1, 1, 1, 1, 1, EX, 1, "")] * good
    assert decode(payload(*rows)).kind == Kind.ANSWER
    with pytest.raises(ValueError, match="not a message"):
        decode(payload(*rows, row))


@pytest.mark.long
@pytest.mark.parametrize("seed", range(6))
def test_both_forms_agree_after_random_operations(monkeypatch, seed) -> None:
    monkeypatch.setattr("dlm.table.names.packing.MAX_UNPACKED", 1)
    monkeypatch.setattr(random_steps, "NAMES", tuple(b"%d" % number for number in range(25)))
    bus, rng, found = Bus(), random.Random(seed), 0
    for _ in range(10):
        for _ in range(8):
            random_steps.operate(bus, rng, rng.choice(bus.alive()))
            bus.run()
        bus.advance(300 * MS)
        found += len(short_names(bus, rng.randint(1, 3)))
    assert found
