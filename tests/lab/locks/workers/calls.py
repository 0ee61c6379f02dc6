"""Single calls of the programs. Each read must include what was confirmed to any program before it began."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from tests.lab.locks.programs.beliefs import would_be_valid
from tests.lab.locks.programs.program import Program
from tests.lab.locks.workers.registrations import Knowledge
from tests.lab.locks.workers.roles import ELECTION, SHARDS
from vsync.testing.evs_views import Violation

if TYPE_CHECKING:
    from tests.lab.locks.workers.world import World

READS = ("members", "owners", "leader", "value", "offer")
COUNTER, JOB, DAY = "visits", "report", 86_400


@dataclass
class Facts:
    """What the programs know of the counter and of the job. The job runs once, unless it is reset."""

    total: int = 0  #: the highest that a program has been told
    additions: int = 0  #: that have begun
    run_ends: list[float] = field(default_factory=list)  #: when each was confirmed
    reset_at: int = -1  #: when the latest confirmed reset began


class Call:
    """Each public method is a kind of call."""

    def __init__(self, world: World, program: Program, name: str) -> None:
        self._world, self._program, self._client, self._facts = world, program, program.client, world.facts
        self.name, self.outcome = name, ""
        self.result: object = None

    def __str__(self) -> str:
        return f"{self.name} in {self._program}"

    @property
    def _now(self) -> int:
        return self._world.cluster.scheduler.now

    async def members(self) -> None:
        """Read the registry."""
        knowledge = Knowledge(self._world.registrations)
        self.result = members = await self._world.registry(self._program).members()
        knowledge.judge(str(self), members)

    async def owners(self) -> None:
        """A shard has the owner that has been serving it, and has been registered, since before the call."""
        world = self._world
        knowledge, serves = Knowledge(world.workers), list(world.ownership.serves)
        self.result = owners = await self._client.shards(SHARDS, world.plan.shards).owners()
        for each in serves:
            has_lasted = knowledge.has_lasted(each.id) and would_be_valid(each.shard.held)
            is_usual = not world.has_strangers
            if has_lasted and is_usual and owners.get(each.shard.number) != each.worker:
                raise Violation("WORK-MISSING", f"{self} gets {owners}, but {each.worker} has {each.shard.number}")

    async def leader(self) -> None:
        """The last release reads the value block, which a failure invalidates even if the term goes on."""
        world, known = self._world, self._world.terms.known()
        leader = await self._client.election(ELECTION, "reader").leader()
        self.result = leader and leader.term
        world.terms.judge(str(self), known, leader, not world.has_former_release)

    async def value(self) -> None:
        """Read the counter."""
        least = self._facts.total
        self._judge_total(await self._client.counter(COUNTER).value, least)

    async def add(self) -> None:
        """Add one."""
        least, self._facts.additions = self._facts.total + 1, self._facts.additions + 1
        self._judge_total(await self._client.counter(COUNTER).add(1), least)
        self._world.told("value")

    def _judge_total(self, total: int, least: int) -> None:
        if not least <= total <= self._facts.additions:
            raise Violation("WORK-STALE", f"{self} gets {total}, and not {least}..{self._facts.additions}")
        self.result, self._facts.total = total, max(self._facts.total, total)

    async def offer(self) -> None:
        """The job is skipped only after a run that no confirmed reset has followed."""
        ends, reset_at, own = self._facts.run_ends, self._facts.reset_at, []

        async def job(_: object) -> None:
            own.append(len(ends))
            ends.append(math.inf)

        self.result = await self._client.once_per(JOB, DAY, job, tz="UTC", clock=lambda: DAY)
        if self.result:
            ends[own[0]] = self._now
        elif not any(end >= reset_at for end in ends):
            raise Violation("WORK-STALE", f"{self} skips the job, which has not run since its reset")
        self._world.met["job ran" if self.result else "job skipped"] += 1

    async def reset(self) -> None:
        """Let the job run again."""
        began = self._now
        await self._client.reset_once(JOB)
        self._facts.reset_at = max(self._facts.reset_at, began)
        self._world.told("offer")

    async def break_lock(self) -> None:
        """Take a shard, the leadership, or a registration from its holder."""
        world, rng = self._world, self._program.rng
        shard = f"{SHARDS}/shards/permits/{rng.randrange(world.plan.shards)}"
        everyone = [each for each in (*world.registrations.values(), *world.workers.values()) if each.is_valid]
        targets = [(each.held.name, each.held.fence) for each in everyone if each.held]
        whole: list[tuple[str | bytes, int | None]] = [(shard, None), (shard, None), (f"{ELECTION}/leader", None)]
        name, fence = rng.choice([*whole, *targets])
        world.say(f"{self}: {name!r}")
        world.met["lock broken"] += len(await self._client.break_lock(name, fence=fence))
