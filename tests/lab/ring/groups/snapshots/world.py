"""Programs that use the library's real snapshot code on a ``Volume``."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from random import Random
from typing import NamedTuple
from unittest.mock import patch

from tests.lab.ring.groups.replicas.connection import Connection
from tests.lab.ring.groups.replicas.program import Habits, Program
from tests.lab.ring.groups.replicas.state import Log
from tests.lab.ring.groups.replicas.workload import ReplicaPlugin
from tests.lab.ring.groups.snapshots.ledger import SnapshotLedger
from tests.lab.ring.groups.snapshots.volume import PATH, Crash, Directory, Volume, is_complete, is_marked
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SimNode
from vsync.client.membership import Membership
from vsync.replication.driver.snapshot import Snapshot
from vsync.replication.messages import Epoch

LAST_SAVES_S = 4  #: enough for a leave, and for marking and saving on the slowest disk
_CHECKSUM = slice(-32, None)


class Saved(NamedTuple):
    """What a program has put into a snapshot."""

    content: bytes
    generation: str
    entries: list[int]


@dataclass(eq=False)
class Instance:
    """One program after the other, on one volume."""

    node: SimNode
    volume: Volume
    program: SavingProgram | None = None
    saved: dict[bytes, Saved] = field(default_factory=dict)  #: every snapshot so far, by its checksum

    @property
    def is_running(self) -> bool:
        """True until its process has exited."""
        return self.program is not None and not self.program.runtime.is_halted


class SavingProgram(Program):
    """Opens its replica with a snapshot."""

    def __init__(self, world: SnapshotWorld, number: int, instance: Instance, habits: Habits, log: Log) -> None:
        super().__init__(world, number, instance.node, habits, log)
        self.volume, self._instance, self._rules = instance.volume, instance, world.rules
        self.began_generation = False  #: its latest claim was for a new one
        self.has_waited_for_disk = False
        self.snapshot: Snapshot = Snapshot(self.volume, PATH, world.name, log.version)
        self.snapshot.open()
        self._opens()

    def _opens(self) -> None:
        self.volume.path = self.snapshot.path
        content = self.volume.durable()
        self.had_file = content is not None
        self.found = self._instance.saved.get(content[_CHECKSUM]) if content and is_complete(content) else None
        self.flaw = "" if content is None else _flaw(content, self.found)
        self._rules.opens(self)

    def claims(self, data: bytes) -> None:
        """Its member sends a claim."""
        self.began_generation = data.startswith((b"\x92\xa0", b"\x94\xa0"))
        self._judge(self._rules.claims, self, data)

    def use_disk(self, job: Callable[[], None]) -> None:
        volume, self.has_waited_for_disk = self.volume, True
        before = volume.durable()
        try:
            job()
        except Crash:
            self.note("crashes while it writes its file")
            self.end()
        if self.snapshot.path != volume.path:
            self.note("changes to a newer file")
            self._opens()
            return
        content = volume.durable()
        self._judge(self._rules.used_disk, self, before, content, volume.durable(f"{volume.path}.rejected"))
        if content and content != before and is_complete(content) and not is_marked(content):
            self.note("saves", self.log.entries)
            self._judge(self._rules.saves, self)
            self._instance.saved[content[_CHECKSUM]] = Saved(content, self.generation, self.log.entries.copy())

    def _load(self, state: bytes) -> None:
        if self.member.copy.is_only_in_file:
            self.note("loads its file")
        super()._load(state)

    def _exit(self) -> None:
        super()._exit()
        self.volume.reboot()


def _flaw(content: bytes, found: Saved | None) -> str:
    if not is_complete(content):
        return "corrupt"
    if is_marked(content):
        return "used"
    return "" if found else "from another cluster or an unknown ring"


class SnapshotWorld(ReplicaPlugin):
    """With ``is_embedded``, each program has its own node, and stops before that node does."""

    def __init__(self, seed: int, kind: str, trace: Callable[[str], None] | None = None) -> None:
        super().__init__(seed, kind, trace)
        self.ledger = self.rules = SnapshotLedger(self._programs, self.planned)
        self.instances: list[Instance] = []  #: those that are to run in the end
        self.is_embedded = self._rng.random() < 0.35
        self.directory: Directory | None = None  #: if set, all instances share it
        self._shared_saves: dict[bytes, Saved] = {}
        self._volumes = Random(f"snapshots/volumes/{seed}")
        if self.planned:  # a member that diverges or cannot save has failed
            self._kinds, self._failing_saves = [kind for kind in self._kinds if kind != "risky"], 0

    def begin(self, cluster: SimCluster) -> None:
        super().begin(cluster)
        send = Membership.claim

        def claim(group: Membership, ring: str, epoch: Epoch, force: bool, data: bytes) -> None:
            if isinstance(channel := group._channel, Connection) and isinstance(channel.program, SavingProgram):
                channel.program.claims(data)
            send(group, ring, epoch, force, data)

        self._patches.enter_context(patch.object(Membership, "claim", claim))

    def add(self, node: SimNode) -> Instance:
        """Return a new instance with an empty volume."""
        saved = {} if self.directory is None else self._shared_saves
        self.instances.append(Instance(node, Volume(self._volumes, self.directory), saved=saved))
        return self.instances[-1]

    def run(self, instance: Instance) -> None:
        """Start the next program of an instance, unless the last one still runs."""
        if not instance.is_running:
            habits, log = self.draw_program()
            if self.is_embedded:
                habits = replace(habits, reconnects=False, moves=False)
            instance.program = SavingProgram(self, len(self._programs) + 1, instance, habits, log)
            self._programs.append(instance.program)
            instance.program.connect()

    def running(self) -> Iterator[SavingProgram]:
        """Return the programs of the instances that have not exited."""
        return (each.program for each in self.instances if each.program is not None and each.is_running)

    def stopped(self, node: SimNode) -> None:
        self.rules.nodes_remember &= node in self._stopping
        super().stopped(node)

    def finish(self, cluster: SimCluster) -> None:
        """All instances return, so without faults the state must do so too."""
        self._passes(lambda program: not program.closing, 30)
        for _ in range(LAST_SAVES_S):  # an instance whose program is still saving would not be started again
            cluster.advance(1)
            if not any(program.ended for program in self.running()):
                break
        for instance in self.instances:
            self.run(instance)
        super().finish(cluster)

    def _check_cause_of_loss(self) -> None:
        """Programs stop in every run."""
