"""Process groups: one ordered stream, exact leaves, no message from a stranger (CPG-G1..G4)."""

from __future__ import annotations

from typing import Any

import msgpack
import pytest

from tests.vsync.group_bus import Bus, Port, packed
from vsync.errors import Backpressure
from vsync.service import Credentials
from vsync.services.groups import TAG
from vsync.services.groups.messages import encode


@pytest.fixture
def bus() -> Bus:
    """Three nodes in one ring; session 7 of each is a member of group g."""
    bus = Bus(3)
    bus.view({1, 2, 3})
    for port in bus.ports.values():
        port.service.open(7, Credentials(4000 + port.me.node, 0, 0, "prog"), 0)
        port.do(7, "join", group="g")
    bus.run()
    return bus


def test_members_join_in_order_and_see_themselves(bus: Bus) -> None:
    """The first event of a member is the view that contains it; later joins follow in one order (G1)."""
    assert bus.ports[1].story(7) == ["+1 join", "+2 join", "+3 join"]
    assert bus.ports[3].story(7) == ["+3 join"]
    assert bus.ports[2].service.status()["g"][0] == {"node": 1, "session": 7, "name": "prog", "pid": 4001}


def test_messages_have_one_order_and_end_with_membership(bus: Bus) -> None:
    """A message reaches whoever joined before it and has not left before it (G2)."""
    for port in bus.ports.values():
        port.story(7)
    bus.ports[2].do(7, "send", group="g", data=b"one")
    bus.ports[3].do(7, "leave", group="g")
    bus.ports[1].do(7, "send", group="g", data=b"two", wait=True)
    bus.run()
    assert bus.ports[1].story(7) == bus.ports[2].story(7) == ["2:one", "-3 leave", "1:two"]
    assert bus.ports[3].story(7) == ["2:one", "-3 leave"]
    assert bus.ports[1].answers[-1] == (1, {})


def test_no_ghost_of_a_process_that_ended_out_of_sight(bus: Bus) -> None:
    """Node 3 heard nothing while 2's last process ended, and had no view of its own in between: 2's list is empty.

    Found by the simulator: a node without processes sent no list, and the others never learnt (CPG-G3; corosync
    PR #828 had the same end).
    """
    bus.view({1, 2})
    bus.ports[2].service.close(7, 0)
    bus.run()
    bus.view({1, 2, 3})
    bus.run()
    for port in bus.ports.values():
        assert [p["node"] for p in port.service.status()["g"]] == [1, 3]


def test_leaving_twice_answers_both(bus: Bus) -> None:
    """The second request must not take the place of the first, which would never be answered."""
    bus.ports[3].do(7, "leave", 11, group="g")
    bus.ports[3].do(7, "leave", 12, group="g")
    bus.run()
    assert bus.ports[3].answers[-2:] == [(12, "not_member"), (11, {})]


def test_a_dead_client_leaves_once(bus: Bus) -> None:
    """procdown, exactly one leave, and its messages under way come before it (G3)."""
    bus.ports[1].story(7)
    bus.ports[2].do(7, "send", group="g", data=b"last")
    bus.ports[2].service.close(7, 0)
    bus.run()
    assert bus.ports[1].story(7) == ["2:last", "-2 procdown"]


def test_partition_and_merge(bus: Bus) -> None:
    """nodedown on both sides; nodeup when they meet; who died meanwhile is no ghost (corosync PR #828)."""
    bus.view({1, 2}, {3})
    assert bus.ports[1].story(7)[-1] == "-3 nodedown"
    assert bus.ports[3].story(7)[-1] == "-1 nodedown, -2 nodedown"
    bus.ports[2].service.close(7, 0)
    bus.run()
    bus.ports[1].story(7)
    bus.view({1, 2, 3})
    bus.run()
    assert bus.ports[1].story(7) == ["+3 nodeup"]
    assert bus.ports[3].story(7) == ["+1 nodeup"]
    assert bus.ports[1].service.status() == bus.ports[2].service.status() == bus.ports[3].service.status()


def test_the_list_of_processes_overtakes_what_waits(bus: Bus) -> None:
    """After a merge nobody hears a process that it does not know (G4): the list goes first."""
    bus.view({1, 2}, {3})
    bus.run()
    bus.ports[1].story(7)
    bus.ports[3].do(7, "send", group="g", data=b"queued while alone")
    bus.view({1, 2, 3})
    bus.run()
    assert bus.ports[1].story(7) == ["+3 nodeup", "3:queued while alone"]


def test_the_lists_of_merges_that_break_do_not_pile_up(bus: Bus) -> None:
    for _ in range(10):
        bus.view({1, 2}, {3})
        bus.view({1, 2, 3})
    assert len(bus.queue) == 3
    bus.run()
    assert [len(port.service.status()["g"]) for port in bus.ports.values()] == [3, 3, 3]


