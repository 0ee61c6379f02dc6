"""A program with one replica. It uses the library's ``Driver`` as ``Replica`` does, and tells the ledger."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

from tests.lab.ring.groups.replicas.connection import Connection, SimRedial
from tests.lab.ring.groups.replicas.runtime import SECOND, Cancelled, SimRuntime, Task
from tests.lab.ring.groups.replicas.state import Log, Write
from vsync.client.events import View
from vsync.client.inbox import Ended
from vsync.client.membership import Membership
from vsync.client.send_buffer import Way
from vsync.client.session_groups import FINISH_S
from vsync.errors import Diverged, NotConnected, OutdatedMember, StateLost, TransferFailed, VsyncError
from vsync.ipc.channel import Channel
from vsync.ipc.reply import Reply
from vsync.replication.copy import Machine
from vsync.replication.driver.backlog import GAP
from vsync.replication.driver.flows import Driver
from vsync.replication.driver.runtime import Event
from vsync.replication.driver.snapshot import Snapshot
from vsync.replication.member import Member
from vsync.testing.violation import Violation
from vsync.types import REPLICA_DATA

if TYPE_CHECKING:
    from tests.lab.ring.groups.replicas.workload import ReplicaPlugin
    from tests.lab.ring.simulator.host import SimNode


@dataclass(frozen=True)
class Habits:
    """How a program behaves. Times are µs."""

    reconnects: bool = True
    moves: bool = False  #: it reconnects to any node, as a remote client does
    retry: int = 100_000  #: between two attempts to connect
    latency: int = 0  #: until it reads a frame
    resumes: bool = False  #: it calls ``resume`` after ``StateLost``
    has_reader: bool = True  #: a thread reads its socket during a stall; an event loop has none


@dataclass(eq=False)
class Request:
    """A write, or without one a confirmed read."""

    write: Write | None
    confirmed: dict[str, int]  #: by generation: how many writes were confirmed when it began
    has_timed_out: bool = False


class _DictionaryMachine(Machine):
    """The library treats these functions as those of its own dictionary, whose writes need no verdict."""

    @property
    def is_dictionary(self) -> bool:
        return True


class _Group(Membership):
    """Shows its program what the member sends, and when it leaves."""

    def __init__(self, channel: Channel, name: str, left: Callable[[Membership], None]) -> None:
        super().__init__(channel, name, left)
        assert isinstance(channel, Connection)
        self.connection, self._program = channel, channel.program
        self.send_buffer.put = self._send  # type: ignore[method-assign]

    def _send(self, data: bytes, order: Way) -> None:
        self._program.sends(data)
        type(self.send_buffer).put(self.send_buffer, data, order)

    def start_leaving(self) -> Reply:
        self._program.leaves()
        return super().start_leaving()


class Program:
    """Lives from its first ``connect`` until its replica stops, or until ``end``."""

    driver: Driver[_Group]  #: exists when it ``has_joined``
    member: Member
    snapshot: Snapshot | None = None

    def __init__(self, world: ReplicaPlugin, number: int, node: SimNode, habits: Habits, log: Log) -> None:
        self.number, self.node, self.habits, self.log = number, node, habits, log
        self.session: Connection | None = None  #: while it is open at the node
        self.view: View | None = None  #: the last one that the member has handled through its connection
        self.calls: dict[Request, Task | None] = {}  #: without an answer
        self.most_calls = 0  #: the largest size of ``calls``
        self.has_joined = self.closing = self.ended = False
        self.is_cut_off = False  #: it cannot connect until the faults end
        self.stalled_until = 0  #: its replica handles no event before that
        self.deaf_until = 0  #: it reads no frame before that
        self.overflows_until = 0  #: before that, its backlog has no room
        self.stall_after: tuple[Write, int] | None = None  #: applying this write stalls it for so long
        self.answer_time = 0  #: how long each successful write stalls it
        self.answered_at = 0  #: when a write last succeeded
        self.close_timeout = FINISH_S
        self._world, self._ledger, self._scheduler = world, world.ledger, world.cluster.scheduler
        self.runtime = SimRuntime(self, self._scheduler)
        self._last_group: _Group | None = None

    def __str__(self) -> str:
        return f"program {self.number} of {self._world.name} at node {self.node.id}"

    @property
    def generation(self) -> str:
        """Of its copy; empty without one."""
        return self.member.generation if self.has_joined else ""

    @property
    def group(self) -> Membership | None:
        """Its membership, while it is a member through a working connection."""
        is_member = self.has_joined and not self.ended and self.driver.calls.group.connection.is_open
        return self.driver.calls.group if is_member else None

    def note(self, what: str, *details: object) -> None:
        """Count and trace what it does."""
        if not self.runtime.is_halted:
            self._world.note(self, what, *details)

    def stall(self, duration: int) -> None:
        """Block its replica for ``duration`` µs, as a slow callback does."""
        self.stalled_until = self._scheduler.now + duration
        if not self.habits.has_reader:
            self.deaf_until = self.stalled_until

    # -- its connection

    def connect(self) -> None:
        """Connect and open the replica, as soon as its node runs."""
        if self.ended:
            return
        if (session := self.dial()) is not None:
            group = session.groups.new_group(_Group, self._world.name)
            session.request("group", *session.groups.join(group, REPLICA_DATA, None), partial(self._joined, group))
        elif self._world.active:
            self._scheduler.after(self.habits.retry, self.connect)
        else:
            self.end()  # its node may have been removed

    def dial(self) -> Connection | None:
        """Open a session if a node runs."""
        if self.habits.moves and self.has_joined:
            self.node = self._world.any_node()
        is_reachable = self.node.up and not (self.is_cut_off and self._world.active)
        self.session = self._world.connect_program(self) if is_reachable else None
        return self.session

    def _joined(self, group: _Group, _: object, error: Exception | None) -> None:
        if error is not None:
            group.connection.close()
            self._scheduler.after(self.habits.retry, self.connect)
            return
        redial = SimRedial(self, group.connection)
        self.driver = Driver(
            self.runtime,
            group,
            self._machine(),
            redial,
            permissions=None,
            reconnect=self.habits.reconnects,
            version=self.log.version,
            snapshot=self.snapshot,
        )
        calls = self.driver.calls
        calls.begin_hand_over = partial(self._hand_over, calls.begin_hand_over)  # type: ignore[method-assign]
        self.member, self.has_joined = calls.member, True
        self._replica_task = self.runtime.start(self._run())

    def forget(self, session: Connection) -> None:
        """The program has closed a session itself."""
        self._world.sessions.pop(session.number)
        if self.session is session:
            self.session = None

    def disconnected(self, lost_frames: int) -> None:
        """The node's end of its session has closed."""
        self.session = None
        if not self.ended:
            self.note("loses events" if lost_frames else "loses its connection")
            self._ledger.interrupted(self)

    def receiving(self) -> AbstractContextManager[None]:
        """Return the context in which its frames are handled."""
        return self._world.receiving(self)

    # -- its replica's own task

    async def _run(self) -> None:
        try:
            await self.driver.run()
        finally:
            self._exit()
        cause = self.driver.calls.cause
        if cause is not None and not isinstance(cause, Ended | NotConnected | Diverged | OutdatedMember):
            raise cause

    def has_stepped(self) -> None:
        """The member is between two steps."""
        if (group := self.driver.calls.group) is not self._last_group:
            self.note("reconnects" if self._last_group else "joins", group.me.session, self.habits)
            self._last_group, self.view = group, None
        if not self.ended:
            self._judge(self._ledger.look_at, self)
            self._judge(self._ledger.look_at_queue, self)

    def reads(self, event: Event) -> None:
        """The member is about to handle an event."""
        if event is GAP:
            self.note("skips writes")
            return
        self._world.show(self, event)
        if isinstance(event, View):
            self.view = event
            self._ledger.viewed(self, event)

    def sends(self, message: bytes) -> None:
        """The member sends a message."""
        self._judge(self._ledger.sent, self, message)

    def _hand_over(self, begin: Callable[[], None]) -> None:
        """From now on the member sends no more writes."""
        if self.driver.calls.error is None and not self.ended and any(request.write for request in self.calls):
            self.note("gives up its writes")
            finished = self.driver._writes_done
            cannot_get_state = finished is not None and isinstance(finished.error, TransferFailed)
            if not cannot_get_state:  # then no answer can come, and ``close`` raises that error
                self._judge(self._ledger.gives_up_writes, self)
        begin()

    def leaves(self) -> None:
        """The driver begins to leave the group. From now on the copy no longer counts."""
        if self.ended:
            return
        cause = self.driver.calls.cause
        if isinstance(cause, Diverged):
            self.note("diverges", cause)
            self._judge(self._ledger.diverged, self, cause)
        elif isinstance(cause, OutdatedMember):
            self.note("is refused", cause)
            self._judge(self._ledger.refused, self, cause)
        elif self.closing and (cause is None or isinstance(cause, Cancelled)):
            outcomes = {True: "hands over", False: "closes as the last one", None: "closes after a timeout"}
            self.note(outcomes[self.member.handed_over])
            self._judge(self._ledger.closed, self, self.member.handed_over)
        else:
            self.note("ends")
            self._ledger.interrupted(self)
        self.ended = True

    def _judge(self, rule: Callable[..., None], *args: object) -> None:
        """The driver would take a ``Violation`` for an error of the program."""
        try:
            rule(*args)
        except Violation as violation:
            self.runtime.fail(violation)

    # -- its callbacks

    def _machine(self) -> Machine:
        kind = _DictionaryMachine if self._world.is_dictionary else Machine
        return kind(self._apply, self._save, self._load)

    def _apply(self, data: bytes) -> int:
        write = Write.decode(data)
        if self.stall_after is not None and self.stall_after[0] == write:
            self.stall(self.stall_after[1])
        try:
            return self.log.apply(write)
        finally:
            self._ledger.applied(write, self.log.entries[-1])

    def _save(self) -> bytes | Iterator[bytes]:
        if self.log.failing_saves:
            self.note("fails to save")
            self._ledger.save_failed(self)
        return self.log.save()

    def _load(self, state: bytes) -> None:
        self.note("loads the state")
        self.log.load(state)

    def use_disk(self, job: Callable[[], None]) -> None:
        """Run a job of the library that reads or writes files."""
        job()

    # -- its calls

    def call(self, write: Write | None, timeout: int | None = None) -> None:
        """Begin a write or a confirmed read, and give it up after ``timeout`` µs."""
        self.note("calls", write or "read")
        data, version = (write.encode(), write.version) if write else (None, 0)
        seconds = None if timeout is None else timeout / SECOND
        self._start_call(write, partial(self.driver.call, data, seconds, version))

    def resume(self) -> None:
        """Continue from the best copy if the state is lost."""
        if not self.ended:
            self.note("resumes")
            self._ledger.resumes()
            self._start_call(None, partial(self.driver.resume, None))

    def abandon(self, request: Request) -> None:
        """Cancel the task that waits for a call."""
        if (task := self.calls.pop(request)) is not None:
            self.note("cancels a call", request.write or "read")
            task.cancel()
            self._ledger.given_up(request)

    def _start_call(self, write: Write | None, flow: Callable[[], Any]) -> None:
        request = Request(write, self._ledger.confirmed_lengths())
        self.calls[request] = None
        self.most_calls = max(self.most_calls, len(self.calls))
        task = self.runtime.start(self._call(request, flow))
        if request in self.calls:
            self.calls[request] = task

    async def _call(self, request: Request, flow: Callable[[], Any]) -> None:
        try:
            reply = await flow()
            result, error = reply.result, reply.error
        except (TimeoutError, VsyncError) as timeout:
            result, error, request.has_timed_out = None, timeout, True
            self._ledger.given_up(request)
        if self.ended or self.driver.calls.error is not None:
            return  # ``leaves`` judges why the replica has stopped
        del self.calls[request]
        self.note(
            f"gets {type(error).__name__ if error else 'an answer'}", request.write or "read", error or result
        )
        self._ledger.answered(self, request, result, error)
        if error is None:
            if request.write is not None:
                self.answered_at = self._scheduler.now
                self.stalled_until = max(self.stalled_until, self.answered_at + self.answer_time)
            self._world.answered(self)
        elif isinstance(error, StateLost) and self.habits.resumes and self._world.active:
            self._scheduler.after(self._world.hop, self.resume)

    # -- its end

    def close(self) -> None:
        """Close the replica, and exit."""
        if self._begin_closing("closes"):
            self.runtime.spawn(self._close())

    def cancel_all_tasks(self, then_closes: bool) -> None:
        """Shut down as ``asyncio.run`` does. The program's own task may then leave its ``async with`` block."""
        if self._begin_closing("cancels its tasks"):
            for request in list(self.calls):
                self.abandon(request)
            if not then_closes:
                self.close_timeout = self._world.token / SECOND  # the library's default in ``thresholds``
            self._replica_task.cancel()
            if then_closes and not self.ended:
                self.runtime.spawn(self._close())

    def _begin_closing(self, how: str) -> bool:
        if self.closing or self.ended:
            return False
        self.note(how)
        if not self.has_joined:
            self.end()
            return False
        self.closing = True
        self._ledger.closing(self)
        return True

    async def _close(self) -> None:
        try:
            await self.driver.close(self.close_timeout)
        except (TimeoutError, VsyncError):
            pass  # each write has an answer of its own

    def end(self) -> None:
        """Exit without leaving the group."""
        self.note("ends")
        self.ended = True
        self._ledger.interrupted(self)
        self._exit()

    def _exit(self) -> None:
        self.ended = True
        if self.session is not None:
            self.session.close()
        self.runtime.halt()
