"""A program with one replica. It drives the library's ``Member`` as ``Replica`` does, under virtual time."""

from __future__ import annotations

import contextlib
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

from vsync.client.events import Claim, Message, View
from vsync.client.membership import Membership
from vsync.client.send_buffer import Way
from vsync.client.session_groups import FINISH_S
from vsync.errors import Diverged, NotConnected, OutdatedMember, StateLost
from vsync.replication import messages
from vsync.replication.copy import Machine
from vsync.replication.driver.report import answer_surveys
from vsync.replication.member import Member
from vsync.replication.outbox import Call
from vsync.testing.groups.planned.state import Log, Write
from vsync.types import REPLICA_DATA

if TYPE_CHECKING:
    from vsync.testing.groups.planned.workload import PlannedPlugin
    from vsync.testing.groups.sessions import SimSession
    from vsync.testing.simulator.host import SimNode

__all__ = ["GROUP", "SECOND", "Habits", "Program", "Request"]

SECOND = 1_000_000
GROUP = "log"


@dataclass(frozen=True)
class Habits:
    """How a program behaves. Times are µs."""

    reconnects: bool = True
    moves: bool = False  #: it reconnects to any node, as a remote client does
    retry: int = 100_000  #: between two attempts to connect
    latency: int = 0  #: until its thread takes an event
    resumes: bool = False  #: it calls ``resume`` after ``StateLost``


@dataclass(eq=False)
class Request:
    """A write, or without one a confirmed read."""

    write: Write | None
    confirmed: dict[str, int]  #: by generation: how many writes were confirmed when it began