def test_a_stranger_is_not_heard(bus: Bus) -> None:
    """A message from a session that is not a member reaches nobody."""
    stranger = encode(2, "g", 99, (0, b"boo"))
    bus.ports[1].story(7)
    bus.queue.append((bus.ports[3].me, stranger))
    bus.run()
    assert bus.ports[1].story(7) == []


@pytest.mark.parametrize(
    "payload",
    [b"", b"\xff", b"\x93\x01\x02\x03", b"\x94\x02\xa1g\x07\xc0", b"\x94\x04\xa0\x00\x91\x01", b"\xc1" * 9],
)
def test_garbage_in_the_stream_is_skipped(bus: Bus, payload: bytes) -> None:
    """It is the same garbage at every member."""
    before = bus.ports[1].service.status()
    bus.queue.append((bus.ports[3].me, bytes([TAG]) + payload))
    bus.run()
    assert bus.ports[1].service.status() == before
    assert bus.ports[1].notes == ["group.garbage"]


@pytest.mark.parametrize(
    ("verb", "args", "code"),
    [
        ("join", {"group": "g"}, "exists"),
        ("join", {"group": ""}, "invalid"),
        ("join", {"group": "x" * 129}, "invalid"),
        ("join", {}, "invalid"),
        ("leave", {"group": "other"}, "not_member"),
        ("send", {"group": "other", "data": b""}, "not_member"),
        ("send", {"group": "g", "data": "text"}, "invalid"),
        ("dance", {"group": "g"}, "unknown_verb"),
    ],
)
def test_refusals_name_the_reason(bus: Bus, verb: str, args: dict[str, Any], code: str) -> None:
    """A stable word for each."""
    bus.ports[1].do(7, verb, **args)
    assert bus.ports[1].answers[-1] == (1, code)


# -- batches


def batches(port: Port, session: int) -> list[list[bytes]]:
    """The messages that a session was pushed together."""
    return [msgpack.unpackb(data["batch"]) for n, kind, data in port.pushes if (n, kind) == (session, "messages")]


def test_a_batch_is_one_message_and_handed_on_as_it_is(bus: Bus) -> None:
    bus.ports[2].do(7, "sends", group="g", batch=packed(b"one", b"two"))
    assert bus.ports[2].answers[-1] == (1, {})
    assert len(bus.queue) == 1
    bus.run()
    for port in bus.ports.values():
        assert batches(port, 7) == [[b"one", b"two"]]


@pytest.mark.parametrize(
    "batch", [None, "text", b"", b"\xc1", msgpack.packb([]), msgpack.packb([b"x", 1]), msgpack.packb({b"x": b"y"})]
)
def test_nonsense_is_no_batch(bus: Bus, batch: object) -> None:
    bus.ports[2].do(7, "sends", group="g", batch=batch)
    assert bus.ports[2].answers[-1] == (1, "invalid")
    bus.ports[2].do(7, "sends", group="h", batch=packed(b"x"))
    assert bus.ports[2].answers[-1] == (1, "not_member")
    assert not bus.queue


def test_a_batch_waits_for_room_and_is_answered_then(bus: Bus, monkeypatch: pytest.MonkeyPatch) -> None:
    port = bus.ports[2]
    full = True
    submit = port.submit

    def submit_if_there_is_room(payload: bytes, urgent: bool = False, safe: bool = False) -> None:
        if full:
            raise Backpressure("full")
        submit(payload, urgent, safe)

    monkeypatch.setattr(port, "submit", submit_if_there_is_room)
    port.answers.clear()
    port.do(7, "sends", group="g", batch=packed(b"one"))
    assert port.answers == []
    port.do(7, "send", group="g", data=b"overtakes")
    port.do(7, "sends", group="g", batch=packed(b"overtakes"))
    assert port.answers == [(1, "backpressure")] * 2
    port.service.token(0)
    assert len(port.answers) == 2
    full = False
    port.service.token(0)
    assert port.answers[2:] == [(1, {})]
    bus.run()
    assert batches(bus.ports[1], 7) == [[b"one"]]


def test_what_waits_goes_with_its_session(bus: Bus, monkeypatch: pytest.MonkeyPatch) -> None:
    port = bus.ports[2]
    submit = port.submit

    def full(payload: bytes, urgent: bool = False, safe: bool = False) -> None:
        raise Backpressure("full")

    monkeypatch.setattr(port, "submit", full)
    port.do(7, "sends", group="g", batch=packed(b"one"))
    port.service.close(7, 0)
    monkeypatch.setattr(port, "submit", submit)
    port.service.token(0)
    bus.run()
    assert batches(bus.ports[1], 7) == []
    assert [p["node"] for p in bus.ports[1].service.status()["g"]] == [1, 3]


def test_a_batch_of_a_stranger_is_dropped(bus: Bus) -> None:
    bus.ports[2].do(7, "sends", group="g", batch=packed(b"one"))
    bus.queue.insert(0, (bus.ports[2].me, bytes((TAG,)) + msgpack.packb((3, "", 7, None))))  # it is down before
    bus.run()
    assert batches(bus.ports[1], 7) == []
