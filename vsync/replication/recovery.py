"""How a member whose copy is not current finds out which copy continues, or that the state is lost.

A copy that has seen every event claims with its own epoch, and the nodes judge. An interrupted copy may lack writes
of that very epoch, which they cannot tell. So it only *probes* for their record, and claims when it has a proof
that it lacks nothing. ``docs/design/replication.md`` explains the proofs.
"""

from __future__ import annotations

import enum
import logging
from collections import deque
from typing import NamedTuple

import msgpack

from vsync.client.events import Claim, Part, View
from vsync.replication.copy import Copy
from vsync.replication.link import Link
from vsync.replication.messages import NO_EPOCH, RESUME, Epoch, Key, Place
from vsync.replication.peers import key_of
from vsync.replication.snapshot.origin import Origin
from vsync.types import RingId

YIELD_S = 0.5  #: a smaller part lets the largest one claim first, so that fewer members may need a transfer
CLAIM_AGAIN_S = 1.0  #: a node without room drops a claim
GATHER_S = 5.0  #: for other copies to reconnect, if the nodes have no record of the state
ABSENT_S = 30.0  #: calls without a timeout wait so long for a node that may have the state
RETURNING_S = 300.0  #: all calls wait so long for the members at a node that was stopped gracefully

PROBE: Epoch = (0, 0, 1)  #: no record has this epoch, so a forced claim with it is always refused
PROBE_WITHOUT_COPY: Epoch = (0, 0, 2)
SESSIONS_NAMED = 8


class Stage(enum.IntEnum):
    """How far the search for the newest copy has come. Each stage also has the invariants of those before it.

    A new ring returns to ASKING. A new round, or a NEED or FETCH that finds all members in need, returns to
    ANSWERED, because a member may have written since the answer. A claim with a proof returns to FINAL.
    """

    #: The nodes have not answered this member in this ring. Only in this stage is there no ``answer``.
    ASKING = enum.auto()
    #: ``answer`` is the nodes' record. A current member may have written since, so it may be out of date.
    ANSWERED = enum.auto()
    #: All members need the state, and did so when the answer came. None of them can have written since.
    FINAL = enum.auto()
    #: The final answer gives this member no proof. Its status says so.
    GAVE_UP = enum.auto()
    #: All members have given up, and ``_lost_at`` is set. A node expects members back from a planned restart, so
    #: calls wait, and this member does not ask to resume.
    EXPECTING = enum.auto()
    #: All members have given up, and no restart is awaited. Only here does this member ask for a new generation.
    LOST = enum.auto()


class _Holders(NamedTuple):
    """The other members that could apply writes when this copy last did."""

    names: set[bytes | None]  #: ``None`` stands for a member that had not sent its status
    as_of: tuple[Epoch, Place]  #: the position of this copy at that time


