"""KEEP, parking, RESUME and EXPIRE in one table."""

from __future__ import annotations

import pytest

from dlm.protocol.modes import EX, NL, PR, VALBLK, VALNOTVALID
from dlm.table import constants
from dlm.table.grants.kept_locks import SEAL
from dlm.table.grants.lock import NOBODY, Effect, EffectKind, Key, Lock
from dlm.table.messages import Kind
from dlm.table.names.directory import Placement
from dlm.table.table import Effects, SendContents, Table
from tests.dlm.ordered import apply_all
from tests.dlm.table_pair import A, Scene

TICKET, OTHER = b"1" * 16, b"2" * 16
KEEP_MS = 10_000
H = 1000  #: of the holder's handle, in every session


class KeptScene(Scene):
    """Session 1 of node 1 has a kept lock on a shared name, and node 3 waits for it."""

    def __init__(self, mode: int = EX) -> None:
        super().__init__()
        self.shared(A)
        self.send(1, Kind.LOCK, A, 1, H, mode, 0, None, 7, "holder", 0, H)
        self.waiter = 3, 1, self.lock(3, A)
        assert self.keep(1) == [Effect(EffectKind.KEEP_DONE, (1, 1, H), mode=1)]
        self.fence = self.kept.fence

    @property
    def locks(self) -> dict[Key, Lock]:
        apply_all(self.table)
        self.table.invariants()
        return self.table.find(A).resource.locks

    @property
    def kept(self) -> Lock:
        (lock,) = (lock for lock in self.locks.values() if lock.kept)
        return lock

    @property
    def waits(self) -> bool:
        return self.locks[self.waiter].mode != EX

    def keep(self, node: int, ticket: bytes | None = TICKET) -> Effects:
        return self.send(node, Kind.KEEP, A, 1, H, 0, KEEP_MS, ticket)

    def end(self, node: int) -> Effects:
        return self.send(node, Kind.END, 1, ((A, H),))

    def resume(self, node: int, move: int, ticket: bytes = TICKET) -> Effect:
        return self.send(node, Kind.RESUME, A, 1, H, 0, move, ticket, 7, "holder")[-1]

    def expiry(self) -> tuple[object, ...]:
        """The EXPIRE that a member would send for the present parking."""
        return 3, Kind.EXPIRE, A, *self.kept.key[1:], 0, 0, self.kept.kept.ticket


@pytest.mark.parametrize("gone", ["session", "node"])
def test_a_parked_lock_belongs_to_no_node_and_excludes_others(gone: str) -> None:
    scene = KeptScene()
    scene.end(1) if gone == "session" else scene.die(1)
    assert (scene.kept.key[0], scene.kept.mode, scene.kept.fence) == (NOBODY, EX, scene.fence)
    assert scene.waits


@pytest.mark.parametrize("parked", [True, False])
def test_a_resumed_lock_has_its_mode_and_its_fence(parked: bool) -> None:
    scene = KeptScene()
    if parked:
        scene.end(1)
    grant = scene.resume(2, move=1)
    assert (grant.what, grant.key, grant.mode, grant.fence) == (EffectKind.GRANTED, (2, 1, H), EX, scene.fence)
    assert scene.kept.key == (2, 1, H)
    assert scene.waits


def test_a_late_end_or_release_of_the_former_session_finds_nothing() -> None:
    scene = KeptScene()
    scene.resume(2, move=1)
    scene.end(1)
    scene.send(1, Kind.UNLOCK, A, 1, H, 0, 0, None)
    assert scene.kept.key == (2, 1, H)


def test_a_restarted_node_does_not_hit_a_parked_lock_with_its_former_key() -> None:
    scene = KeptScene()
    scene.die(1)
    scene.send(1, Kind.LOCK, A, 1, H, NL, 0, None, 8, "stranger", 0, H)
    scene.send(1, Kind.UNLOCK, A, 1, H, 0, 0, None)
    assert scene.kept.key[0] == NOBODY
    assert scene.waits


def test_resume_needs_the_ticket_and_a_higher_move_number() -> None:
    scene = KeptScene()
    scene.resume(2, move=2)
    assert scene.resume(1, move=3, ticket=OTHER) == Effect(EffectKind.REFUSED, (1, 1, H), "unknown")
    for move in (1, 2):
        assert scene.resume(1, move) == Effect(EffectKind.REFUSED, (1, 1, H), "again")
    assert scene.kept.key == (2, 1, H)


