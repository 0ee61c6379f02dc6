"""An operator who also plays sequences that independent random choices almost never produce."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from tests.lab.ring.groups.replicas.operations import Steps
from tests.lab.ring.groups.replicas.program import Program
from tests.lab.ring.groups.snapshots.stops import RETURN_WITHIN, Stops
from tests.lab.ring.groups.snapshots.volume import PATH
from tests.lab.ring.groups.snapshots.world import SnapshotWorld
from tests.lab.ring.simulator.host import SESSION, SimNode
from vsync.errors import SnapshotError
from vsync.replication.snapshot.file import SnapshotFile
from vsync.testing.violation import Violation


class AimedStops(Stops):
    """The seed draws one such sequence, which then makes up half of the operations."""

    def __init__(self, seed: int, world: SnapshotWorld, is_quiet: bool) -> None:
        super().__init__(seed, world, is_quiet)
        planned = [self._stop_during_a_claim, self._remove_the_last_writers_node]
        faults = [self._forget_an_epoch, self._forget_an_epoch, self._lose_all_records, self._bring_later_files]
        self._kinds += [self._rng.choice(planned if world.planned else faults)] * len(self._kinds)
        self._kinds.append(self._open_a_file_twice)
        self._size, self._has_old_nodes = max(self._size, 2), False

    def _is_calm(self) -> bool:
        all_run = all(each.is_running for each in self._saving.instances)
        all_are_up = all(node.up and not node.leaving for node in self.cluster.nodes.values())
        return self._is_quiet and all_run and all_are_up and self._all_are_current()

    def _await_write(self, program: Program | None) -> Steps:
        if program is not None and program.has_joined and not program.ended:
            program.call(self._world.new_write())
            yield from self._within(self._world.token, lambda: not program.calls)

    def _await_view_of(self, nodes: Sequence[SimNode]) -> Steps:
        """Return within a hop of the moment at which the first of these nodes has a view of exactly them."""
        ids = {node.id for node in nodes}
        for _ in range(RETURN_WITHIN // self._world.hop):
            if (view := nodes[0].view) is not None and not view.transitional and set(view.nodes) == ids:
                return
            yield self._world.hop

    # -- planned operations

    def _stop_during_a_claim(self) -> Steps:
        """The quorum ends while a member claims, and returns without the only node that has accepted the claim."""
        last = self._rng.choice(self._saving.instances).node
        others = [node for node in self._shuffled_nodes() if node is not last]
        if len(others) < 2 or not self._is_calm():
            return
        first, second = others[: len(others) // 2], others[len(others) // 2 :]
        yield from self._signal([each for each in self._shuffled() if each.node is not last], stops_nodes=False)
        for node in first:
            node.leave()
        yield from self._await_view_of([last, *second])
        yield self._rng.randrange(4 * self._world.hop)
        for node in second:
            node.leave()
        yield from self._signal([last, *self._shuffled(), *others], stops_nodes=False)
        yield from self._bring_back([], others)
        yield from self._await_view_of(others)
        yield self._pause()
        yield from self._restart()

    def _remove_the_last_writers_node(self) -> Steps:
        """As with ``leave_on_stop``, a node is removed after its stop, and its programs return at other nodes."""
        if len(self.cluster.nodes) < 3 or not self._is_calm():
            return
        writer, *readers = self._shuffled()
        yield from self._signal(readers, stops_nodes=False)
        yield from self._await_write(writer.program)
        yield from self._signal([writer], stops_nodes=True)
        removed, staying = writer.node, [node for node in self._shuffled_nodes() if node is not writer.node]
        yield from self._await_view_of(staying)
        yield self._world.token // 2
        self.cluster.disturbed()
        staying[0].request(SESSION, 0, "nodes", "remove", {"node": removed.id})
        self.cluster.dismiss(removed.id)
        for instance in self._saving.instances:
            if instance.node is removed:
                instance.node = self._rng.choice(staying)
        yield self._world.token
        yield from self._restart()

    def _open_a_file_twice(self) -> Steps:
        """A deploy starts the next program too early."""
        for program in self._saving.running():
            if not program.ended and program.volume.fuse is None:
                with suppress(SnapshotError):
                    SnapshotFile(program.volume, PATH, self._world.name).open()
                    raise Violation("SNAP-FILE", f"the file of {program} gets a second owner")
        yield self._moment()

    # -- faults

    def _forget_an_epoch(self) -> Steps:
        """While the only member is disconnected, another comes from its file and writes. All nodes crash."""
        world = self._saving
        staying, *others = self._shuffled()
        if not others or (member := staying.program) is None or not member.habits.reconnects or not self._is_calm():
            return
        world.is_idle = True  # a write would outdate the files of the others
        yield from self._signal(others, stops_nodes=False)
        member.is_cut_off = True
        world.interrupt(member, "slow")
        yield self._moment()
        world.run(others[0])
        writer = others[0].program
        assert writer is not None
        yield from self._within(world.token, lambda: writer.has_joined and writer.member.current)
        began = self.cluster.scheduler.now
        yield from self._await_write(writer)
        if writer.answered_at > began:
            world.note(None, "crashes all nodes after a later epoch")
        writer.end()
        nodes = self._crash_all_nodes()
        yield from self._bring_back([], nodes)
        yield from self._await_view_of(nodes)
        member.is_cut_off = world.is_idle = False
        yield from self._await_state()
        yield from self._await_write(member)
        yield from self._restart()

    def _lose_all_records(self) -> Steps:
        """Only a file shows that the state has existed. Its program exits, and one without a file follows."""
        world, nodes = self._saving, self._shuffled_nodes()
        if not self._is_calm():
            return
        yield from self._signal([*self._shuffled(), *nodes], stops_nodes=False)
        world.rules.nodes_remember = False
        for node in nodes:
            node.replicas = None
        yield from self._bring_back([], nodes)
        yield from self._await_view_of(nodes)
        world.run(first := self._rng.choice(world.instances))
        returned = first.program
        assert returned is not None
        yield from self._within(2 * world.token, lambda: returned.has_joined and returned.member.lost)
        world.rules.nodes_remember = returned.had_file and returned.has_joined and returned.member.lost
        yield from self._signal([first], stops_nodes=False)
        visitor = world.start(nodes[0])
        yield world.token
        world.rules.nodes_remember = False
        visitor.close()
        yield from self._restart()

    def _bring_later_files(self) -> Steps:
        """Nodes that were restored from a backup meet files from rings that they have never heard of.

        Once all those files are back, no member may wait for another one.
        """
        world, began, writer = self._saving, self.cluster.scheduler.now, self._shuffled()[0].program
        # If a full disk has kept a file's id from being stored, the nodes cannot recognize that file.
        is_judged = self._is_calm() and all(each.volume.durable(f"{PATH}.lock") for each in world.instances)
        yield from self._await_write(writer)  # it outdates the files of instances that have closed permanently
        is_judged &= writer is not None and writer.answered_at > began
        yield from self._signal(self._shuffled(), stops_nodes=False)
        for instance in self._saving.instances:
            self._postdate_file(instance)
            world.run(instance)

        def is_decided() -> bool:
            return all(each.has_joined and each.member.state in ("lost", "current") for each in world.running())

        yield from self._within(4 * world.token, is_decided)
        if is_judged and all(each.is_running for each in world.instances) and not is_decided():
            raise Violation("SNAP-PROMPT", f"members wait for a file although all are back: {world.states()}")
        yield from self._restart()
