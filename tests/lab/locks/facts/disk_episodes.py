"""The episodes in which the file of the facts fails, or returns after a loss.

A node reads that file only at its start. So a flipped bit makes it set the file aside, and a failed read makes it
exit, like a crash. A running node rewrites a lost file from its memory, which its core does not notice.
"""

from __future__ import annotations

from contextlib import ExitStack
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from dlm.table.copies.stored_facts import STORE
from tests.lab.locks.facts.world import World
from tests.lab.ring.disks.faults import Faults
from tests.lab.ring.disks.files import modelled
from tests.lab.ring.simulator.host import SimNode
from tests.lab.ring.simulator.machine import HUNG
from vsync.store.copies import Copy


class DiskEpisodes(Faults):
    """Each public method without arguments is an episode of ``plan.DISK_EPISODES``."""

    world: World

    def drop_pages(self) -> None:
        """Syncs fail for a while, perhaps across a restart. A power cut follows more writes."""
        self.mend()
        with ExitStack() as stack:
            folder = Path(stack.enter_context(TemporaryDirectory(prefix="vsync-sim-")))
            hosts = [each for each in self.hosts if each.has_state_dir]
            files = {each: stack.enter_context(modelled(each, STORE, folder / str(each.id))) for each in hosts}
            self.probe(self.hosts[0])
            self._busy()
            some = [each for each in self.rng.choice([self._some(), self.hosts, self.hosts]) if each in files]
            for host in some:
                self.world.say(f"the syncs of node {host.id} fail")
                files[host].fails_syncs = True
            self._attempt(self.hosts[0], 0.1)
            if self.rng.random() < 0.5:
                self.kill(self.rng.choice([some, self.hosts]))
            for file in files.values():
                file.fails_syncs = False
            self.start(self.hosts)
            self.probe(self.hosts[0])
            self.kill(self.hosts)
            for file in files.values():
                file.cut_power()
        self._restart_all(self.rng.choice([self.hosts, self.majority(some)]))

    def decay(self) -> None:
        """One file after another is corrupt or missing, each when all nodes have a copy. No loss is excused."""
        self.mend()
        hosts = [each for each in self.hosts if self.is_majority(self.others([each]))]
        if self.world.plan.diskless or self.guarantee.has_few_voters:
            return
        for host in hosts[:3]:
            self._wait_for_copies()
            self._busy()
            self.kill(self.rng.choice([[host], self.hosts]))
            self._damage(host)
            self.start(self.hosts)
        self._wait_for_copies()

    def diverge(self) -> None:
        """An operator continues with nodes that lag. The others then return, some of them with a corrupt file."""
        if (sides := self._leave_behind()) is None:
            return
        gone, rest = sides
        if self.rng.random() < 0.6:  # all but one return immediately, with their states but without their facts
            for host in gone[1:]:
                self._damage(host, may_leave_file=False)
            gone, rest = gone[:1], rest + gone[1:]
            self.world.met["only the facts were lost"] += 1
        self.guarantee.copy_lost()
        self.continue_with(rest)
        if self.rng.random() < 0.7:
            self.probe(rest[0])
        if len(rest) > len(gone) and self.rng.random() < 0.5:  # no process remembers the loss
            self.kill(rest)
            self.continue_with(rest)
        for running, host in enumerate(gone, len(rest) + 1):
            if self.rng.random() < 0.4:
                host.corrupt_file(STORE)
            host.start()
            if self.rng.random() < 0.3:
                self.world.until_step()
                self.kill([host])
                host.start()
            if 2 * running > len(self.votes):  # two of four nodes have no quorum
                self.world.insist("a return", partial(_meet, [host, *rest]))
        self._work()

    def overtake(self) -> None:
        """After a recovery, the previous majority runs alone in a later view. Programs call when all have met."""
        if (sides := self._leave_behind()) is None:
            return
        world, (gone, rest) = self.world, sides
        self.continue_with(rest)
        self.probe(rest[0])
        world.insist("the end of all calls", lambda: not world.calls, self.help_out)
        self.guarantee.is_reported = False  # a further acceptance would excuse the loss of the next change
        self.probe(rest[0])
        self.spoil(gone, HUNG)
        self.start(gone)  # they learn the number of the ring, and store nothing
        world.insist("a return", partial(_meet, self.hosts))
        world.insist("the end of all calls", lambda: not world.calls, self.help_out)
        self.kill(self.hosts)
        self.repair(gone)
        self.start(gone)
        world.insist("a later view", lambda: all(each.core.stores[STORE].is_complete for each in gone))
        if self.rng.random() < 0.5:  # the table is then lost or saved
            self.kill(gone) if self.rng.random() < 0.5 else self.leave(gone)
        self.start(self.hosts)
        world.insist("a return", partial(_meet, self.hosts))
        world.met["a recovery was overtaken"] += 1
        self._work()

    def _leave_behind(self) -> tuple[list[SimNode], list[SimNode]] | None:
        """Return a majority with the newest copies, and the other nodes. All are off."""
        self.mend()
        world, quorum = self.world, self.cluster.options.quorum
        is_plain = quorum.policy == "majority" and not quorum.wait_for_all and not self.has_changed_nodes
        if not is_plain or world.plan.diskless or len(self.votes) < 3 or set(self.votes.values()) != {1}:
            return None
        self.probe(self.hosts[0])
        world.insist("the end of all calls", lambda: not world.calls, self.help_out)
        self._wait_for_copies()
        rest = self.others(gone := self.majority())
        self.spoil(rest, HUNG)
        for _ in range(2):  # a crash may let the first write reach a hung disk
            self.probe(gone[0])
        self.kill(self.hosts)
        self.repair(rest)
        return gone, rest

    def _damage(self, host: SimNode, may_leave_file: bool = True) -> None:
        how = "corrupt" if may_leave_file and self.rng.random() < 0.6 else "missing"
        self.world.say(f"the facts of node {host.id} are {how}")
        self.world.met[f"file {how}"] += 1
        if how == "corrupt":
            host.corrupt_file(STORE)
        else:
            host.copies[STORE] = Copy(is_new=False)

    def _wait_for_copies(self) -> None:
        nodes = self.cluster.nodes.values()

        def are_ready() -> bool:
            return _meet(list(nodes)) and all(each.core.stores[STORE].has_copy for each in nodes)

        self.world.insist("the readiness of all nodes", are_ready, self.help_out)


def _meet(hosts: list[SimNode]) -> bool:
    return all(
        each.view and each.view.primary and {host.id for host in hosts} <= {*each.view.nodes} for each in hosts
    )