def test_a_sealed_lock_is_neither_resumed_nor_kept_anew_but_expires() -> None:
    scene = KeptScene()
    scene.keep(1, SEAL)
    assert scene.keep(1, OTHER) == [Effect(EffectKind.KEEP_DONE, (1, 1, H), mode=0)]
    scene.end(1)
    assert scene.resume(2, move=1) == Effect(EffectKind.REFUSED, (2, 1, H), "broken")
    assert scene.waits
    scene.send(*scene.expiry())
    assert not scene.waits


def test_the_value_block_is_valid_while_the_lock_is_parked_and_not_after_its_expiry() -> None:
    scene = KeptScene()
    scene.send(1, Kind.CONVERT, A, 1, H, EX, VALBLK, b"written")
    scene.end(1)
    grant = scene.resume(2, move=1)
    assert (grant.value, grant.flags & VALNOTVALID) == (b"written", 0)
    scene.end(2)
    scene.send(*scene.expiry())
    assert not scene.waits
    assert not scene.table.find(A).resource.valid


def test_a_late_expire_hits_neither_the_resumed_lock_nor_its_next_parking() -> None:
    scene = KeptScene()
    scene.end(1)
    late = scene.expiry()
    scene.resume(2, move=1)
    scene.send(*late)
    scene.end(2)
    scene.send(*late)
    assert scene.waits


def test_a_late_expire_does_not_hit_a_lock_that_has_stepped_back_and_is_kept_again() -> None:
    """Its move numbers begin anew, so both parkings have the same key."""
    scene = KeptScene()
    scene.end(1)
    late = scene.expiry()
    scene.resume(2, move=1)
    scene.keep(2, None)
    scene.keep(2, OTHER)
    scene.end(2)
    scene.send(*late)
    assert scene.waits
    scene.send(*scene.expiry())
    assert not scene.waits


def test_a_lock_that_has_stepped_back_ends_with_its_session() -> None:
    scene = KeptScene()
    scene.keep(1, None)
    scene.end(1)
    assert not scene.waits


def test_parking_withdraws_a_conversion_that_waits() -> None:
    scene = KeptScene(PR)
    scene.send(3, Kind.UNLOCK, A, *scene.waiter[1:], 0, 0, None)
    scene.lock(2, A, PR)
    scene.send(1, Kind.CONVERT, A, 1, H, EX, 0, None)
    assert scene.table.find(A).resource.converting
    scene.end(1)
    assert not scene.table.find(A).resource.converting
    assert scene.resume(2, move=1).mode == PR


def test_keep_on_a_private_name_is_done_after_the_handover_and_the_name_stays_shared() -> None:
    scene = Scene()
    h = scene.lock(1, A)
    (contents,) = scene.send(1, Kind.KEEP, A, 1, h, 0, KEEP_MS, TICKET)
    assert isinstance(contents, SendContents)
    assert Effect(EffectKind.KEEP_DONE, (1, 1, h), mode=1) in scene.send(1, Kind.PUBLISH, *contents)
    for _ in range(2 * constants.DEMOTE_AFTER):
        scene.send(1, Kind.CONVERT, A, 1, h, EX, 0, None)
    assert scene.table.find(A).placement is Placement.SHARED


@pytest.mark.parametrize("state", ["kept", "parked", "parked by a view", "resumed", "sealed"])
def test_a_snapshot_has_all_of_a_kept_lock(state: str) -> None:
    scene = KeptScene()
    {
        "kept": lambda: None,
        "parked": lambda: scene.end(1),
        "parked by a view": lambda: scene.die(1),
        "resumed": lambda: scene.resume(2, move=3),
        "sealed": lambda: (scene.keep(1, SEAL), scene.end(1)),
    }[state]()
    copy = Table.decode(2, scene.table.encode(), 0)
    copy.invariants()
    assert copy.digest() == scene.table.digest()
    assert [(lock.key, lock.kept) for lock in copy.waits.kept] == [(scene.kept.key, scene.kept.kept)]
    assert len(copy.waits.newly_parked) == (scene.kept.key[0] == NOBODY), "its node has to start the timer"
