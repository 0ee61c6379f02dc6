"""The operator: stops all programs, with or without their nodes, and starts them again."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from random import Random

from tests.lab.ring.groups.replicas.operations import Operations, Steps
from tests.lab.ring.groups.replicas.runtime import SECOND
from tests.lab.ring.groups.snapshots.volume import PATH, Volume
from tests.lab.ring.groups.snapshots.world import Instance, SnapshotWorld
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SimNode
from vsync.replication.snapshot.file import SnapshotFile
from vsync.testing.violation import Violation

KILL_AFTER = 8 * SECOND  #: a supervisor's patience, with a margin
RETURN_WITHIN = 8 * SECOND  #: for the state, once its nodes and programs run


class Stops(Operations):
    """``is_quiet``: nothing but this operator disturbs the nodes."""

    def __init__(self, seed: int, world: SnapshotWorld, is_quiet: bool) -> None:
        super().__init__(seed, world)
        rng = self._rng = Random(f"snapshots/stops/{seed}")
        self._saving, self._is_quiet = world, is_quiet
        self._kinds = [self._stop_everything, self._stop_everything, self._restart_programs]
        self._kinds += rng.sample([self._restart_one, self._scale_in, self._stop_everything], 1)
        self._faults: list[Callable[[Instance], None]] = []
        #: A program abandons a write that raises, so its verdict is still in flight when it closes.
        self._closes_in_disputes = seed % 8 == 0 and not world.is_dictionary
        self._has_old_nodes = not world.planned and rng.random() < 0.2
        if not world.planned:
            faults = [self._lose_file, self._corrupt_file, self._restore_old_file, self._bring_foreign_file]
            self._faults = rng.sample(faults, rng.randint(0, 2))
            self._kinds += (
                rng.sample([self._crash_everything, self._kill_programs, self._let_a_visitor_write], 1) * 2
            )

    def begin(self, cluster: SimCluster) -> None:
        self.cluster = cluster
        for node in cluster.nodes.values():
            node.former = self._has_old_nodes and self._rng.random() < 0.5
        cluster.scheduler.after(self._world.token // 2, self._step, self._operate())

    def _operate(self) -> Steps:
        world, nodes = self._saving, self._shuffled_nodes()
        for node in nodes if world.is_embedded else self._rng.choices(nodes, k=self._size):
            world.run(world.add(node))
        yield from self._await_state()
        while True:
            world.burst()
            yield self._pause()
            operation = self._rng.choice(self._kinds)
            world.note(None, "will" + operation.__name__.replace("_", " "))
            yield from operation()

    # -- parts of operations

    def _within(self, limit: int, condition: Callable[[], bool]) -> Steps:
        deadline = self.cluster.scheduler.now + limit
        while not condition() and self.cluster.scheduler.now < deadline:
            yield 2 * self._world.hop

    def _shuffled(self) -> list[Instance]:
        return self._rng.sample(self._saving.instances, len(self._saving.instances))

    def _all_are_current(self) -> bool:
        return all(program.has_joined and program.driver.calls.current for program in self._saving.running())

    def _await_state(self) -> Steps:
        yield from self._within(
            RETURN_WITHIN if self._world.planned else 2 * self._world.token, self._all_are_current
        )
        if self._world.planned and not self._all_are_current():
            raise Violation("SNAP-PLANNED", f"the state does not continue: {self._saving.states()}")

    def _terminate(self, instance: Instance, stops_node: bool) -> Steps:
        """Send SIGTERM to a program. An embedded node stops when its replica has closed."""
        if (program := instance.program) is not None and instance.is_running:
            if not self._world.planned and self._rng.random() < 0.15:
                instance.volume.fuse = self._rng.randrange(6)
            if self._closes_in_disputes and program.has_joined and not program.ended:
                program.call(self._world.new_write("invalid"))
                yield self._rng.randrange(8 * self._world.hop)
                program.cancel_all_tasks(then_closes=True)
            elif program.habits.has_reader or self._rng.random() < 0.5:
                program.close()
            else:
                program.cancel_all_tasks(then_closes=self._rng.random() < 0.7)
            yield from self._within(KILL_AFTER, lambda: program.runtime.is_halted)
            if not program.runtime.is_halted and self._world.planned:
                raise Violation(
                    "SNAP-PROMPT", f"{program} is killed before it has saved: {program.member.waits_for()}"
                )
            if not program.runtime.is_halted:
                program.end()
        if stops_node and not instance.node.leaving:
            instance.node.leave()
        while True:
            yield 100 * SECOND

    def _signal(self, targets: Sequence[Instance | SimNode], stops_nodes: bool) -> Steps:
        """Stop these simultaneously or one after the other, and wait until all have exited."""
        gap = self._rng.choice((int, self._moment, self._moment, self._pause))
        for target in targets:
            self._world.burst()
            yield self._moment() if target is targets[0] else gap()
            if isinstance(target, Instance):
                self._step(self._terminate(target, stops_nodes))
            elif not target.leaving:
                target.leave()
        instances = [each for each in targets if isinstance(each, Instance)]
        nodes = [each for each in targets if isinstance(each, SimNode)] + [
            each.node for each in instances
        ] * stops_nodes
        yield from self._within(2 * KILL_AFTER, lambda: not any(each.is_running for each in instances))
        yield from self._within(KILL_AFTER, lambda: not any(node.up for node in nodes))

    def _bring_back(self, instances: Sequence[Instance], nodes: Sequence[SimNode]) -> Steps:
        targets: list[Instance | SimNode] = [*instances, *nodes]
        gap = self._rng.choice((int, self._moment, self._pause))
        share = self._rng.choice((0.3, 0.3, 1))  # of the files that have a fault
        for target in self._rng.sample(targets, len(targets)):
            yield gap()
            if isinstance(target, SimNode):
                target.former &= self._rng.random() < 0.5
                target.start()
            elif not target.is_running:
                if self._faults and self._rng.random() < share:
                    fault = self._rng.choice(self._faults)
                    self._world.note(None, "will" + fault.__name__.replace("_", " "))
                    fault(target)
                target.volume.is_full = not self._world.planned and self._rng.random() < 0.1
                self._saving.run(target)

    def _restart(self) -> Steps:
        """Start everything. Some programs and a minority of the nodes may return only later."""
        world, rng, nodes = self._saving, self._rng, self._shuffled_nodes()
        if rng.random() < 0.6:
            away = [node for node in nodes[: (len(nodes) - 1) // 2] if not node.up]
            share = rng.choice((0.4, 0.8, 1))
            early = [each for each in world.instances if each.node not in away and rng.random() < share]
            yield from self._bring_back(early, [node for node in nodes if node not in away])
            if any(map(world.rules.is_complete, world.running())):
                world.note(None, "continues without some")
                yield from self._await_state()
                world.burst()
            for program in world.running():
                if program.has_joined and not program.ended:
                    program.call(None, timeout=world.token // 2)
            yield world.token
        yield from self._bring_back(world.instances, nodes)
        yield from self._await_state()

    # -- planned operations

    def _stop_everything(self) -> Steps:
        world, programs, nodes = self._saving, self._shuffled(), self._shuffled_nodes()
        mixed: list[Instance | SimNode] = [*programs, *nodes]
        orders = mixed, mixed[::-1], self._rng.sample(mixed, len(mixed))
        without_program = [node for node in nodes if all(each.node is not node for each in programs)]
        embedded: list[Instance | SimNode] = [*programs, *without_program]
        targets = embedded if world.is_embedded else self._rng.choice(orders)
        yield from self._signal(targets, stops_nodes=world.is_embedded)
        yield from self._restart()

    def _restart_programs(self) -> Steps:
        yield from self._signal(self._shuffled(), stops_nodes=False)
        yield from self._restart()

    def _restart_one(self) -> Steps:
        yield from self._signal(self._shuffled()[:1], stops_nodes=self._saving.is_embedded)
        self._world.burst()
        yield self._pause()
        yield from self._restart()

    def _scale_in(self) -> Steps:
        """One instance closes permanently."""
        world = self._saving
        if len(world.instances) > 1 and self._all_are_current():
            instance = self._rng.choice(world.instances)
            yield from self._signal([instance], stops_nodes=False)
            world.instances.remove(instance)

    # -- faults

    def _crash_everything(self) -> Steps:
        self._world.burst()
        yield self._moment()
        for node in self._shuffled_nodes()[: self._rng.choice((1, 2, None, None))]:
            node.crash()
        for program in list(self._saving.running()):
            program.end() if self._rng.random() < 0.7 else program.close()
        yield from self._signal(self._shuffled(), stops_nodes=False)
        yield from self._restart()

    def _kill_programs(self) -> Steps:
        """Neither a file that a write has outdated nor that of a killed program may delay ``StateLost``."""
        world = self._saving
        yield from self._scale_in()
        survivors, began = list(world.running()), self.cluster.scheduler.now
        for program in survivors[:1] if self._all_are_current() else ():
            program.call(world.new_write())
            yield from self._within(world.token, lambda: not program.calls)  # noqa: B023 - it ends in this iteration
        is_judged = self._is_quiet and any(each.answered_at > began for each in survivors)
        is_judged &= len(survivors) == len(world.instances) and all(node.up for node in self._shuffled_nodes())
        for program in survivors:
            program.end()
        world.run(first := self._rng.choice(world.instances))
        returned = first.program
        assert returned is not None

        def is_decided() -> bool:
            return returned.ended or (returned.has_joined and returned.member.state in ("lost", "current"))

        yield from self._within(3 * world.token, is_decided)
        if is_judged and not is_decided():
            raise Violation(
                "SNAP-PROMPT", f"{returned} waits for a file that cannot help: {returned.member.waits_for()}"
            )
        yield from self._restart()

    def _let_a_visitor_write(self) -> Steps:
        """The last write is by a program without a file, while a node that remembers a file is stopped."""
        world, nodes = self._saving, self._shuffled_nodes()
        world.rules.nodes_remember, minority = False, nodes[1:][: (len(nodes) - 1) // 2]
        visitor = world.start(nodes[0])
        yield from self._until(lambda: visitor.has_joined and visitor.member.current)
        yield from self._until(lambda: not any(program.calls for program in world.living()))
        if self._rng.random() < 0.3:  # remote programs then move to other nodes
            yield from self._signal([*self._shuffled(), *minority], stops_nodes=False)
        for program in world.running():
            program.close()
        yield from self._until(lambda: all(program.ended for program in world.running()))
        yield 10 * world.hop
        for node in minority:
            node.leave()
        yield from self._until(lambda: not any(node.up for node in minority))
        if visitor.has_joined and not visitor.ended:
            visitor.call(world.new_write())
        yield from self._until(lambda: not visitor.calls)
        visitor.close()
        yield from self._until(lambda: visitor.ended)
        yield from self._restart()

    def _lose_file(self, instance: Instance) -> None:
        instance.volume.put(None)
        if self._rng.random() < 0.3:
            instance.volume.put(None, f"{PATH}.lock")

    def _corrupt_file(self, instance: Instance) -> None:
        if content := bytearray(instance.volume.durable() or b""):
            if self._rng.random() < 0.5:
                del content[self._rng.randrange(len(content)) :]
            elif len(content) > 40:  # the end of the state, or the checksum, leaves the head readable
                content[self._rng.randrange(self._rng.choice((25, len(content) - 34)), len(content))] ^= 1
            instance.volume.put(bytes(content))

    def _restore_old_file(self, instance: Instance) -> None:
        if instance.saved:
            instance.volume.put(self._rng.choice(list(instance.saved.values())).content)

    def _bring_foreign_file(self, instance: Instance) -> None:
        """The other cluster has had more rings, so the file seems to have seen everything."""
        self._postdate_file(instance, "other/1")

    def _postdate_file(self, instance: Instance, cluster: str = "") -> None:
        for saved in list(instance.saved.values())[-1:]:
            (volume := Volume(self._rng)).put(saved.content)
            file = SnapshotFile(volume, PATH, self._world.name)
            contents = file.open()
            assert contents.position is not None
            position = contents.position._replace(seen="1.ffffffffffffff:1")
            file.save(cluster or contents.cluster, position, contents.state)
            instance.volume.put(volume.durable())
