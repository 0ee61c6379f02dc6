"""Programs start, call, stall and are killed at random times, whatever the simulator is doing to their nodes."""

from __future__ import annotations

from random import Random

from tests.lab.ring.groups.replicas.workload import ReplicaPlugin
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.plugin import Plugin

CHAINED_WRITES = 6  #: in a burst, each answer is followed by another write, up to this many


class Churn(Plugin):
    """Something happens every ``interval`` µs on average. The seed draws the number of programs and their fate."""

    def __init__(self, seed: int, world: ReplicaPlugin, interval: int) -> None:
        rng = self._rng = Random(f"replicas/churn/{world.name}/{seed}")
        self._world, self._interval = world, interval
        self._size = rng.choice((1, 1, 2, 2, 3, 4))
        self._mortal = rng.choice((0.0, 0.01, 0.05))  # this and the following are shares
        self._stalls = rng.choice((0.0, 0.03))

    def begin(self, cluster: SimCluster) -> None:
        self.cluster = cluster
        cluster.scheduler.sometime(self._rng, self._interval, self._act)

    def _act(self) -> None:
        rng, world = self._rng, self._world
        if not world.active:
            return
        self.cluster.scheduler.sometime(rng, self._interval, self._act)
        programs = world.living()
        if len(programs) < self._size and rng.random() < (0.5 if programs else 1):
            self._start()
        elif programs:
            program = rng.choice(programs)
            if rng.random() < self._mortal:
                program.end()
            elif rng.random() < self._stalls:
                program.stall(rng.randrange(2 * world.token))
            elif len(program.calls) < 3:
                world.call(program)
            elif rng.random() < 0.05:
                program.abandon(next(iter(program.calls)))

    def _start(self) -> None:
        if (node := self._world.any_node()).up and not node.leaving:
            self._world.start(node)

    def burst(self) -> None:
        """Let all programs write simultaneously. Later they read, and one may be killed and another one start."""
        world = self._world
        for program in world.living():
            world.chained_writes[program] = CHAINED_WRITES
            for _ in range(2 - len(program.calls)):
                world.call(program, writes=1)
        self.cluster.scheduler.after(int(world.token * self._rng.uniform(1.2, 1.7)), self._after_burst)

    def _after_burst(self) -> None:
        rng, world = self._rng, self._world
        if not world.active:
            return
        world.chained_writes.clear()
        if world.living() and self._mortal and rng.random() < 0.2:
            rng.choice(world.living()).end()
        if rng.random() < 0.2:
            self._start()
        for program in world.living():
            if not program.calls:
                world.call(program, writes=0)

    def patience(self, cluster: SimCluster) -> int:
        """A stall, and transfers in tiny pieces."""
        return 20 * cluster.options.timing.token

    def settled(self, cluster: SimCluster) -> str:
        for program in self._world.living():
            if not program.has_joined:
                return f"{program} has not joined"
            member, group = program.member, program.group
            if program.calls or group is None or group.has_events() or not (member.active or member.lost):
                return f"{program} waits: {member.waits_for()}"
        return ""
