"""The programs of one run and their calls. In the end all calls are answered and all copies equal (DICT-EQUAL)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from random import Random
from typing import Any
from unittest.mock import patch

import msgpack

from tests.lab.ring.groups.replicas.connection import Connection
from tests.lab.ring.groups.replicas.ledger import Ledger
from tests.lab.ring.groups.replicas.program import Habits, Program
from tests.lab.ring.groups.replicas.runtime import SECOND
from tests.lab.ring.groups.replicas.state import Log, Write
from tests.lab.ring.groups.sessions import SessionsPlugin, SimSession
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SimNode
from vsync.client.events import Claim, Message, Process, View
from vsync.replication import messages
from vsync.replication.driver import backlog
from vsync.services.groups.epochs import Epochs
from vsync.testing.violation import Violation
from vsync.types import RingId

FIRST_SESSIONS = {"north": 500_000, "south": 600_000}  #: by the name of the state
CALM_S = 60  #: for stalls, closes, and transfers that are tried again


class ReplicaPlugin(SessionsPlugin):
    """The programs of one replicated state. The seed draws their habits. ``trace`` gets each step.

    ``kind`` is that of the seed. With ``planned`` there are no faults. With ``faults`` no program reconnects,
    because nodes may be replaced or removed.
    """

    falls_silent = False  # members that wait repeat their claims, and nodes give up the places that they hold

    def __init__(
        self, seed: int, kind: str, trace: Callable[[str], None] | None = None, name: str = "north"
    ) -> None:
        super().__init__(FIRST_SESSIONS[name])
        self.name = name
        self.met = Counter[str]()  #: how often each situation has come
        self.planned = planned = kind == "planned"
        self.active = True
        self.is_idle = False  #: programs make only the calls that the operator asks for
        self.version = 0  #: of the programs that start from now on
        self._programs: list[Program] = []
        self.ledger = Ledger(self._programs, planned)
        self._trace = trace
        rng = self._rng = Random(f"replicas/workload/{name}/{seed}")
        self._is_busy = rng.random() < 0.6 or kind == "faults"
        self.reconnecting = rng.choice((1, 1, 1, 0.6, 0)) * (kind != "faults")  # this and the following are shares
        self._moving = rng.choice((0, 0, 0.5, 1))
        self._failing_saves = rng.choice((0, 0, 0, 0.4)) * (kind != "faults")
        self._impatient = rng.choice((0, 0.3))
        raising = rng.choice(([], [], [], ["invalid"], ["invalid", "risky"]))
        self._kinds = ["plain"] * 8 + raising
        self.has_risky_writes = "risky" in raising
        self.is_dictionary = not raising and rng.random() < (0.8 if kind == "faults" else 0.3)
        self.chained_writes = Counter[Program]()  #: how many of its next answers make a program write again
        self._writes = 0
        self._stopping: set[SimNode] = set()  # these have been asked to leave
        self._patches = ExitStack()

    def begin(self, cluster: SimCluster) -> None:
        self.cluster = cluster
        self.hop, self.token = cluster.options.links.delay_high, cluster.options.timing.token
        self.ledger.nodes_are_replaced = bool(cluster.options.nodes_interval)
        self._watch_ordered_batches()
        self._keep_calling()

    def _watch_ordered_batches(self) -> None:
        """No program sees a batch that is ordered while all replicas are away, so watch what the nodes get."""
        record_batch = Epochs.sent

        def sent(epochs: Epochs, group: str, batch: bytes, ring: RingId, *more: Any) -> None:
            for message in msgpack.unpackb(batch) if group == self.name else ():
                self.ledger.ordered(message, ring)
            record_batch(epochs, group, batch, ring, *more)

        self._patches.enter_context(patch.object(Epochs, "sent", sent))

    def close(self) -> None:
        self._patches.close()
        for program in self._programs:
            program.ended = True
            if program.session is not None:
                program.session.is_open = False  # the nodes take no more input
            program.runtime.halt()

    # -- programs and their connections

    def living(self) -> list[Program]:
        """Return the programs that have not begun to close."""
        return [program for program in self._programs if not program.ended and not program.closing]

    def any_node(self) -> SimNode:
        """Draw a node."""
        return self._rng.choice(list(self.cluster.nodes.values()))

    def start(self, node: SimNode | None = None, version: int | None = None) -> Program:
        """Start a program, by default of the version that is being deployed."""
        habits, log = self.draw_program(version)
        program = Program(self, len(self._programs) + 1, node or self.any_node(), habits, log)
        self._programs.append(program)
        program.connect()
        return program

    def draw_program(self, version: int | None = None) -> tuple[Habits, Log]:
        """Return the habits and the empty state of a new program."""
        rng = self._rng
        habits = Habits(
            reconnects=rng.random() < self.reconnecting,
            moves=rng.random() < self._moving,
            retry=self.token // rng.choice((50, 10, 10, 1)),
            latency=self.hop * rng.choice((0, 0, 1, 5)),
            resumes=rng.random() < 0.4,
            has_reader=rng.random() < 0.6,
        )
        log = Log(self.version if version is None else version, fragile=rng.random() < 0.4)
        log.failing_saves = rng.randint(1, 2) if rng.random() < self._failing_saves else 0
        return habits, log

    def started(self, node: SimNode) -> None:
        self.note(node, "starts")
        self.burst()  # these writes may end up behind a transitional view

    def lets_leave(self, node: SimNode) -> bool:
        self.note(node, "begins to stop")
        self._stopping.add(node)
        for program in self._programs:
            if program.habits.moves and program.node is node:  # a daemon ends its remote sessions first
                self.interrupt(program, "stopped")
        return True

    def stopped(self, node: SimNode) -> None:
        self.note(node, "stops" if node in self._stopping else "crashes")
        super().stopped(node)
        self._stopping.discard(node)

    def interrupt(self, program: Program, code: str) -> None:
        """End the connection of a program that has not asked for it."""
        if program.session is not None:
            program.node.interrupted(program.session.number, code)
        if program.session is not None:  # unless the node has crashed in that
            self.disconnect(program.session)

    def connect_program(self, program: Program) -> Connection:
        """Open a session with the program's node."""
        self._number += 1
        session = self.sessions[self._number] = Connection(program, self._number)
        return session

    def disconnect(self, session: SimSession) -> None:
        assert isinstance(session, Connection)
        is_orderly = self.planned or session.node in self._stopping
        lost_frames = 0 if is_orderly else self._rng.randint(0, len(session.unread))
        del self.sessions[session.number]
        session.program.disconnected(lost_frames)
        session.hang_up(lost_frames)

    @contextmanager
    def receiving(self, program: Program) -> Iterator[None]:
        """A program handles frames. Its backlog may have no room for them.

        The true bound is exceeded only if another member keeps applying writes, so the same holds here.
        """
        if program.overflows_until <= self.cluster.scheduler.now or not self.ledger.lag(program):
            yield
            return
        with patch.object(backlog, "backlog_limit", lambda members: 0):
            yield
        if program.driver.calls.backlog.overflowed:
            self.ledger.interrupted(program)

    # -- calls

    def _keep_calling(self) -> None:
        if self.active:
            self.cluster.scheduler.sometime(self._rng, self.token // 2, self._keep_calling)
            if (self._is_busy or self._writes < 2) and (programs := self.living()):
                self.call(self._rng.choice(programs))

    def burst(self) -> None:
        """Let busy programs call during the next few rotations of the token."""
        for program in self.living() * 2 if self._is_busy else ():
            self.cluster.scheduler.after(self._rng.randrange(12 * self.hop), self.call, program)

    def call(self, program: Program, writes: float = 0.7) -> None:
        """Let a program write or read, if it can. ``writes`` is the probability of a write."""
        rng = self._rng
        can_call = program.has_joined and program in self.living() and len(program.calls) < 4
        if not self.active or self.is_idle or not can_call:
            return
        timeout = rng.choice((4 * self.hop, self.token // 2)) if rng.random() < self._impatient else None
        version = 0 if self.is_dictionary else rng.choice((0, 0, program.log.version))
        program.call(self.new_write(rng.choice(self._kinds), version) if rng.random() < writes else None, timeout)

    def answered(self, program: Program) -> None:
        """A call has succeeded."""
        if self.chained_writes[program] and program.view and not program.view.transitional:
            self.chained_writes[program] -= 1
            self.call(program, writes=1)

    def new_write(self, kind: str = "plain", version: int = 0) -> Write:
        """Return a write that no program has made yet."""
        self._writes += 1
        return Write(self._writes, kind, version)

    # -- the trace

    def note(self, who: Program | SimNode | None, what: str, *details: object) -> None:
        """Count and trace what a program, a node, or else the operator does."""
        role = "program" if isinstance(who, Program) else "node" if who else "operator"
        self.met[f"{role} {what}"] += 1
        if self._trace is not None:
            name = f"node {who.id}" if isinstance(who, SimNode) else who or role
            self._trace(" ".join(map(str, (f"{self.cluster.now:9.4f}", name, what, *details))))

    def show(self, program: Program, event: View | Message | Claim) -> None:
        """Trace an event that a member is about to handle."""
        if self._trace is not None:
            self._trace(f"{self.cluster.now:9.4f}     {program} ({program.member.state}) reads {_text(event)}")

    # -- the end

    def settle(self, cluster: SimCluster) -> None:
        self.active = False
        for program in self._programs:
            program.log.failing_saves = 0

    def finish(self, cluster: SimCluster) -> None:
        self._wait(self._is_at_rest)
        if not self._passes(lambda program: program.member.current, 5):
            if not any(program.member.current for program in self.living()):  # otherwise it is being transferred
                self.ledger.check_loss(f"the state does not come back ({self.states()})")
                self._check_cause_of_loss()
            for program in self.living():
                program.resume()
        self._wait(lambda program: program.member.current and not program.calls)
        for _ in range(2):  # the first call may report a loss
            for program in self.living():
                program.call(None)
            self._wait(lambda program: not program.calls)
        copies = {(program.generation, *program.log.entries) for program in self.living()}
        if len(copies) > 1:
            raise Violation("DICT-EQUAL", f"the copies are {sorted(copies)}")
        for program in self._programs:
            if not program.log.is_intact():
                raise Violation("DICT-EQUAL", f"the dictionary of {program} does not match {program.log.entries}")
        lowest = min((program.log.version for program in self.living()), default=0)
        for program in self.living():
            if (common := program.member.common_version) != lowest:
                raise Violation("DICT-EQUAL", f"{program} takes {common} for the common version, not {lowest}")

    def _check_cause_of_loss(self) -> None:
        has_lost_a_program = any(each.ended or self.ledger.was_interrupted(each) for each in self._programs)
        if not has_lost_a_program and not any(node.stops for node in self.cluster.nodes.values()):
            raise Violation("DICT-KEPT", f"{self.name} is lost, although no program and no node has stopped")

    def _is_at_rest(self, program: Program) -> bool:
        if program.group is None or program.closing or program.stalled_until > self.cluster.scheduler.now:
            return False
        return program.member.state in ("current", "waiting", "lost")

    def _passes(self, condition: Callable[[Program], bool], seconds: int) -> bool:
        """Run until the condition holds for all programs. Return False if the time is over first."""
        scheduler = self.cluster.scheduler
        until = scheduler.now + seconds * SECOND
        while not all(program.ended or condition(program) for program in self._programs):
            if not scheduler.step(until):
                return False
        return True

    def _wait(self, condition: Callable[[Program], bool]) -> None:
        if not self._passes(condition, CALM_S):
            raise Violation("DICT-EQUAL", f"no calm within {CALM_S} s: {self.states()}")

    def states(self) -> str:
        """Describe the replicas, for a violation."""
        return "; ".join(
            f"{each} is {each.member.state} with {len(each.calls)} calls" if each.has_joined else f"{each} joins"
            for each in self._programs
            if not each.ended
        )


def _text(event: View | Message | Claim) -> str:
    if isinstance(event, View):
        kind = ("transitional" if event.transitional else "regular") + ("" if event.primary else " minority")
        return f"the {kind} view {event.id} of {' '.join(map(_name, event.members))}"
    if isinstance(event, Message):
        return f"{event.seq} from {_name(event.sender)}: {str(messages.decode(event.data))[:200]}"
    return repr(event).replace(repr(event.sender), _name(event.sender))


def _name(process: Process) -> str:
    return f"{process.node}/{process.session}"
