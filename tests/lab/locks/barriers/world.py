"""The cluster of a seed, whose programs meet at barriers.

BARRIER-SAVED  A saved table has no waiting party, because the last release expects none.
BARRIER-HANG   In a calm cluster, a barrier opens when its last party arrives.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress

from dlm.errors import DLMError
from dlm.protocol.modes import PARTY
from dlm.table.messages import LOCK
from dlm.table.table import Table
from dlm.types.locks import Mode
from tests.lab.locks.barriers.parties import Meeting
from tests.lab.locks.facts import world as facts
from tests.lab.locks.facts.plan import Plan
from tests.lab.locks.programs.plugin import USERS
from tests.lab.locks.programs.process import SECOND, Interrupted
from tests.lab.locks.programs.program import Program
from tests.lab.ring.simulator.host import SimNode
from vsync.testing.evs_views import Violation
from vsync.testing.observations import Noted


class World(facts.World):
    """Its random calls are parties. They are not among ``calls``, because they may wait for a long time."""

    prefix = "BARRIER"

    def __init__(self, plan: Plan, trace: Callable[[str], None] | None = None) -> None:
        self.meetings: list[Meeting] = []
        self.guests: list[Program] = []
        self._views = 0
        super().__init__(plan, trace)

    # -- hooks of the simulator

    def started(self, node: SimNode) -> None:
        """Look into the table that it has saved."""
        super().started(node)
        if (saved := self.lockers[node.id].saving.table) is not None:
            sum(saved.load(table := Table(node.id)))
            self.met["saved table read"] += 1
            _require_no_party(table, f"the saved table of node {node.id}")

    def close(self) -> None:
        """End the parties too."""
        super().close()
        for program in self.guests:
            program.kill()

    def _noted(self, event: Noted) -> None:
        super()._noted(event)
        self._views += event.name.startswith("view_installed")

    def _upheavals(self) -> int:
        """Return the number of views so far, or -1 if a reply may be late now."""
        replicas = [self.lockers[node.id].replica for node in self.running()]
        is_calm = len(replicas) == len(self.cluster.nodes) and not any(each.process.stopped for each in self.guests)
        is_calm &= all(each.open and each.lease.grace_until <= each.now < each.lease.deadline for each in replicas)
        return self._views if is_calm else -1

    # -- parties

    def new_meeting(self, parties: int) -> Meeting:
        """Return a barrier that nobody has used yet."""
        self.meetings.append(Meeting(f"b{len(self.meetings)}", parties, self.met, self._upheavals))
        return self.meetings[-1]

    def burst(self, hosts: Sequence[SimNode] = ()) -> None:
        """Start a few parties within some milliseconds. They often meet parties that have waited for long."""
        if not self.meetings or self.rng.random() < 0.4:
            self.new_meeting(self.rng.choice([1, 2, 2, 3, 3, 4]))
        if self.rng.random() < 0.2:
            self._misuse(self.meetings[-1])
        for _ in range(self.rng.randint(2, 6)):
            self.cluster.scheduler.after(self.rng.randint(0, 8_000), self._random_call, hosts)

    def _random_call(self, hosts: Sequence[SimNode]) -> None:
        rng, lease = self.rng, self.timing.lease
        timeout = rng.choice([None, None, None, 0, rng.randint(1, 8_000) / SECOND, lease / SECOND])
        stay_us = rng.choice([None, None, rng.randint(1, 20_000)])
        limit = rng.randint(1, 10_000) if rng.random() < 0.05 else None
        self.arrive(rng.choice(self.meetings[-2:]), hosts, timeout, stay_us, limit)

    def arrive(
        self, meeting: Meeting, hosts: Sequence[SimNode] = (), timeout: float | None = None,
        stay_us: int | None = None, limit: int | None = None,
    ) -> None:  # fmt: skip
        """Start a party, which is cancelled after ``limit`` µs."""
        program = self._guest(hosts)

        async def attend() -> None:
            call = meeting.attend(program, timeout, stay_us)
            await (call if limit is None else program.process.interrupted_after(limit, call))
            self.say(f"{program}: {meeting} has {dict(meeting.numbers)}, and {len(meeting.waiting)} wait")
            self._step("told")

        self.say(f"{program} arrives at {meeting}: timeout {timeout}, stay {stay_us}")
        program.process.spawn(attend)

    def _misuse(self, meeting: Meeting) -> None:
        """Lock the barrier's name for a moment. If it is new, that makes it private."""
        program = self._guest(())

        async def lock() -> None:
            with suppress(Interrupted, DLMError):
                call = program.client.acquire(f"{meeting.name}/barrier", Mode.NL, cache=False)
                (await program.process.interrupted_after(self.timing.lease, call))._abandon()

        program.process.spawn(lock)

    def _guest(self, hosts: Sequence[SimNode]) -> Program:
        home = self.rng.choice(hosts or self.running() or list(self.cluster.nodes.values()))
        known = [each for each in self.guests if each.node is home and each.process.alive]
        if known and self.rng.random() < 0.7:
            return self.rng.choice(known)
        is_remote = self.plan.remote and self.rng.random() < 0.3
        self.guests.append(self.programs.start(home, remote=is_remote, uid=USERS[0]))
        return self.guests[-1]

    def complete(self, help_out: Callable[[], None]) -> None:
        """In a calm cluster, send the missing parties to each barrier. Raises ``Violation``."""
        self.wait(10)  # the timeouts of the library itself are not scaled
        self.insist(
            "each opening", lambda: all(len(each.waiting) < each.parties for each in self.meetings), help_out
        )
        self.wait(1)
        for meeting in self.meetings:
            meeting.check_together()
            self._fill(meeting)
        self.check()

    def _fill(self, meeting: Meeting) -> None:
        missing, passed = meeting.parties - len(meeting.waiting), meeting.numbers.total()
        for _ in range(missing - 1):
            self.arrive(meeting)
        self.wait(0.3)
        if meeting.numbers.total() != passed:
            raise Violation("BARRIER-EARLY", f"{meeting} has opened without its last party")
        self.arrive(meeting)
        self.insist(f"the last opening of {meeting}", lambda: meeting.numbers.total() == passed + meeting.parties)


def _require_no_party(table: Table, where: str) -> None:
    queued = [lock.flags for locks in table.waits.queued.values() for lock in locks]
    postponed = [op.flags for key in table.handovers for op in table.names[key].postponed if op.kind == LOCK]
    if any(flags & PARTY for flags in queued + postponed):
        raise Violation("BARRIER-SAVED", f"{where} has a waiting party")
