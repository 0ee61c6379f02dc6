"""Programs with a replicated dictionary come and go, stall, and call it, with the library's own protocol.

DICT-ORDER  See ``histories``.
DICT-KEPT   A generation begins only by ``resume``, or when all programs with a copy since the last one have ended.
``StateLost`` does not last while all programs and nodes that there ever were are present.
DICT-EQUAL  When all is calm, all calls are answered, and all copies are equal.
"""

from __future__ import annotations

from collections import Counter
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from vsync.client.membership import Membership
from vsync.errors import NotConnected, ResultLost, StateLost
from vsync.replication import outbox, recovery, transfer
from vsync.replication.copy import Machine
from vsync.replication.driver.report import answer_surveys
from vsync.replication.entries import MISSING, Entries, change, change_if
from vsync.replication.member import Member
from vsync.replication.outbox import Call
from vsync.services.groups import clients
from vsync.testing.groups.histories import ABSENT, Operation, check_history, generation_order
from vsync.testing.groups.sessions import SessionsPlugin, SimSession
from vsync.testing.violation import Violation
from vsync.types import REPLICA_DATA

if TYPE_CHECKING:
    from vsync.testing.simulator.cluster import SimCluster
    from vsync.testing.simulator.host import SimNode

__all__ = ["ReplicaPlugin"]

FIRST_SESSION = 500_000
NAMES = ("north", "south")
KEYS = "abcdef"
SECOND = 1_000_000


@dataclass(eq=False)
class _Program:
    session: SimSession
    group: Membership
    entries: Entries = field(default_factory=Entries)
    member: Member | None = None  #: when it has joined
    had_state: bool = False
    stalled_until: int = 0
    wakes_at: int | None = None
    again: int = 0  #: how many of its next answers make it write again
    calls: dict[int, Call] = field(default_factory=dict)  #: without an answer, by their place in the history