class Program:
    """Lives from its first ``connect`` until ``end``."""

    member: Member  #: exists when it ``has_joined``

    def __init__(self, world: PlannedPlugin, number: int, node: SimNode, habits: Habits, log: Log) -> None:
        self.number, self.node, self.habits, self.log = number, node, habits, log
        self.session: SimSession | None = None
        self.group: Membership | None = None  #: while it is a member through a working connection
        self.view: View | None = None  #: the last one that the member has handled through its connection
        self.calls: dict[Request, Call] = {}  #: without an answer
        self.has_joined = self.closing = self.ended = False
        self.stalled_until = 0
        self.backlog: deque[View | Message | Claim | None] = deque()  #: ``None`` stands for dropped writes
        self._world, self._ledger, self._scheduler = world, world.ledger, world.cluster.scheduler
        self._attached = False  # the member has not been told of the end of its connection
        self._wakes_at: int | None = None
        self._close_by = self._answers = 0

    def __str__(self) -> str:
        return f"program {self.number} at node {self.node.id}"

    @property
    def generation(self) -> str:
        """Of its copy; empty without one."""
        return self.member.copy.generation if self.has_joined else ""

    # -- its connection

    def connect(self) -> None:
        """Connect and join, as soon as a node runs."""
        if self.ended:
            return
        if self.habits.moves and self.has_joined:
            self.node = self._world.any_node()
        if not self.node.up:
            self._scheduler.after(self.habits.retry, self.connect)
            return
        session = self.session = self._world.connect(self.node, pid=self.number, remote=self.habits.moves)
        group = session.groups.new_group(Membership, GROUP)
        session.request("group", *session.groups.join(group, REPLICA_DATA, None), partial(self._joined, group))

    def _joined(self, group: Membership, _: object, error: Exception | None) -> None:
        if error is not None:
            if self.session is not None:
                self._world.disconnect(self.session)
            return
        self._world.note(self, "reconnects" if self.has_joined else "joins", group.me.session, self.habits)
        self.group, self._attached, group.reconnects = group, True, self.habits.reconnects
        group.send_buffer.put = partial(self._put, group)  # type: ignore[method-assign]
        if self.has_joined:
            self.member.attach(group)
        else:
            machine = Machine(self._apply, self._save, self._load)
            self.member, self.has_joined = Member(group, machine, b"%d" % self.number, self.log.version), True
        answer_surveys(group, self.member)
        group.arrived.listeners.add(self._receive)
        self._receive()

    def _put(self, group: Membership, data: bytes, order: Way) -> None:
        self._ledger.sent(self, data)
        type(group.send_buffer).put(group.send_buffer, data, order)

    def _receive(self) -> None:
        while self.group is not None and (event := self.group.take(0)) is not None:
            self.backlog.append(event)
        self._wake(self.habits.latency)

    def disconnected(self, lost_events: int) -> None:
        """Its session is over. The last ``lost_events`` of the backlog were still on their way."""
        self.session = self.group = None
        if self.ended:
            return
        self._world.note(self, "loses events" if lost_events else "loses its connection")
        self._ledger.interrupted(self)
        lost = [self.backlog.pop() for _ in range(lost_events)]
        while lost and isinstance(first := lost[-1], Message) and messages.place_of(first.seq)[3]:
            self.backlog.append(lost.pop())  # messages that were sent together arrive in one frame
        if self._attached:
            self._wake(self.habits.latency)
        else:
            self._scheduler.after(self.habits.retry, self.connect)

    def drop_backlog(self) -> None:
        """Drop the writes that wait, as the library does when they exceed its bound."""
        self._world.note(self, "skips writes")
        self._ledger.interrupted(self)
        events, self.backlog = self.backlog, deque()
        for event in events:
            if not (isinstance(event, Message) and messages.may_be_skipped(event.data)):
                self.backlog.append(event)
            elif not self.backlog or self.backlog[-1] is not None:
                self.backlog.append(None)

    # -- its callbacks

    def _apply(self, data: bytes) -> int:
        write = Write.decode(data)
        try:
            return self.log.apply(write)
        finally:
            self._ledger.applied(write, self.log.entries[-1])

    def _save(self) -> bytes | Iterator[bytes]:
        if self.log.failing_saves:
            self._world.note(self, "fails to save")
            self._ledger.save_failed(self)
        return self.log.save()

    def _load(self, state: bytes) -> None:
        self._world.note(self, "loads the state")
        self.log.load(state)

    # -- its calls

    def call(self, write: Write | None, timeout: int | None = None) -> None:
        """Begin a write or a confirmed read, and give it up after ``timeout`` µs."""
        request = Request(write, self._ledger.confirmed_lengths())
        data, version = (write.encode(), write.version) if write else (None, 0)
        self._world.note(self, "calls", write or "read")
        self.calls[request] = Call(data, partial(self._answered, request), version, timeout is not None)
        self.member.outbox.waiting.append(self.calls[request])
        if timeout is not None:
            self._scheduler.after(timeout, self._give_up, request)
        self._wake(0)

    def _give_up(self, request: Request) -> None:
        if not self.ended and request in self.calls:
            self.calls[request].given_up = True
            self._ledger.given_up(request)
            self._answered(request, None, self.member.timed_out("no answer"))

    def _answered(self, request: Request, result: Any, error: Exception | None) -> None:
        if self.calls.pop(request, None) is None:
            return
        outcome = type(error).__name__ if error else "an answer"
        self._world.note(self, f"gets {outcome}", request.write or "read", error or result)
        self._ledger.answered(self, request, result, error)
        if isinstance(error, StateLost) and self.habits.resumes:
            self.resume()

    def resume(self) -> None:
        """Go on from the best copy if the state is lost."""
        self._world.note(self, "resumes")
        self.member.resuming = not self.member.active
        self._wake(0)

    def close(self) -> None:
        """Wait for the own writes, hand the state over, and end."""
        if self.closing or self.ended:
            return
        self._world.note(self, "closes")
        if not self.has_joined:
            self.end()
            return
        self.closing = True
        self._ledger.closing(self)
        self._prolong_close()
        self._wake(0)

    def _prolong_close(self) -> None:
        self._close_by, self._answers = self._scheduler.now + int(FINISH_S * SECOND), self.member.answers
        self._scheduler.at(self._close_by, self._wake, 0)

    def _continue_close(self) -> None:
        member, has_expired = self.member, self._scheduler.now >= self._close_by
        if not member.closing:
            if has_expired or not member.outbox.has_writes():
                member.closing = True
                self._prolong_close()
                self._wake(0)
        elif member.handed_over is None and member.answers != self._answers:
            self._prolong_close()
        elif member.handed_over is not None or has_expired:
            outcomes = {True: "hands over", False: "closes as the last one", None: "closes after a timeout"}
            self._world.note(self, outcomes[member.handed_over])
            self._ledger.closed(self, member.handed_over)
            self._leave()

    def _leave(self) -> None:
        session, group, self.ended, self.group = self.session, self.group, True, None
        if session is None or group is None:
            self._hang_up()
        else:
            self._leave_when_flushed(session, group)

    def _leave_when_flushed(self, session: SimSession, group: Membership) -> None:
        if group.send_buffer.is_idle():
            session.request("group", "leave", {"group": GROUP}, self._hang_up)
        else:
            self._scheduler.after(self._world.hop, self._leave_when_flushed, session, group)

    def _hang_up(self, *_: object) -> None:
        if self.session is not None:
            self._world.disconnect(self.session)

    def end(self) -> None:
        """End without leaving the group."""
        self._world.note(self, "ends")
        self.ended = True
        self._ledger.interrupted(self)
        self._hang_up()

    # -- the thread of its replica

    def _wake(self, after: int) -> None:
        at = self._scheduler.now + after
        if self._wakes_at is None or at < self._wakes_at:
            self._wakes_at = at
            self._scheduler.at(at, self._run, at)

    def _run(self, at: int) -> None:
        if self._wakes_at != at or self.ended:
            return
        self._wakes_at, now = None, self._scheduler.now
        if now < self.stalled_until:
            self._wake(self.stalled_until - now)
            return
        try:
            self._work(now / SECOND)
        except Diverged as error:
            self._world.note(self, "diverges", error)
            self._ledger.diverged(self, error)
            self._leave()
        except OutdatedMember as error:
            self._world.note(self, "is refused", error)
            self._ledger.refused(self, error)
            self._leave()
        if self.closing and not self.ended:
            self._continue_close()
        if self.member.due is not None:
            self._wake(max(int(self.member.due * SECOND) - now, 0) + 1)

    def _work(self, now: float) -> None:
        while self.backlog:
            if (event := self.backlog.popleft()) is None:
                self.member.skip()
                continue
            self._world.show(self, event)
            if isinstance(event, View):
                self.view = event
                self._ledger.viewed(self, event)
            self.member.handle(event, now)
            self._act(now)
        if self._attached and self.group is None:
            if not self.habits.reconnects:
                self.end()
                return
            self._attached, self.view = False, None
            self.member.detach()
            self._scheduler.after(self.habits.retry, self.connect)
        self._act(now)

    def _act(self, now: float) -> None:
        with contextlib.suppress(NotConnected):  # the end of the connection follows behind the backlog
            self.member.act(now)
        while self.member.notices:
            self._world.note(self, "logs", self.member.notices.popleft()[1])
        self._ledger.look_at(self)
