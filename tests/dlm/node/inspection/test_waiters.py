"""Lists by node and process, the longest waits, and the counters of the status."""

from __future__ import annotations

import json
import zlib

import pytest

from dlm.node import service
from dlm.node.inspection import questions
from dlm.node.locks.private_names import YIELD_AFTER_US
from dlm.node.requests import inspection_requests
from dlm.protocol.modes import EX, PR
from dlm.table.messages import Kind, decode, encode
from tests.dlm.asking import answer, ask
from tests.dlm.bus import MS, Bus
from vsync.service import Credentials
from vsync.types.views import NO_RING

OTHER = 3  #: at each node the session of process 7, which is another user's


@pytest.fixture
def bus():
    bus = Bus()
    for node in (1, 2, 3):
        bus[node].service.open(OTHER, Credentials(7, 54321, 54321, "other"), bus.now)
    return bus


def lock(bus, *args, **more):
    h = bus.lock(*args, **more)[1]
    bus.run()
    bus.advance(10 * MS)
    return h


def three_waits(bus):
    """Node 1 holds all names. The first wait begins in a private name."""
    for node, name, session in ((1, b"z", 2), (2, b"a", OTHER), (3, b"m", OTHER)):
        lock(bus, 1, name)
        lock(bus, node, name, session=session)
    bus.advance(2 * YIELD_AFTER_US)


def names(rows):
    return b" ".join(row["name"] for row in rows).decode()


@pytest.mark.parametrize("fresh", [False, True])
def test_every_node_lists_the_longest_wait_first(bus, fresh, monkeypatch):
    monkeypatch.setattr(inspection_requests, "LOOKS", 2)
    monkeypatch.setattr(inspection_requests, "ROWS", 2)
    three_waits(bus)
    for node in (1, 2, 3):
        found = ask(bus, node, "waits", fresh=fresh)["waits"]
        assert names(found) == "z a m"
        assert {(one["node"], one["mode"], one["how"]) for row in found for one in row["by"]} == {
            (1, "EX", "holds")
        }
        assert bus[node].service.status()["longest_wait"]["name"] == "z"
        assert bus[node].service.status()["waiters"] == 3


def test_a_new_node_asks_once_when_the_waits_began(bus):
    three_waits(bus)
    bus.boot(3)
    bus.view([1, 2, 3])
    bus.advance(100 * MS)
    found = ask(bus, 3, "waits")["waits"]
    assert names(found) == "z a"
    assert found[1]["waited_us"] > 2 * YIELD_AFTER_US
    bus.call(3, "waits")
    assert not bus.kinds(3)


def test_waits_are_listed_if_another_node_does_not_answer_or_quorum_is_lost(bus, monkeypatch):
    three_waits(bus)
    monkeypatch.setattr(bus[1].service.questions, "deliver", lambda *_: None)
    began = bus.now
    assert ask(bus, 2, "waits")["total"] == 3
    assert bus.now - began < 2 * inspection_requests.DATING_US
    bus.view([2])
    assert ask(bus, 2, "waits")["withheld"][0]["for"] == "quorum"
    assert ask(bus, 2, "waits", fresh=True) == "no_quorum"


@pytest.mark.parametrize(
    ("args", "expected", "total"),
    [
        ({"node": 2}, "a", 1), ({"pid": 7}, "a m", 2), ({"node": 1, "pid": 7}, "", 0), ({"prefix": b"m"}, "m", 1),
        ({"contains": "z"}, "z", 1), ({"limit": 2}, "z a", 3),
    ],
)  # fmt: skip
def test_waits_are_selected(bus, args, expected, total):
    three_waits(bus)
    found = ask(bus, 3, "waits", **args)
    assert (names(found["waits"]), found["total"]) == (expected, total)


def test_a_conversion_does_not_block_itself_and_a_reader_waits_behind_it(bus):
    h = lock(bus, 1, mode=PR)
    for _ in range(6):
        lock(bus, 2, mode=PR)
    bus.call(1, "convert", h=h, mode=EX)
    bus.advance(10 * MS)
    lock(bus, 3, mode=PR)
    writer, reader = ask(bus, 2, "waits")["waits"]
    assert ([one["node"] for one in writer["by"]], writer["others"], writer["mode"]) == ([2] * 4, 2, "PR")
    assert ([(one["node"], one["how"]) for one in reader["by"]], reader["ahead"]) == ([(1, "ahead")], 1)


def test_a_wait_that_ends_meanwhile_is_not_listed(bus):
    h = lock(bus, 1)
    lock(bus, 1, session=2)
    rid = bus.call(1, "waits")
    bus.call(1, "unlock", h=h)
    found = answer(bus, rid)
    assert (found["waits"], found["total"]) == ([], 0)


