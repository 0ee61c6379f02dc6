"""What a node stores about the epochs of a ring, and how long their writes wait."""

from __future__ import annotations

from unittest.mock import Mock

from vsync.services.groups import last_claims
from vsync.services.groups.epochs import Epoch
from vsync.services.groups.last_claims import Claims, LastClaims
from vsync.services.groups.messages import pack
from vsync.types.views import RingId

RING = RingId(8, 1)
VIEW = Mock(transitional=False, nodes=(1, 2))


def after(*groups, living=("a", "b")):
    claims = LastClaims()
    claims.view(VIEW)
    for position, group in enumerate(groups, 1):
        claims.accepted(group, Epoch(*RING, position), {group, *living})
    return claims


def test_only_a_later_epoch_waits_and_it_needs_every_node():
    claims, later = after("a", "b", "a"), Epoch(*RING, 3)
    assert claims.unsynced_epoch("b") is None
    for node, position in (1, 3), (2, 2), (2, 3):
        assert claims.unsynced_epoch("a") == later
        assert claims.on_acknowledgement(node, pack(*RING, position))
    assert claims.unsynced_epoch("a") is None


def test_a_new_ring_ends_the_wait():
    claims = after("a", "a")
    claims.view(VIEW)
    assert claims.unsynced_epoch("a") is None


def test_a_forgotten_group_may_have_had_any_epoch_that_was_dropped(monkeypatch):
    monkeypatch.setattr(last_claims, "ENDED_GROUPS", 1)
    claims = after("a", "x", "y", "z", living=["a"])
    stored = Claims.decode(claims.to_store().encode())
    assert [name for name, _ in stored.listed] == ["a", "z"]
    assert [stored.last(group, RING).position for group in "axyz"] == [1, 3, 3, 4]
    claims.accepted("x", Epoch(*RING, 5), ["a", "x"])
    assert claims.unsynced_epoch("x") == Epoch(*RING, 5)