class ReplicaPlugin(SessionsPlugin):
    """A program acts every ``interval`` µs on average. The seed draws their number and their habits."""

    def __init__(self, seed: int, interval: int) -> None:
        super().__init__(FIRST_SESSION)
        self.met = Counter[str]()  #: how often each situation has come
        rng = self._rng = Random(f"replicas/{seed}")
        self._interval = interval
        self._most = rng.choice((1, 1, 2, 2, 3, 4))  # programs of one dictionary
        self._mortal = rng.choice((0.0, 0.01, 0.05))
        self._stalls = rng.choice((0.0, 0.03))
        self._resumes = rng.random() < 0.3
        self._active = True
        self._programs: dict[int, _Program] = {}
        self._history: dict[str, list[Operation]] = {name: [] for name in NAMES}
        self._resumed_at: dict[str, int] = {}
        self._generations: set[str] = set()
        self._resuming: set[str] = set()  # names for which ``resume`` may still begin a generation
        self._resumed_in: dict[str, str] = {}  # the last generation that it may have begun
        self._ended = False  # a program has
        self._patches = ExitStack()

    def begin(self, cluster: SimCluster) -> None:
        self.cluster, rng, token = cluster, self._rng, cluster.options.timing.token / SECOND
        for module, name, values in (
            (transfer, "PIECE_BYTES", (30, 128_000)), (transfer, "UNDER_WAY", (1, 4)),
            (outbox, "BATCH_CALLS", (1, 1000)), (outbox, "UNDER_WAY", (1, 4)),
            (recovery, "YIELD_S", (0, token / 2)), (recovery, "CLAIM_AGAIN_S", (token / 10, token)),
            (transfer, "STALLED_S", (token / 10, token)), (clients, "RECORDS_AT_ONCE", (1, 100)),
            (recovery, "ABSENT_S", (0, token)), (recovery, "RETURNING_S", (0, token)),
        ):  # fmt: skip
            self._patches.enter_context(patch.object(module, name, rng.choice(values)))
        cluster.scheduler.sometime(rng, self._interval, self._act)

    def close(self) -> None:
        self._patches.close()

    def disconnect(self, session: SimSession) -> None:
        self._programs.pop(session.number).group.arrived.listeners.clear()
        self._ended = True
        super().disconnect(session)

    # -- what the programs do

    def burst(self) -> None:
        """Let all programs call at once. Later one of them reads all keys, and another may come and go."""
        rng, token = self._rng, self.cluster.options.timing.token
        for program in list(self._programs.values()):
            program.again = 6
            for _ in range(2 - len(program.calls)):
                self._write(program)
        self.cluster.scheduler.after(int(token * rng.uniform(1.2, 1.7)), self._after_burst)

    def _write(self, program: _Program) -> None:
        self._call(program, self._rng.choice(("set", "cas", "cas", "delete")), self._rng.choice(KEYS))

    def _after_burst(self) -> None:
        rng, name = self._rng, self._rng.choice(NAMES)
        if not self._active:
            return
        for program in self._programs.values():
            program.again = 0
        programs = [program for program in self._programs.values() if program.group.name == name]
        if programs and self._mortal and rng.random() < 0.4:
            self.disconnect(rng.choice(programs).session)
        if (node := self.cluster.nodes[rng.choice(sorted(self.cluster.nodes))]).up and rng.random() < 0.4:
            self._start(node, name)
        for program in [each for each in self._programs.values() if not each.calls]:
            for key in KEYS:
                self._call(program, "get", key)

    def _act(self) -> None:
        if not self._active:
            return
        rng, scheduler = self._rng, self.cluster.scheduler
        scheduler.sometime(rng, self._interval, self._act)
        name = rng.choice(NAMES)
        programs = [program for program in self._programs.values() if program.group.name == name]
        if len(programs) < self._most and rng.random() < (0.5 if programs else 1):
            node = self.cluster.nodes[rng.choice(sorted(self.cluster.nodes))]
            if node.up and not node.leaving:
                self._start(node, name)
        elif programs:
            program = rng.choice(programs)
            if rng.random() < self._mortal:
                self.disconnect(program.session)
            elif rng.random() < self._stalls:
                program.stalled_until = scheduler.now + rng.randrange(2 * self.cluster.options.timing.token)
            elif len(program.calls) < 3:
                self._call(program, rng.choice(("get", "get", "set", "set", "cas", "delete")), rng.choice(KEYS))
            elif rng.random() < 0.05:
                program.calls.pop(next(iter(program.calls))).given_up = True

    def _start(self, node: SimNode, name: str) -> _Program:
        session = self.connect(node)
        group = session.groups.new_group(Membership, name)
        program = self._programs[session.number] = _Program(session, group)
        session.request("group", *session.groups.join(group, REPLICA_DATA, None), partial(self._joined, program))
        return program

    def _joined(self, program: _Program, _: object, error: Exception | None) -> None:
        if error is None:
            machine = Machine(program.entries.apply, program.entries.save, partial(self._load, program))
            program.member = Member(program.group, machine, b"%d" % program.session.number)
            answer_surveys(program.group, program.member)
            program.group.arrived.listeners.add(partial(self._wake, program, 0))
            self._wake(program, 0)
        elif not isinstance(error, NotConnected):
            self.disconnect(program.session)

    def _load(self, program: _Program, state: bytes) -> None:
        self.met["transfers"] += 1
        program.entries.load(state)

    def _call(self, program: _Program, verb: str, key: str) -> None:
        if (member := program.member) is None:
            return
        history = self._history[program.group.name]
        value, expected = len(history) + 1, program.entries.get(key, ABSENT)
        writes = {
            "get": None, "set": change(key, value), "delete": change(key, MISSING),
            "cas": change_if(key, expected or MISSING, value),
        }  # fmt: skip
        call = program.calls[len(history)] = Call(writes[verb], partial(self._answered, program, len(history)))
        now, generation = self.cluster.scheduler.now, member.copy.generation
        history.append(Operation(key, verb, value, expected, now, generation_before=generation))
        member.outbox.waiting.append(call)
        self._wake(program, 0)

    def _answered(self, program: _Program, index: int, result: Any, error: Exception | None) -> None:
        assert program.member is not None
        history, call = self._history[program.group.name], program.calls.pop(index, None)
        self.met[type(error).__name__ if error else "answers"] += 1
        if isinstance(error, StateLost):
            if self._resumes and self._rng.random() < 0.3:
                self._resume(program)
        elif error is not None and not isinstance(error, ResultLost):
            raise Violation("DICT-ORDER", f"{history[index]} has raised {error!r}")
        elif call is not None:
            was, now, generation = history[index], self.cluster.scheduler.now, program.member.copy.generation
            result = program.entries.get(was.key, ABSENT) if was.verb == "get" else result
            history[index] = was._replace(returned=now, result=result, generation=generation)
            if program.again and self._active and program.group.view and not program.group.view.transitional:
                program.again -= 1
                self._write(program)

    def _resume(self, program: _Program) -> None:
        assert program.member is not None
        self.met["resumes"] += 1
        self._resuming.add(program.group.name)
        self._resumed_at.setdefault(program.group.name, self.cluster.scheduler.now)
        program.member.resuming = not program.member.active
        self._wake(program, 0)

    # -- the thread of a replica

    def _wake(self, program: _Program, after: int) -> None:
        at = max(self.cluster.scheduler.now + after, program.stalled_until)
        if program.wakes_at is None or at < program.wakes_at:
            program.wakes_at = at
            self.cluster.scheduler.at(at, self._run, program, at)

    def _run(self, program: _Program, at: int) -> None:
        if program.wakes_at != at or program.session.number not in self._programs:
            return
        member, program.wakes_at, now = program.member, None, self.cluster.scheduler.now / SECOND
        assert member is not None
        while program.session.number in self._programs and (event := program.group.take(0)) is not None:
            member.handle(event, now)
            self._look(program, member)
            member.act(now)
        member.act(now)
        if member.due is not None:
            self._wake(program, int((member.due - now) * SECOND) + 1)

    def _look(self, program: _Program, member: Member) -> None:
        generation, name = member.copy.generation, program.group.name
        program.had_state = program.had_state or member.active
        if not member.active or generation in self._generations:
            return
        self._generations.add(generation)
        self.met["generations"] += 1
        others = [
            (each, each.member) for each in self._programs.values() if each.group.name == name and each.member
        ]
        if name in self._resuming:
            self._resumed_in[name] = max(generation, self._resumed_in.get(name, ""), key=generation_order)
            self._resuming -= set() if any(its.resuming for _, its in others) else {name}
        for other, its in others if not self.cluster.options.nodes_interval else ():  # a removed node may run on
            resumed = generation_order(self._resumed_in.get(name, ""))
            counts = resumed <= generation_order(its.copy.generation) < generation_order(generation)
            if counts and other.had_state and not other.session.node.leaving:
                text = f"{name} begins empty in {generation}, while session {other.session.number} has a copy"
                raise Violation("DICT-KEPT", text)

    # -- the end

    def settle(self, cluster: SimCluster) -> None:
        self._active = self._resumes = False

    def patience(self, cluster: SimCluster) -> int:
        """A stall, and transfers in tiny pieces."""
        return 20 * cluster.options.timing.token

    def settled(self, cluster: SimCluster) -> str:
        for program in self._programs.values():
            member, who = program.member, f"session {program.session.number} of {program.group.name}"
            if member is None or program.calls or program.group.has_events() or not (member.active or member.lost):
                return f"{who} waits: {member.waits_for() if member else 'it has not joined'}"
        return ""

    def finish(self, cluster: SimCluster) -> None:
        cluster.settle()
        for program in [each for each in self._programs.values() if each.member and each.member.lost]:
            if not self._ended and not any(node.stops for node in cluster.nodes.values()):
                raise Violation(
                    "DICT-KEPT", f"{program.group.name} is lost, though no program and no node has ended"
                )
            self._resume(program)
        members = [program.member for program in self._programs.values() if program.member]
        within = cluster.patience / SECOND
        cluster.run_until(lambda: all(member.active for member in members), within, "a resumed state", "DICT-EQUAL")
        for program in self._programs.values():
            for key in KEYS:
                self._call(program, "get", key)
        cluster.settle()
        for name, history in self._history.items():
            copies = [each.entries.copy() for each in self._programs.values() if each.group.name == name]
            if any(copy != copies[0] for copy in copies):
                raise Violation("DICT-EQUAL", f"the copies of {name} are {copies}")
            self.met["linearized"] += check_history(history, self._resumed_at.get(name))
