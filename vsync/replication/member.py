"""One member of a replicated state. It has no thread and reads no clock; times are seconds.

In each primary ring a member claims to go on, and the nodes accept the first claim of a newest copy
(``vsync.services.groups.epochs``). A member whose copy goes on in that epoch is *active*: it applies and sends
writes. Any other one sends NEED, takes the first OFFER of an active one, and sends FETCH. No step waits for all
members, so one that is stopped holds nobody up. If all members are in need, the newest state is lost.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from vsync.client.events import Claim, Message, Part, Process, View
from vsync.client.membership import Membership
from vsync.errors import RequestFailed, StateLost
from vsync.replication.copy import Copy, Event, Machine
from vsync.replication.messages import (
    ACK,
    FETCH,
    NEED,
    NO_EPOCH,
    OFFER,
    PIECE,
    RESUME,
    WRITES,
    Batch,
    Epoch,
    Key,
    decode,
    encode,
)
from vsync.replication.outbox import Outbox
from vsync.replication.transfer import Receiving, Sending
from vsync.types import REPLICA_DATA

__all__ = ["Member"]

YIELD_S = 0.5  #: a smaller part lets the largest one claim first, so that fewer members may need a transfer
CLAIM_AGAIN_S = 1.0  #: a node without room drops a claim
STALLED_S = 10.0  #: without a piece, until another member is asked; it doubles each time, as ``save`` may be slow

_LOST = (
    "no member with the newest state of {!r} is present: wait until one is back, or call resume() to go on from "
    "the best copy here, without the writes that it lacks"
)
_REPLACED = (
    "the copy of {!r} was replaced by one that lacks writes which were confirmed here; later calls use that one"
)


class Member:
    """``group`` was joined with ``REPLICA_DATA``. ``name`` is 16 random bytes.

    Give it each event with ``handle``, and call ``act`` after each event and each new call, and at ``due``.
    """

    def __init__(self, group: Membership, machine: Machine, name: bytes) -> None:
        self.outbox = Outbox(name)
        self.copy = Copy(machine, name, self.outbox.applied)
        self.active = False
        self.lost = False  #: no member has the newest state
        self.resuming = False  #: the program wants to go on then; set by any thread
        self.due: float | None = None
        self.sending: dict[Key, Sending] = {}  #: by receiver
        self.answers = 0  #: how many pieces its receivers have answered
        self._group, self._me = group, _key(group.me)
        self._view: View | None = None
        self._without_state: set[Key] = set()  #: members that have joined or were in need, and have got none since
        self._replaced = False  #: the next call is to be told
        self._receiving: Receiving | None = None
        self._stalled_s = STALLED_S
        self._claim_at = self._stalled_at = 0.0
        self._newest: Epoch | None = None  #: as the last answer in this ring has named it; ``None`` before our own
        self._round = ""
        self._needs: dict[Key, tuple[Epoch, int]] = {}  #: of this round: who, and how new its copy is
        self._sent: set[int] = set()  #: kinds of messages that it has sent in this round
        self._asked_to_resume = False  #: in this round
        self._handlers: dict[int, Callable[..., None]] = {
            NEED: self._on_need, OFFER: self._on_offer, FETCH: self._on_fetch, RESUME: self._on_resume,
            PIECE: self._on_piece, ACK: self._on_ack,
        }  # fmt: skip

    def waits_for(self) -> str:
        """Return why calls are not answered, for people."""
        view = self._view
        if view is None or not view.primary:
            return "its node has no quorum"
        if self._receiving is not None:
            return "it is still getting the state"
        if self.active:
            return "its node is busy or cut off"
        silent = [
            member for member in _replicas(view) if _key(member) not in self._needs and member != self._group.me
        ]
        return "it waits for the state from " + (
            ", ".join(f"pid {p.pid} at node {p.node}" for p in silent) or "others"
        )

    def is_needed(self) -> bool:
        """True if other replicas are present, and this is the only one that has the state."""
        view = self._view
        others = {_key(member) for member in _replicas(view)} - {self._me} if view else set()
        return bool(others) and others <= self._without_state.copy()

    def can_serve(self) -> bool:
        """True if it is active, or is likely to be after a view change."""
        return self.active or bool(self._view and self._view.primary and self.copy.ring and NEED not in self._sent)

    # -- events

    def handle(self, event: View | Message | Claim, now: float) -> None:
        """Take the next event of the group. Raises what ``save`` and ``load`` raise."""
        if isinstance(event, View):
            self._on_view(event, now)
        elif isinstance(event, Claim):
            self._on_claim(event, now)
        elif event.sender.data == REPLICA_DATA and (message := decode(event.data)) is not None:
            kind, fields = message
            if kind == WRITES:
                self._follow(Batch(_key(event.sender), event.seq, *fields))
            elif kind in (PIECE, ACK):
                self._handlers[kind](_key(event.sender), now, *fields)
            elif fields[0] == self._round:
                self._handlers[kind](event, now, *fields[1:])

    def _follow(self, event: Event) -> None:
        self.copy.follow(event)
        if self._receiving is not None:
            self._receiving.since.append(event)

    def _on_view(self, view: View, now: float) -> None:
        if not view.id:
            raise RequestFailed("unknown_verb", "this vsyncd knows no replicated state: upgrade it")
        if self._view is None or view.ring != self._view.ring:
            leads = not view.parts or self._group.me in max(view.parts, key=_weight).members
            self._newest, self._claim_at = None, now if leads else now + YIELD_S
        self._view = view
        self._follow(view)
        self._without_state.update(_key(process) for process in view.joined if process.reason == "join")
        for key in map(_key, view.left):
            self._without_state.discard(key)
            self.sending.pop(key, None)
            if self._receiving is not None and self._receiving.sender == key:
                self._receiving = None
        self._begin_round(view.id)

    def _on_claim(self, claim: Claim, now: float) -> None:
        self._follow(claim)
        if self._newest is not None or _key(claim.sender) == self._me:
            self._newest = claim.epoch
        if claim.accepted:
            self._without_state.discard(_key(claim.sender))
            self._claim_at = now
            self._begin_round(str(claim.epoch))

    def _begin_round(self, name: str) -> None:
        self._round, self._needs, self._sent, self._asked_to_resume, self.lost = name, {}, set(), False, False
        self._update()

    def _update(self) -> None:
        view = self._view
        self.active = view is not None and not view.transitional and view.ring == self.copy.ring
        if self.active:
            self.resuming = False
            self._stop_receiving()

    def _on_need(self, message: Message, now: float, epoch: Epoch, length: int) -> None:
        assert self._view is not None
        sender = _key(message.sender)
        self._needs[sender] = epoch, length
        self.sending.pop(sender, None)
        if self.active:
            self._send(OFFER, self._round, sender)
        self._without_state.add(sender)
        replicas = map(_key, _replicas(self._view))
        self.lost = not self.active and not self._view.transitional and all(key in self._needs for key in replicas)

    def _on_offer(self, message: Message, now: float, receiver: Key) -> None:
        if receiver == self._me and not self.active and self._receiving is None:
            self._send_once(FETCH, _key(message.sender))

    def _on_fetch(self, message: Message, now: float, sender: Key) -> None:
        if sender == self._me and self.active:
            self.sending[_key(message.sender)] = Sending(message.seq, *self.copy.save())
        elif _key(message.sender) == self._me and not self.active:
            self._receiving, self._stalled_at = Receiving(message.seq, sender), now + self._stalled_s

    def _on_ack(self, receiver: Key, now: float, name: str, wanted: bool) -> None:
        if not wanted:
            self._without_state.discard(receiver)
        if (sending := self.sending.get(receiver)) is not None and sending.name == name:
            sending.room, self.answers = sending.room + 1, self.answers + 1
            if not wanted:
                del self.sending[receiver]

    def _on_piece(self, sender: Key, now: float, name: str, section: int, data: bytes) -> None:
        receiving = self._receiving
        if receiving is None or (receiving.name, receiving.sender) != (name, sender):
            return
        self._stalled_at, whole = now + self._stalled_s, receiving.add(section, data)
        if whole is None:
            self._send(ACK, name, True)
            return
        self._stalled_s = STALLED_S
        if self.copy.load(*whole):
            for number, results in self.copy.own_results():
                self.outbox.applied(number, results)
        else:
            self._replaced = not self.outbox.fail(self._error(_REPLACED))
        for event in receiving.since:
            self.copy.follow(event)
        self._update()
        self._stop_receiving()

    def _on_resume(self, message: Message, now: float) -> None:
        if not self._asked_to_resume:
            self._asked_to_resume, self._claim_at = True, now

    # -- what it does by itself

    def act(self, now: float) -> None:
        """Send what is to be sent, and answer calls that cannot succeed."""
        self.due = None
        if self._replaced and self.outbox.fail(self._error(_REPLACED)):
            self._replaced = False
        if self.active:
            for message in self.outbox.due(self.copy.epoch):
                self._group.send_buffer.put(message, "safe")
        else:
            self.outbox.drop_given_up()
            self._seek_state(now)
        for receiver, sending in self.sending.items():
            for message in sending.due():
                self._group.send_buffer.put(message, receiver)

    def _seek_state(self, now: float) -> None:
        view = self._view
        if self._receiving is not None and now < self._stalled_at:
            self.due = self._stalled_at
            return
        if self._receiving is not None:
            self._stop_receiving()
            self._sent, self._stalled_s = set(), 2 * self._stalled_s
        if view is None or view.transitional or not view.primary:
            return
        if self._newest is None:
            self._claim(view, self.copy.epoch, False, now)
            return
        self._send_once(NEED, self.copy.epoch if self.copy.generation else NO_EPOCH, self.copy.length)
        if not self.lost:
            return
        if self.resuming:
            self._send_once(RESUME)
        elif not self._asked_to_resume:
            self.outbox.fail(self._error(_LOST))
        if self._asked_to_resume and max(self._needs, key=lambda key: (self._needs[key], key)) == self._me:
            self._claim(view, self._newest, True, now)

    def _claim(self, view: View, epoch: Epoch, force: bool, now: float) -> None:
        if now >= self._claim_at:
            self._claim_at = now + CLAIM_AGAIN_S
            self._group.claim(view.ring, epoch, force, self.copy.claim_data(anew=force))
        self.due = self._claim_at

    def _stop_receiving(self) -> None:
        if self._receiving is not None:
            self._send(ACK, self._receiving.name, False)
            self._receiving = None

    def _send_once(self, kind: int, *fields: Any) -> None:
        if kind not in self._sent:
            self._sent.add(kind)
            self._send(kind, self._round, *fields)

    def _send(self, kind: int, *fields: Any) -> None:
        self._group.send_buffer.put(encode(kind, *fields), "agreed")

    def _error(self, text: str) -> Callable[[], Exception]:
        return partial(StateLost, text.format(self._group.name))


def _key(process: Process) -> Key:
    return process.node, process.session


def _replicas(view: View) -> list[Process]:
    return [member for member in view.members if member.data == REPLICA_DATA]


def _weight(part: Part) -> tuple[bool, int]:
    return part.primary, len(part.members)
