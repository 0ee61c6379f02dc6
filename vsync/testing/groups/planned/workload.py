"""The programs of one run and their calls. In the end all calls are answered and all copies equal (DICT-EQUAL)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack
from random import Random
from typing import Any
from unittest.mock import patch

import msgpack

from vsync.client.events import Claim, Message, Process, View
from vsync.replication import messages, outbox, transfer
from vsync.services.groups.epochs import Epochs
from vsync.testing.groups.planned.ledger import Ledger
from vsync.testing.groups.planned.program import GROUP, SECOND, Habits, Program
from vsync.testing.groups.planned.state import Log, Write
from vsync.testing.groups.sessions import SessionsPlugin, SimSession
from vsync.testing.simulator.cluster import SimCluster
from vsync.testing.simulator.host import SimNode
from vsync.testing.violation import Violation
from vsync.types import RingId

__all__ = ["PlannedPlugin"]

FIRST_SESSION = 100
CALM_S = 60  #: for stalls, closes, and transfers that are tried again


class PlannedPlugin(SessionsPlugin):
    """The seed draws the habits of the programs. ``planned``: there are no faults. ``trace`` gets each step."""

    falls_silent = False  # members that wait repeat their claims, and nodes give up the places that they hold

    def __init__(self, seed: int, planned: bool, trace: Callable[[str], None] | None = None) -> None:
        super().__init__(FIRST_SESSION)
        self.met = Counter[str]()  #: how often each situation has come
        self.planned = planned
        self.active = True
        self.version = 0  #: of the programs that start from now on
        self._programs: list[Program] = []
        self.ledger = Ledger(self._programs, planned)
        self._trace = trace
        rng = self._rng = Random(f"planned/workload/{seed}")
        self._is_busy = rng.random() < 0.6
        self._reconnecting = rng.choice((1, 1, 1, 0.6, 0))  # this and the following are shares
        self._moving = rng.choice((0, 0, 0.5, 1))
        self._failing_saves = rng.choice((0, 0, 0, 0.4))
        self._impatient = rng.choice((0, 0.3))
        self._kinds = ["plain"] * 8 + rng.choice(([], [], [], ["invalid"], ["invalid", "risky"]))
        self._writes = 0
        self._stopping: set[SimNode] = set()  # these have been asked to leave
        self._patches = ExitStack()

    def begin(self, cluster: SimCluster) -> None:
        self.cluster = cluster
        self.hop, self.token = cluster.options.links.delay_high, cluster.options.timing.token
        for module, name, values in (
            (transfer, "PIECE_BYTES", (100, 128_000)),
            (transfer, "UNDER_WAY", (1, 4)),
            (outbox, "BATCH_CALLS", (1, 1000)),
            (outbox, "UNDER_WAY", (1, 4)),
        ):
            self._patches.enter_context(patch.object(module, name, self._rng.choice(values)))
        self._watch_ordered_batches()
        self._keep_calling()

    def _watch_ordered_batches(self) -> None:
        """No program sees a batch that is ordered while all replicas are away, so watch what the nodes get."""
        record_batch = Epochs.sent

        def sent(epochs: Epochs, group: str, batch: bytes, ring: RingId, *more: Any) -> None:
            for message in msgpack.unpackb(batch) if group == GROUP else ():
                self.ledger.ordered(message, ring)
            record_batch(epochs, group, batch, ring, *more)

        self._patches.enter_context(patch.object(Epochs, "sent", sent))

    def close(self) -> None:
        self._patches.close()

    # -- programs and their connections

    def living(self) -> list[Program]:
        """Return the programs that have not begun to close."""
        return [program for program in self._programs if not program.ended and not program.closing]

    def any_node(self) -> SimNode:
        """Draw a node."""
        return self._rng.choice(list(self.cluster.nodes.values()))

    def start(self, node: SimNode | None = None) -> Program:
        """Start a program."""
        rng = self._rng
        habits = Habits(
            reconnects=rng.random() < self._reconnecting,
            moves=rng.random() < self._moving,
            retry=self.token // rng.choice((50, 10, 10, 1)),
            latency=self.hop * rng.choice((0, 0, 1, 5)),
            resumes=rng.random() < 0.4,
        )
        log = Log(self.version, fragile=rng.random() < 0.4)
        log.failing_saves = rng.randint(1, 2) if rng.random() < self._failing_saves else 0
        program = Program(self, len(self._programs) + 1, node or self.any_node(), habits, log)
        self._programs.append(program)
        program.connect()
        return program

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

    def disconnect(self, session: SimSession) -> None:
        program = next(program for program in self._programs if program.session is session)
        is_orderly = self.planned or session.node in self._stopping
        program.disconnected(0 if is_orderly else self._rng.randint(0, len(program.backlog)))
        super().disconnect(session)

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

    def call(self, program: Program) -> None:
        """Let a program write or read, if it can."""
        rng = self._rng
        can_call = program.has_joined and program in self.living() and len(program.calls) < 4
        if not self.active or not can_call:
            return
        timeout = rng.choice((4 * self.hop, self.token // 2)) if rng.random() < self._impatient else None
        version = rng.choice((0, 0, program.log.version))
        program.call(self._write(rng.choice(self._kinds), version) if rng.random() < 0.7 else None, timeout)

    def _write(self, kind: str, version: int) -> Write:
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
                self.ledger.check_loss(f"the state does not come back ({self._states()})")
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
        lowest = min((program.log.version for program in self.living()), default=0)
        for program in self.living():
            if (common := program.member.common_version) != lowest:
                raise Violation("DICT-EQUAL", f"{program} takes {common} for the common version, not {lowest}")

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
            raise Violation("DICT-EQUAL", f"no calm within {CALM_S} s: {self._states()}")

    def _states(self) -> str:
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
