"""An operator who starts and stops hosts, changes the nodes, and repairs what the manual tells them to repair."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from tests.lab.ring.disks.stage import Stage
from tests.lab.ring.simulator.host import SESSION, SimNode
from tests.lab.ring.simulator.machine import SYNC_US
from vsync.types.views import Peer

RID = 1 << 20


class Operator:
    """The steps of which episodes are made. Each lets the simulated time pass that it needs."""

    def __init__(self, world: Stage) -> None:
        self.world, self.cluster, self.rng, self.guarantee = world, world.cluster, world.rng, world.guarantee
        self.is_split = False
        self.has_changed_nodes = False

    @property
    def hosts(self) -> list[SimNode]:
        """All of them, in a random order."""
        return self.rng.sample(list(self.cluster.nodes.values()), len(self.cluster.nodes))

    @property
    def votes(self) -> dict[int, int]:
        """Those of the newest node list that was in force."""
        node_list = self.cluster.checkers.quorum.node_list
        return node_list.votes if node_list else {each.node: each.votes for each in self.hosts[0].config.peers}

    def is_majority(self, hosts: Iterable[SimNode]) -> bool:
        """True if they have more than half of all votes."""
        return 2 * sum(self.votes.get(each.id, 0) for each in hosts) > sum(self.votes.values())

    def majority(self, first: Iterable[SimNode] = ()) -> list[SimNode]:
        """Return a small majority, which has as many of the ``first`` as possible."""
        hosts = list(dict.fromkeys([*first, *self.hosts]))
        return next((hosts[:count] for count in range(len(hosts)) if self.is_majority(hosts[:count])), hosts)

    def others(self, hosts: list[SimNode]) -> list[SimNode]:
        """Return the other hosts."""
        return [each for each in self.hosts if each not in hosts]

    # -- hosts

    def kill(self, hosts: Iterable[SimNode]) -> None:
        """Kill daemons in one instant."""
        hosts = [each for each in hosts if each.up]
        for host in hosts:
            self.world.crashes(host)
            host.crash()
        self.notice(hosts)

    def notice(self, gone: list[SimNode]) -> None:
        """Let the transports see that these processes have ended, which they usually do."""
        for host in self.world.running() if self.rng.random() < 0.7 and not self.is_split else ():
            for each in gone:
                host.peer_gone(each.id)

    def start(self, hosts: Iterable[SimNode]) -> None:
        """Start daemons, together or one after another."""
        pause = self.rng.choice([0, 0, 0.02, 0.3])
        for host in [each for each in hosts if not each.up]:
            host.start()
            self.world.wait(pause * self.rng.random())

    def leave(self, hosts: list[SimNode]) -> None:
        """Stop daemons gracefully."""
        for host in hosts:
            host.leave()
        self.world.insist("the end of a graceful stop", lambda: not any(each.up for each in hosts))

    def split(self, hosts: list[SimNode]) -> None:
        """Cut these hosts off from the others."""
        self.world.say(f"partition of {[each.id for each in hosts]}")
        self.cluster.partition({each.id for each in hosts}, {each.id for each in self.others(hosts)})
        self.is_split = True

    def heal(self) -> None:
        """End a partition."""
        self.cluster.heal()
        self.is_split = False

    def spoil(self, hosts: Iterable[SimNode], fault: str) -> None:
        """Give disks a fault, or make them slow if it is empty. That outlasts their processes."""
        for host in hosts:
            self.world.say(f"the disk of node {host.id} is {fault or 'slow'}")
            if not fault:
                host.repair_store()  # a slow disk finishes the write that was stuck
            host.store_fault = fault
            host.sync_time = SYNC_US if fault else self.rng.choice([3_000, 30_000, self.world.timing.lease])

    def repair(self, hosts: Iterable[SimNode]) -> None:
        """Repair disks."""
        for host in hosts:
            if host.store_fault or host.sync_time > SYNC_US:
                self.world.say(f"the disk of node {host.id} is repaired")
            host.repair_store()

    # -- commands

    def command(self, service: str, verb: str, desk: SimNode | None = None, **args: Any) -> None:
        """Send a command, by default to a member of a primary view, and do not wait for it."""
        if desk := desk or next((each for each in self.hosts if each.view and each.view.primary), None):
            self.world.say(f"{verb} {args} at node {desk.id}")
            self.cluster.disturbed()
            desk.request(SESSION, RID, service, verb, args)

    def change_nodes(self, verb: str, **args: Any) -> None:
        """Change the node list, and wait a while for that."""
        quorum, self.has_changed_nodes = self.cluster.checkers.quorum, True
        before = quorum.node_list
        self.command("nodes", verb, **args)
        if self.world.wait(1, lambda: any(e.core.node_list != before for e in self.world.running())):
            self.world.met[f"nodes: {verb}"] += 1
            self.world.wait(self.rng.choice([0.01, 0.1]))

    def enlist(self, peer: Peer) -> None:
        """Start a new host."""
        node_list = self.cluster.checkers.quorum.node_list
        assert node_list is not None
        self.cluster.enlist(peer, node_list.peers).start()

    def help_out(self) -> None:
        """Do the chores of the workload, and name the members under ``manual``."""
        world, inside = self.world, [each for each in self.hosts if each.view and each.view.primary]
        world.check()
        if inside and self.cluster.options.quorum.policy == "manual" and not self.is_split:
            word, running = inside[0].core.node_list.word, [each.id for each in world.running()]
            if word is not None and set(word.nodes) != set(running):
                self.name_members(inside[0], running)
        if inside:
            world.do_chores(inside[0])

    def name_members(self, desk: SimNode, nodes: list[int]) -> None:
        """Set the members by hand. If the table is lost afterwards, nobody waits for the others."""
        if len(nodes) < len(self.cluster.nodes):
            self.guarantee.cause, self.guarantee.has_named_some = "an operator has named only some nodes", True
        self.command("nodes", "set_view", desk, nodes=sorted(nodes), wait_ms=self.world.timing.lease // 1000)

    def probe(self, host: SimNode) -> None:
        """Make a change until that succeeds, or until the cluster says that it cannot store any."""
        world = self.world
        probes = [world.probe(host)]

        def help_out() -> None:
            self.help_out()
            if probes[-1].outcome:
                probes.append(world.probe(host))

        world.insist(f"a change at node {host.id}", lambda: probes[-1].outcome in world.final_outcomes, help_out)

    def mend(self) -> None:
        """Repair everything, and wait until exactly the nodes of the list run and serve."""
        world, cluster = self.world, self.cluster
        self.heal()
        self.repair(self.hosts)
        self.start(self.hosts)

        def is_calm() -> bool:
            views = [each.view for each in cluster.nodes.values()]
            found = {(view.id, view.primary, view.nodes) for view in views if view}
            is_whole = all(views) and len(found) == 1 and found.pop()[1:] == (True, tuple(cluster.nodes))
            return is_whole and all(each.state == "operational" for each in cluster.nodes.values())

        def tidy() -> None:
            self.help_out()
            for host in [each for each in self.hosts if each.id not in self.votes]:
                host.crash()
                cluster.dismiss(host.id)
            world.forget_removed_hosts()

        world.insist("a view of all nodes", lambda: is_calm() and set(self.votes) == set(cluster.nodes), tidy)
        self.probe(self.hosts[0])
