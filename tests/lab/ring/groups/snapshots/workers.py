"""An operator of workers that share a directory of snapshots: reloads, changing numbers, and hung workers."""

from __future__ import annotations

from tests.lab.ring.groups.replicas.operations import Steps
from tests.lab.ring.groups.snapshots.stops import KILL_AFTER, Stops
from tests.lab.ring.groups.snapshots.volume import Directory
from tests.lab.ring.groups.snapshots.world import Instance, SnapshotWorld


class WorkerStops(Stops):
    """Only for planned seeds, so the state must continue after every operation."""

    def __init__(self, seed: int, world: SnapshotWorld, is_quiet: bool) -> None:
        super().__init__(seed, world, is_quiet)
        world.directory, world.is_embedded = Directory(), False
        self._kinds = [self._reload, self._reload, self._resize, self._stop_beside_a_hung_worker]
        self._kinds.append(self._stop_everything)

    def _add_workers(self) -> list[Instance]:
        """Replace the instances by any number of new ones, which do not run yet."""
        self._saving.instances.clear()
        return [
            self._saving.add(node) for node in self._rng.choices(self._shuffled_nodes(), k=self._rng.randint(1, 3))
        ]

    def _reload(self) -> Steps:
        """The new workers start before the old ones have closed, or while they save."""
        old = self._shuffled()
        for instance in old:
            self._step(self._terminate(instance, stops_node=False))
        programs = [each.program for each in old if each.program is not None]
        if self._rng.random() < 0.7:
            yield from self._within(KILL_AFTER, lambda: all(program.ended for program in programs))
        for instance in self._add_workers():
            self._saving.run(instance)
            yield self._rng.choice((int, self._moment))()
        yield from self._within(2 * KILL_AFTER, lambda: not any(each.is_running for each in old))
        yield from self._await_state()

    def _resize(self) -> Steps:
        yield from self._signal(self._shuffled(), stops_nodes=False)
        yield from self._bring_back(self._add_workers(), [])
        yield from self._await_state()

    def _stop_beside_a_hung_worker(self) -> Steps:
        """Nobody confirms the handover, and the supervisor does not wait for that."""
        hung, *others = self._shuffled()
        if others and hung.program is not None:
            hung.program.stall(2 * KILL_AFTER)
            yield from self._signal(others, stops_nodes=False)
            hung.program.stall(0)
            yield 2 * KILL_AFTER
            yield from self._restart()