class Recovery:
    """The member calls ``claim`` and ``act`` in a regular primary view, while it has no transfer."""

    def __init__(self, link: Link, copy: Copy, origin: Origin) -> None:
        self._link, self._copy, self._origin = link, copy, origin
        self.stage = Stage.ASKING
        self.answer: Claim | None = None  #: the nodes' record
        #: It continues although no node can prove that its copy is current, and the program must still be told.
        self.may_lack_writes = False
        self._lost_at: float | None = None  #: outlasts rounds and primary rings, so they do not prolong the waits
        # What the proofs need to know about the last interruption.
        self._skipped = False  #: it may lie between two messages with one position
        self._holders = _Holders(set(), (NO_EPOCH, copy.seen))
        self._former_sessions: deque[Key] = deque(maxlen=SESSIONS_NAMED)  #: the nodes may still hold their places
        # When a claim may be sent.
        self._was_expecting = False  #: the nodes' last answer named a node whose members return
        self._yield_until = self._claim_at = self._stay_empty_until = self._listen_until = 0.0
        self.begin_round()

    @property
    def gave_up(self) -> bool:
        """True if all members need the state, and this one cannot prove that its copy is the newest."""
        return self.stage >= Stage.GAVE_UP

    @property
    def lost(self) -> bool:
        """True if all members have given up."""
        return self.stage >= Stage.EXPECTING

    @property
    def has_skipped(self) -> bool:
        """True if the copy may have missed messages with the position that it has seen last."""
        return self._skipped

    def check(self, is_current: bool) -> None:
        """Assert the invariants of the stage. They hold between any two events."""
        stage = self.stage
        assert (stage is Stage.ASKING) == (self.answer is None), stage
        if stage >= Stage.FINAL:
            assert self._all_in_need(), stage
            assert not is_current, stage
        if stage >= Stage.EXPECTING:
            assert self._link.in_primary, stage
            assert self._lost_at is not None, stage

    def begin_round(self) -> None:
        """Forget what the members have said."""
        self.needs: dict[Key, tuple[Epoch, int]] = {}  #: who needs the state, and how new its copy is
        self.asked_to_resume = self._sent_resume = False
        self._reconsider()

    def _reconsider(self) -> None:
        self.stage = min(self.stage, Stage.ANSWERED)
        self._last_claim: tuple[Epoch, bool] | None = None

    # -- events

    def on_ring(self, view: View, now: float) -> None:
        """This is the first view of a ring, or of a session."""
        leads = not view.parts or self._link.group.me in max(view.parts, key=_weight).members
        self.stage, self.answer = Stage.ASKING, None
        self._yield_until, self._listen_until = now if leads else now + YIELD_S, now + YIELD_S
        if self._was_expecting:  # that node may have come back without its records
            self._stay_empty_until = now + GATHER_S
        if not view.primary:
            self._lost_at = None

    def on_claim(self, claim: Claim) -> None:
        """Take the nodes' answer to any member's claim."""
        if key_of(claim.sender) == self._link.peers.me:
            self.answer, self._was_expecting = claim, bool(claim.returning)
            self.stage = max(self.stage, Stage.FINAL if self._all_in_need() else Stage.ANSWERED)
            self._former_sessions.clear()
        elif claim.accepted and self.stage is not Stage.ASKING:
            self.answer = claim
        if claim.accepted:
            self._yield_until = 0.0

    def on_need(self, sender: Key, epoch: Epoch, length: int) -> None:
        """A member needs the state."""
        self.needs[sender] = epoch, length
        if self._all_in_need():
            self._reconsider()

    def on_fetch(self, sender: Key) -> None:
        """A member is getting the state."""
        if self._all_in_need():
            self._reconsider()
        self.needs.pop(sender, None)

    def on_resume(self, resuming: bool) -> None:
        """A member accepts the loss of the state. ``resuming``: this member's program has accepted it too."""
        self.asked_to_resume = True
        if self.continues_without_record and self._copy.generation and not resuming:
            # Another program may have resumed, written and exited, and the only record of that may be lost.
            self.may_lack_writes = True

    def on_current(self) -> None:
        """The copy follows the writes of the group."""
        self._skipped, self._lost_at = False, None

    def on_skip(self) -> None:
        """The current copy has dropped its backlog."""
        self._skipped = True

    def on_file(self, skipped: bool) -> None:
        """The copy is now that of a snapshot file, about which the nodes have not been asked."""
        self.stage, self.answer, self._last_claim, self._skipped = Stage.ASKING, None, None, skipped

    def on_detach(self) -> None:
        """The connection is lost. A new round follows."""
        self._lost_at = None
        self._former_sessions.append(self._link.peers.me)

    def note_holders(self) -> None:
        """The copy stops being current now."""
        able = [peer for peer in self._link.peers.others() if not peer.lacks_state]
        names = {peer.status.name if peer.status else None for peer in able} - {self._link.name}
        self._holders = _Holders(names, (self._copy.epoch, self._copy.seen))

    # -- claims

    def claim(self, now: float) -> bool:
        """Ask the nodes, or claim with a proof. Return ``False`` if this copy cannot continue by itself."""
        answer, view = self.answer, self._link.view
        assert view is not None
        if answer is None:
            self._ask(now)
            return True
        begun_in_this_ring = str(RingId(*answer.epoch[:2])) == view.ring
        others_may_write = begun_in_this_ring and self.stage is Stage.ANSWERED
        if others_may_write or answer.epoch == NO_EPOCH or not (data := self._proven_claim(answer)):
            return False
        self._send(answer.epoch, begun_in_this_ring, data, now)
        self.stage = min(self.stage, Stage.FINAL)
        return True

    def _proven_claim(self, answer: Claim) -> bytes:
        """Return the data for a claim if this copy provably lacks nothing."""
        copy = self._copy
        if not self._origin.accepts_proof(answer):
            return b""
        if copy.generation and self._has_whole_epoch(max(answer.epoch, answer.last_claim)):
            return copy.claim_data()
        if copy.generation and self._has_seen(answer.last_write):
            return copy.claim_data(with_tail=False)
        if copy.generation and copy.applier.is_comparable and self._has_seen(answer.last_change):
            return copy.claim_data(with_tail=False, as_verdict=True)
        may_lack_verdict = answer.last_write is not None and answer.last_write > answer.epoch
        return copy.repeat_claim(answer.epoch, answer.began_with, as_verdict=may_lack_verdict)

    def _has_seen(self, last: tuple[int, int, int] | None) -> bool:
        """True if this copy has every message up to this place, which the nodes have named."""
        seen = self._copy.seen[:3]
        return last is not None and (last < seen if self._skipped else last <= seen)

    def _has_whole_epoch(self, newest: Epoch) -> bool:
        """The copy is of the newest epoch, and no member has applied more of it."""
        copy = self._copy
        if not copy.has_gap:
            return copy.interrupted and newest[:2] <= copy.epoch[:2]
        return newest <= copy.epoch and self._is_ahead_of_all_holders()

    def _is_ahead_of_all_holders(self) -> bool:
        link, seen = self._link, self._copy.seen
        statuses = [peer.status for peer in link.peers.others() if peer.status and peer.status.round == link.round]
        all_are_back = self._holders.names <= {status.name for status in statuses}
        none_is_ahead = all(status.seen is not None and status.seen <= seen for status in statuses)
        return self._holders.as_of == (self._copy.epoch, seen) and all_are_back and none_is_ahead

    def _ask(self, now: float) -> None:
        file = [(self._link.peers.me[0], self._origin.file)] if self._origin.file else []
        may_await_own_file = bool(file) and self.answer is not None and not self.has_no_record
        if self._copy.interrupted or self._origin.is_pending:
            self._send(PROBE, True, msgpack.packb([*self._former_sessions, *file]), now)
        elif not self._copy.generation and (may_await_own_file or self._a_copy_may_continue(now)):
            self._send(PROBE_WITHOUT_COPY, True, msgpack.packb(file), now)
        elif self._copy.generation or self._has_heard_the_others(now):
            self._send(self._copy.epoch, False, self._copy.claim_data(), now)

    def _has_heard_the_others(self, now: float) -> bool:
        """A joiner learns only from their statuses that one has a copy. A stalled member sends none."""
        peers = self._link.peers
        one_is_current = any(peer.status.seen is None for peer in peers.others() if peer.status)
        return one_is_current or peers.all_identified() or self._link.reached(self._listen_until, now)

    def _a_copy_may_continue(self, now: float) -> bool:
        """Then this member must not begin an empty state, even if the nodes would let it."""
        one_is_present = any(any(peer.status.seen or ()) for peer in self._link.peers.others() if peer.status)
        return one_is_present or now < self._stay_empty_until

    def _send(self, epoch: Epoch, force: bool, data: bytes, now: float) -> None:
        link = self._link
        assert link.view is not None
        if link.reached(self._claim_at if (epoch, force) == self._last_claim else self._yield_until, now):
            self._last_claim, self._claim_at = (epoch, force), now + CLAIM_AGAIN_S
            link.group.claim(link.view.ring, epoch, force, data)
            link.reached(self._claim_at, now)

    # -- when no member has the state

    def _all_in_need(self) -> bool:
        return 0 < len(self.needs) == len(self._link.peers)  # the last member's own leave empties the view

    def act(self, resuming: bool, now: float) -> None:
        """Find out whether the state is lost. If it is and a program wants that, continue from the best copy."""
        link, answer = self._link, self.answer
        if answer is None or not self._all_in_need():
            return
        if self.stage >= Stage.FINAL:
            self.stage = self._stage_without_proof(answer, now)
        if self.stage is Stage.LOST and not self._sent_resume and (resuming or self._resumes_by_itself(now)):
            self._sent_resume = True
            link.send(RESUME, link.round)
        has_best_copy = max(self.needs, key=lambda key: (self.needs[key], key)) == link.peers.me
        if self.lost and self.asked_to_resume and has_best_copy:
            self._send(answer.epoch, True, self._copy.claim_data(new_generation=True), now)
        elif answer.returning or self.has_no_record or self.stage is Stage.ANSWERED:
            self._ask(now)

    def _stage_without_proof(self, answer: Claim, now: float) -> Stage:
        if not all(peer.status.gave_up for peer in self._link.peers.others() if peer.status):
            return Stage.GAVE_UP
        if self._lost_at is None:
            self._lost_at = now
        return Stage.EXPECTING if answer.returning and not self._is_lost_for(RETURNING_S, now) else Stage.LOST

    def _is_lost_for(self, seconds: float, now: float) -> bool:
        return self._lost_at is not None and self._link.reached(self._lost_at + seconds, now)

    @property
    def has_no_record(self) -> bool:
        """True if the nodes take all members for ended, so that a new one would begin with an empty state."""
        return self.answer is not None and self.answer.epoch == NO_EPOCH

    @property
    def continues_without_record(self) -> bool:
        """True if the nodes have no record, and this member need not call that a loss, as one with a file must."""
        return self.has_no_record and not self._origin.is_pending

    def _resumes_by_itself(self, now: float) -> bool:
        """A copy that has returned is better than an empty state."""
        if not self.continues_without_record or not self._copy.generation:
            return False
        patience = RETURNING_S if self._link.peers.missing else GATHER_S
        if not self._is_ahead_of_all_holders() and not self._is_lost_for(patience, now):
            return False
        text = (
            f"the nodes have no record of {self._link.group.name!r}, so it continues in a new generation, "
            "from the best copy that has reconnected"
        )
        self._link.notices.append((logging.WARNING, text))
        return True

    def awaited_nodes(self) -> tuple[str, ...]:
        """Return the names of the nodes whose return may end the doubt."""
        answer = self.answer
        return (*answer.returning, *answer.absent) if answer else ()

    def no_copy_is_left(self) -> bool:
        """True if no member has a copy of any age, and no node can bring one."""
        return not self.awaited_nodes() and all(epoch == NO_EPOCH for epoch, _ in self.needs.copy().values())

    def may_still_be_found(self) -> bool:
        """True if waiting can help. A missing member may still reconnect, even if no node holds its place."""
        others_may_reconnect = self._copy.interrupted and self._link.peers.missing
        return bool(self.awaited_nodes() or others_may_reconnect)

    def has_waited_enough(self, now: float) -> bool:
        """True if calls without a timeout are to fail."""
        return self._is_lost_for(ABSENT_S, now)


def _weight(part: Part) -> tuple[bool, int]:
    return part.primary, len(part.members)
