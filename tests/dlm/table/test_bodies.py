"""The named fields of messages agree with the shapes that ``decode`` checks."""

from __future__ import annotations

import pytest

from dlm.protocol.permits import Size
from dlm.table import bodies, messages
from dlm.table.messages import Kind
from vsync.types.views import NO_RING

EXAMPLES = [
    (Kind.LOCK, bodies.Operation(b"\0x", 1, 2, 5, 0, None, 3, "p", 4, 6)),
    (Kind.END, bodies.End(1, ((b"\0x", 2),))),
    (Kind.LOCK_ALL, bodies.LockAll(1, 2, ((b"\0x", 5, 0),), 3, "p", 4, 6)),
    (Kind.UNLOCK_ALL, bodies.UnlockAll(1, ((b"\0x", 2, 0, None),))),
    (Kind.CANCEL_ALL, bodies.CancelAll(1, 0, ((b"\0x", 2),))),
    (Kind.PURGE, bodies.Purge(1, 2)),
    (Kind.ARRIVE, bodies.Arrive(b"\0x/barrier", 1, 2, False, b"\0\0\0\2\0", 7, "p", 0, 4, 1)),
    (Kind.COUNT, bodies.Count(b"\0x/counter", 3, -2, 0, 1000, False, 10, 4, 1)),
    (Kind.INSTALL, bodies.Install(3, ((b"\0x", b"\x92\x01\xc4\x01v"), (b"\0y", None)), False, 4, 1)),
    (Kind.PERMIT, bodies.Permit(b"\0x/permits", 1, 2, False, 3, "p", Size(5, False).owner(2), 4, 1, bytes(16))),
    (Kind.PIN, bodies.Pin(b"\0x", True, 1000, 4, 1)),
    (Kind.REFILL_SOME, bodies.RefillSome(b"\0x", 1, 192)),
    (Kind.YIELD, bodies.Ownership(b"\0x", 1)),
    (Kind.PUBLISH, bodies.Publish(b"\0x", 1, (None, True, (), (), ()))),
    (Kind.GIVE_BACK, bodies.GiveBack(((b"\0x", 1),))),
    (Kind.SPACE_CREATE, bodies.SpaceCreate("s", 1, 2, 0, 3, 4, 0o600, 64, (False, 0, False, False))),
    (Kind.SPACE_SET, bodies.SpaceSet("s", 1, 2, (None, 5, None, True))),
    (Kind.SPACE_RELEASE, bodies.SpaceRelease("s", 1, 2, 3)),
    (Kind.SPACE_ANSWER, bodies.SpaceAnswer("s", 1, True)),
    (Kind.CLEARED, bodies.Cleared(1, 2, "s", 3, "who")),
    (Kind.CLEARED, bodies.ClearedUpTo(1, 2, "s", 3, "who", 4)),
    (Kind.FENCE_TRIED, bodies.FenceTried(1, 2, 3, None, "text", False)),
    (Kind.NO_HOLDERS, bodies.Cause(1, 2, 3, 4)),
    (Kind.CHUNK, bodies.Chunk(1, 2, 3, True, b"data")),
    (Kind.CATCH_UP, bodies.CatchUp(1, 2, 3, 4, b"data")),
    (Kind.LOOK, bodies.Look((b"\0x",))),
    (Kind.VOTE, bodies.Mark(1, 2, 3, None)),
    (Kind.QUESTION, bodies.Question(1, True, 2, ((3, (b"\0x",)),), 4, True)),
    (Kind.ANSWER, bodies.Answer(1, 2, 3, 4, ((b"\0x", None, None),))),
    (Kind.BREAK, bodies.Break(1, b"\0x", (2, 3, 4), 5, 6, "who")),
    (Kind.BROKEN, bodies.Broken(1, 2, 3, "broken", None)),
    (Kind.STOP, bodies.Stop(1, 2, True, True, False)),
    (Kind.BATCH, bodies.Batch((b"payload",))),
    (Kind.GOODBYE, bodies.Goodbye(3)),
]


@pytest.mark.parametrize(("kind", "body"), EXAMPLES, ids=[type(body).__name__ for _, body in EXAMPLES])
def test_a_body_arrives_as_it_was_made(kind, body):
    assert bodies.read(type(body), messages.decode(messages.encode(kind, NO_RING, 1, body)).body) == body


def test_each_class_has_an_example():
    no_bodies = {"read", "KEY", "MODE", "SpaceChange"}
    assert {type(body).__name__ for _, body in EXAMPLES} == set(bodies.__all__) - no_bodies


def test_fields_that_several_bodies_share_are_in_the_same_place():
    for each in (bodies.SpaceCreate, bodies.SpaceSet, bodies.SpaceRelease):
        assert each._fields[: len(bodies.SpaceChange._fields)] == bodies.SpaceChange._fields
    assert bodies.Operation._fields[bodies.KEY] == bodies.Publish._fields[bodies.KEY] == "key"


def test_fields_of_a_later_release_are_left_out():
    assert bodies.read(bodies.Purge, (1, 2, "later")) == (1, 2)
