"""The operator: restarts daemons and deploys programs, one operation after the other or two side by side."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from random import Random

from tests.lab.ring.groups.replicas.program import Program
from tests.lab.ring.groups.replicas.runtime import SECOND
from tests.lab.ring.groups.replicas.workload import ReplicaPlugin
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SimNode
from tests.lab.ring.simulator.plugin import Plugin
from vsync.replication.applier import SILENT_S
from vsync.service import Service
from vsync.types import ClusterConfig

Steps = Iterator[int]  #: an operation yields the µs until its next step


class _SlowStop(Service):
    """Keeps a stopping node in the ring for ``delay`` µs, as the lock service does while jobs end."""

    name = "slow_stop"
    tag = 201

    def __init__(self, delay: int) -> None:
        self._delay = delay
        self._until: int | None = None

    def leaving(self, now: int) -> None:
        self._until = now + self._delay if self._delay else None

    def waits_to_leave(self) -> int:
        return self._until or 0

    def next_deadline(self) -> int | None:
        return self._until

    def fire(self, now: int) -> None:
        if self._until is not None and now >= self._until:
            self._until = None

    def may_leave(self) -> bool:
        return self._until is None


class Operations(Plugin):
    """The seed draws the number of programs and a few kinds of operations."""

    def __init__(self, seed: int, world: ReplicaPlugin) -> None:
        rng = self._rng = Random(f"replicas/operations/{seed}")
        self._world = world
        self._size = rng.choice((1, 1, 2, 2, 3, 3, 4))
        planned: list[Callable[[], Steps]] = [
            self._restart_in_turn,
            self._restart_several,
            self._join_during_a_stop,
            self._deploy,
            self._close_together,
            self._stall_a_program,
            self._close_with_many_writes,
        ]
        self._kinds = rng.sample(planned, rng.randint(1, 4))
        self._kinds += [self._silence_all_successes] * (2 * world.has_risky_writes)
        if not world.planned:
            faults = [self._crash_nodes, self._break_a_connection, self._cut_off_a_reader, self._kill_a_program]
            self._kinds += rng.sample(faults, 2)
            self._kinds += [self._isolate_the_first_to_apply] * rng.choice((0, 4))
            if Random(f"replicas/forgotten/{seed}").random() < 0.25:
                self._kinds += [self._forget_a_later_epoch] * (3 * len(self._kinds))
                self._size, world.reconnecting = max(self._size, 2), 1
            elif Random(f"replicas/given up/{seed}").random() < 0.1:
                self._kinds += [self._resume_without_a_member] * (3 * len(self._kinds))
        if Random(f"replicas/versions/{seed}").random() < 0.15:
            versioned = [self._restart_an_old_version, self._deploy_while_one_is_away]
            self._kinds += [self._abandon_many_calls, *([] if world.is_dictionary else 2 * versioned)]

    def begin(self, cluster: SimCluster) -> None:
        self.cluster = cluster
        for _ in range(self._rng.choice((1, 1, 2))):
            cluster.scheduler.after(self._world.token // 2, self._step, self._operate())

    def services(self, config: ClusterConfig) -> Sequence[Service]:
        return [_SlowStop(self._rng.choice((0, self._world.token // 3)))]

    def _step(self, steps: Steps) -> None:
        if self._world.active:
            self.cluster.scheduler.after(next(steps), self._step, steps)

    def _operate(self) -> Steps:
        world = self._world
        while True:
            for _ in range(self._size - len(world.living())):
                world.start()
            for program in world.living()[: -self._size]:
                program.close()
            yield self._rng.randrange(world.token // 2, 2 * world.token)
            operation = self._rng.choice(self._kinds)
            world.note(None, "will" + operation.__name__.replace("_", " "))
            yield from operation()

    # -- parts of operations

    def _moment(self) -> int:
        return self._rng.randint(0, self._world.hop * self._rng.choice((0, 4, 20)))

    def _pause(self) -> int:
        return self._rng.randrange(self._world.token // self._rng.choice((20, 2, 1)))

    def _until(self, condition: Callable[[], bool]) -> Steps:
        """Wait for the condition, but no longer than three token timeouts."""
        for _ in range(60):
            if not condition():
                yield self._world.token // 20

    def _shuffled_nodes(self) -> list[SimNode]:
        return self._rng.sample(list(self.cluster.nodes.values()), len(self.cluster.nodes))

    def _one_program(self) -> list[Program]:
        """Draw a program; the list is empty if none runs."""
        programs = self._world.living()
        return self._rng.sample(programs, min(len(programs), 1))

    def _stop(self, nodes: Sequence[SimNode]) -> Steps:
        self._world.burst()
        gap = self._rng.choice((self._moment, self._moment, self._pause))
        for node in nodes:
            yield gap()
            if not node.leaving:
                node.leave()

    def _start(self, nodes: Sequence[SimNode]) -> Steps:
        yield from self._until(lambda: not any(node.leaving for node in nodes))
        for node in self._rng.sample(nodes, len(nodes)):
            yield self._pause()
            node.start()
        yield from self._until(lambda: all(node.view and node.view.primary for node in nodes))

    # -- planned operations

    def _restart_in_turn(self) -> Steps:
        for node in self._shuffled_nodes():
            yield from self._stop([node])
            yield from self._start([node])
            yield self._rng.choice((0, self._pause()))

    def _restart_several(self) -> Steps:
        nodes = self._shuffled_nodes()[: self._rng.choice((2, None))]
        yield from self._stop(nodes)
        yield from self._start(nodes)

    def _join_during_a_stop(self) -> Steps:
        for node in [program.node for program in self._one_program()]:
            yield from self._stop([node])
            yield self._moment()
            self._world.start()
            yield from self._start([node])

    def _deploy(self) -> Steps:
        self._world.version += 1
        starts_first = self._size == 1 or self._rng.random() < 0.5
        for program in self._world.living():
            yield from self._replace([program], starts_first)
            yield self._pause()

    def _restart_an_old_version(self) -> Steps:
        """A supervisor starts the previous version again, shortly before or after a write of the new one."""
        world = self._world
        yield from self._deploy()
        yield from self._until(lambda: all(each.has_joined and each.member.current for each in world.living()))
        writer_is_slow = self._rng.random() < 0.5
        for program in self._one_program():
            self.cluster.scheduler.after(self._moment() + writer_is_slow * self._moment(), self._write, program)
            if writer_is_slow:  # it writes without having seen the join
                program.deaf_until = self.cluster.scheduler.now + world.token // 2
        if self._rng.random() < 0.5:
            yield self._pause()
            yield from self._replace(self._one_program(), starts_first=True)
        yield self._moment()
        world.start(version=world.version - 1)

    def _deploy_while_one_is_away(self) -> Steps:
        """The node of an old program restarts, so the program returns with its copy."""
        world = self._world
        for away in self._one_program():
            world.version += 1
            others = [each for each in world.living() if each is not away]
            node = away.node
            new = world.start(next(each for each in self._shuffled_nodes() if each is not node))
            yield from self._until(lambda: new.has_joined and new.member.current)  # noqa: B023 - it is awaited here
            for program in others:
                program.close()
            yield from self._stop([node])
            for _ in range(3):
                yield self._pause()
                self._write(new)
            yield from self._start([node])

    def _write(self, program: Program, timeout: int | None = None) -> None:
        """Let a program write with its own version, if it can."""
        world = self._world
        if world.active and program.has_joined and program in world.living():
            program.call(world.new_write(version=0 if world.is_dictionary else program.log.version), timeout)

    def _abandon_many_calls(self) -> Steps:
        """While its node is away, one call of a program waits, and many behind it time out."""
        for program in self._one_program():
            node = program.node
            yield from self._stop([node])
            yield from self._until(lambda: not node.up)  # noqa: B023 - it is awaited here
            self._write(program)
            for _ in range(20):
                self._write(program, timeout=self._world.hop)
                yield 2 * self._world.hop
            yield from self._start([node])

    def _close_together(self) -> Steps:
        yield from self._replace(self._world.living(), starts_first=True)

    def _replace(self, programs: Sequence[Program], starts_first: bool) -> Steps:
        world = self._world
        world.burst()
        if starts_first:
            joiner = world.start()
            joiner.stalled_until = self.cluster.scheduler.now + self._pause()
            yield from self._until(lambda: joiner.has_joined)
        for program in programs:
            yield self._moment()
            if program.habits.has_reader or self._rng.random() < 0.5:
                program.close()
            else:
                program.cancel_all_tasks(then_closes=self._rng.random() < 0.7)
        yield from self._until(lambda: all(program.ended for program in programs))
        if not starts_first:
            world.start()

    def _close_with_many_writes(self) -> Steps:
        """The writes take longer than the timeout of ``close``, but they make steady progress."""
        world = self._world
        for program in self._one_program():
            if program.has_joined:
                program.close_timeout, program.answer_time = world.token / SECOND, world.token // 4
                for _ in range(8):
                    program.call(world.new_write())
            yield from self._replace([program], starts_first=False)

    def _stall_a_program(self) -> Steps:
        world = self._world
        for program in self._one_program():
            world.burst()
            yield self._moment()
            duration = self._rng.randrange(world.token // 4, 3 * world.token)
            world.note(program, "stalls", duration)
            program.stall(duration)
            world.burst()
            yield duration // 2
            program.overflows_until = program.stalled_until + 1
            world.burst()

    def _silence_all_successes(self) -> Steps:
        """The programs at which a write succeeds stall before they can report that, so the others overrule them."""
        world = self._world
        robust = [each for each in world.living() if each.has_joined and not each.log.fragile]
        if not robust:
            return
        writer, write = robust[0], world.new_write("risky")
        duration = round(SILENT_S * SECOND) + world.token
        for program in robust[1:]:
            program.stall(duration)
        writer.stall_after = write, duration
        writer.call(write)
        yield duration

    # -- faults

    def _crash_nodes(self) -> Steps:
        nodes = self._shuffled_nodes()[: self._rng.choice((1, 1, 2, None))]
        self._world.burst()
        for node in nodes:
            yield self._moment()
            node.crash()
        yield from self._start(nodes)

    def _crash_all_nodes(self) -> list[SimNode]:
        """Sometimes the power fails, or a file is lost. Return the nodes that are to start first."""
        nodes, loses_power = self._shuffled_nodes(), self._rng.random() < 0.5
        for node in nodes:
            node.crash()
            if loses_power:
                node.replicas = node.synced_replicas
            if self._rng.random() < 0.2:
                node.replicas = None
        return nodes[: self._rng.choice((len(nodes) // 2 + 1, None))]

    def _forget_a_later_epoch(self) -> Steps:
        """Two programs are cut off. One returns, writes, and crashes with all nodes. Then the other returns."""
        world = self._world
        yield from self._until(lambda: all(each.has_joined for each in world.living()))
        if len(programs := [each for each in world.living() if each.has_joined]) < 2:
            return
        writer, survivor = self._rng.sample(programs, 2)
        world.is_idle = True  # a write would outdate the writer's copy
        yield from self._until(lambda: all(each.member.current and not each.calls for each in (writer, survivor)))
        for program in world.living():
            if program not in (writer, survivor):
                program.end()
        if self._rng.random() < 0.5:  # they begin a later epoch together, which delays the next sync
            for program in writer, survivor:
                world.interrupt(program, "slow")
            yield 20 * world.hop
            yield from self._until(lambda: writer.driver.calls.current and survivor.driver.calls.current)
        for program in writer, survivor:
            yield 20 * world.hop
            program.is_cut_off = True
            world.interrupt(program, "slow")
        yield self._moment()
        writer.is_cut_off, began = False, self.cluster.scheduler.now
        self._write(writer)
        yield from self._until(lambda: not writer.calls)
        if writer.answered_at > began:
            world.note(None, "crashes all nodes after a later epoch")
        writer.end()
        yield from self._start(self._crash_all_nodes())
        survivor.is_cut_off = world.is_idle = False
        world.call(survivor, writes=0)
        yield from self._until(lambda: not survivor.calls)
        yield from self._start(self._shuffled_nodes())

    def _resume_without_a_member(self) -> Steps:
        """While the node of the only member is away, another program resumes, writes and exits."""
        world, cluster = self._world, self.cluster
        if not (programs := [each for each in world.living() if each.generation]):
            return
        for program in world.living():
            if program is not programs[0]:
                program.end()
        away = programs[0].node
        others = [node for node in self._shuffled_nodes() if node is not away]
        if self._rng.random() < 0.3:
            away.crash()
        else:
            cluster.partition([away.id], [node.id for node in others])
        writer = world.start(others[0])
        yield from self._until(lambda: writer.has_joined and writer.member.lost)
        if writer.has_joined:
            writer.resume()
            yield from self._until(lambda: not writer.calls)
            self._write(writer)
            yield from self._until(lambda: not writer.calls)
        writer.end()
        yield self._pause()
        cluster.heal()
        yield from self._start([away])

    def _isolate_the_first_to_apply(self) -> Steps:
        """The other nodes may not know yet that the write is stable, so they get it behind a transitional view."""
        world, cluster = self._world, self.cluster
        lengths = {program: len(program.log.entries) for program in world.living()}
        for program in lengths:
            world.call(program)
        for _ in range(200):
            yield world.hop // 8
            if first := next((each for each in lengths if len(each.log.entries) > lengths[each]), None):
                cluster.partition([first.node.id], set(cluster.nodes) - {first.node.id})
                for program in lengths:
                    world.call(program)
                yield 2 * world.token
                cluster.heal()
                return

    def _break_a_connection(self) -> Steps:
        self._world.burst()
        yield self._moment()
        for program in self._one_program():
            silence = 20 * self._world.hop  # what the node sends meanwhile may never arrive
            program.deaf_until = self.cluster.scheduler.now + silence
            yield silence - 1
            self._world.interrupt(program, "disconnected")

    def _cut_off_a_reader(self) -> Steps:
        """A program reads nothing for a while, so its node closes the session. It notices that only later."""
        world = self._world
        for program in self._one_program():
            duration = self._rng.randrange(world.token // 4, 2 * world.token)
            program.stalled_until = program.deaf_until = self.cluster.scheduler.now + duration
            world.burst()
            yield duration // 2
            world.note(program, "is cut off as slow")
            world.interrupt(program, "slow")

    def _kill_a_program(self) -> Steps:
        self._world.burst()
        yield self._moment()
        for program in self._one_program():
            program.end()