def test_of_a_closed_lockspace_only_the_number_is_told(bus):
    for node in (1, 2):
        ask(bus, node, "space_create", space="vault", permissions=0o600)
        lock(bus, node, b"secret", space="vault")
    assert names(ask(bus, 3, "waits")["waits"]) == "secret"
    assert ask(bus, 3, "waits", space="default")["total"] == 0
    for guess in (b"s", b"x"):
        found = ask(bus, 3, "waits", session=OTHER, prefix=guess)
        assert (found["waits"], found["total"], found["hidden"]) == ([], 0, 1)
    assert bus[3].service.status()["longest_wait"].keys() == {"space", "waited_us"}


def test_the_status_gives_the_times_of_the_present_and_not_of_the_last_input(bus):
    lock(bus, 1)
    lock(bus, 2)
    before = bus[3].service.status()
    bus.now += 50 * MS
    after = bus[3].service.status()
    assert after["longest_wait"]["waited_us"] - before["longest_wait"]["waited_us"] == 50 * MS
    assert before["lease_left_ms"] - after["lease_left_ms"] == 50


def test_the_status_counts_grants_and_refusals(bus):
    lock(bus, 1, b"\xff")
    for more in ({"noqueue": True}, {"timeout_us": MS}, {}):
        lock(bus, 1, b"\xff", session=2, **more)
    status = json.loads(json.dumps(bus[1].service.status()))
    assert (status["grants"], status["waiters"]) == (1, 1)
    assert status["refusals"] == {"again": 1, "timeout": 1, "deadlock": 0, "canceled": 0, "other": 0}


@pytest.mark.parametrize(
    ("args", "expected"),
    [
        ({"node": 2}, "a own2"), ({"pid": 7}, "a m own1 own2"), ({"node": 1, "pid": 7}, "own1"),
        ({"contains": b"wn"}, "own1 own2 own3"), ({"pid": 8}, ""), ({"node": 3, "fresh": True}, "m own3"),
    ],
)  # fmt: skip
def test_every_node_finds_the_same_names(bus, args, expected, monkeypatch):
    monkeypatch.setattr(questions, "PAGE_NAMES", 2)
    three_waits(bus)
    for node, session in ((1, OTHER), (2, OTHER), (3, 1)):
        lock(bus, node, b"own%d" % node, session=session)
    for node in (1, 2, 3):
        found = []
        while page := ask(bus, node, "find", after=found[-1]["name"] if found else b"", **args):
            found += page
        assert names(found) == expected


def test_nobody_is_asked_about_names_that_are_not_selected(bus):
    lock(bus, 1)
    assert bus.result(bus.call(2, "find", node=3)) == bus.result(bus.call(2, "find", contains=b"x")) == []


def test_a_list_asks_all_masters_at_once_and_only_the_asking_node_reads_their_answers(bus, monkeypatch):
    for number in range(14):
        bus.lock(number % 3 + 1, b"%02d" % number)
    bus.run()
    read = []
    monkeypatch.setattr(questions, "BATCH", 2)
    monkeypatch.setattr(service, "decode", lambda payload: read.append(decode(payload)) or read[-1])
    assert len(ask(bus, 3, "ls")) == 14
    assert [len(each.body[4]) for each in read if each.kind == Kind.ANSWER] == [1, 1, 2, 2, 2, 2]
    read.clear()
    assert ask(bus, 3, "find", pid=7) == []
    assert {row for each in read if each.kind == Kind.ANSWER for _, row, _ in each.body[4]} == {None}


@pytest.mark.long
def test_a_long_list_takes_few_questions_and_few_bytes_if_the_asker_can_inflate(bus, monkeypatch):
    for number in range(700):
        bus.lock(min(number % 5 + 1, 3), b"%03d" % number)
        if number % 50 == 49:
            bus.run()
    read = []
    monkeypatch.setattr(service, "decode", lambda payload: read.append(payload) or decode(payload))

    def listed():
        read.clear()
        return ask(bus, 3, "ls"), [len(each) for each in read if decode(each).kind == Kind.ANSWER]

    def without_leave_to_deflate(kind, ring, serial, body):
        return encode(kind, ring, serial, body[:5])

    rows, sizes = listed()
    assert (len(rows), len(sizes)) == (700, 4)
    monkeypatch.setattr(questions, "encode", without_leave_to_deflate)
    same, plain = listed()
    assert same == rows
    assert sum(sizes) * 5 < sum(plain)


@pytest.mark.parametrize(
    "data",
    [b"junk", zlib.compress(b"\x90")[:-1], zlib.compress(bytes(1 << 20)), zlib.compress(b"\x91\x01")],
    ids=["damaged", "cut", "long", "shape"],
)
def test_a_wrong_deflated_answer_is_refused(data):
    with pytest.raises(ValueError, match=r"answer|not a message"):
        decode(encode(Kind.ANSWER, NO_RING, 0, (1, 1, 1, 1, data)))
