"""The faults of a seed, one episode after another. What an episode leaves broken meets the next ones."""

from __future__ import annotations

from tests.lab.ring.disks.operator import Operator
from tests.lab.ring.simulator.host import SimNode
from tests.lab.ring.simulator.machine import FULL, HUNG, SYNC_US
from vsync.types.views import Peer


class Faults(Operator):
    """Each public method without arguments is an episode of ``plan.EPISODES``."""

    def play(self) -> None:
        """Play the whole seed. Raises ``Violation``."""
        world, plan = self.world, self.world.plan
        for host in self.hosts:
            host.has_state_dir, host.former = host.id not in plan.diskless, plan.upgrades
            host.is_temporary = plan.options.seed % 2 == 0
        self.start(self.hosts)
        if plan.upgrades or self.rng.random() < 0.9:  # otherwise the faults meet the first views
            self.mend()
        if plan.upgrades:
            self._upgrade()
        for episode in plan.episodes:
            world.say(f"-- {episode}")
            world.met[episode] += 1
            getattr(self, episode)()
            world.check()
            self._relent()
        world.say("-- the end")
        self.mend()
        world.insist("the end of all calls", lambda: not world.calls, self.help_out)
        self.probe(self.hosts[0])
        world.wait(0.1)
        world.audit(self.hosts[0])
        world.insist("the last result", lambda: not world.calls, self.help_out)
        world.check()
        world.insist("the last write", world.have_disks_all_rows, self.help_out)

    def _relent(self) -> None:
        """Repair some of what is broken."""
        if self.rng.random() < 0.25:
            self.mend()
            return
        if self.is_split and self.rng.random() < 0.5:
            self.heal()
        self.repair(each for each in self.hosts if self.rng.random() < 0.2)
        self.start(each for each in self.hosts if self.rng.random() < 0.3)

    def _busy(self, hosts: list[SimNode] | None = None) -> None:
        """Start calls, and stop in the middle of them."""
        self.world.burst(hosts or ())
        self.world.until_step()

    def _work(self, leases: float = 0) -> None:
        """Let the programs read, and make some changes. If a majority works, that must be possible."""
        world, rng = self.world, self.rng
        if not (running := world.running()):
            return
        quorum = self.cluster.options.quorum
        healthy = [e for e in running if self._can_store(e)]
        is_plain = quorum.policy == "majority" and not quorum.wait_for_all and not self.has_changed_nodes
        world.audit(rng.choice(running), 3)
        if is_plain and not self.is_split and self.is_majority(healthy) and rng.random() < 0.6:
            world.met["a majority must continue"] += 1
            self.probe(rng.choice(running))
        else:
            world.wait(leases or rng.choice([0.1, 0.6, self._recovery, self._recovery]), lambda: not world.calls)
        if rng.random() < 0.7:
            world.audit(rng.choice(running), 2)
            world.burst()
            world.wait(0.1)

    def _can_store(self, host: SimNode) -> bool:
        return not host.store_fault and self.guarantee.has_copy(host)

    @property
    def _recovery(self) -> float:
        """The leases after which a lost table usually serves again."""
        return 2.2 + 1.1 * self.world.timing.keep / self.world.timing.lease

    def _some(self) -> list[SimNode]:
        return self.hosts[: self.rng.choice([1, self.rng.randint(1, len(self.cluster.nodes))])]

    def _behind(self) -> list[SimNode]:
        return [each for each in self.hosts if each.store_fault or each.sync_time > SYNC_US or not each.up]

    # -- single faults

    def power_cut(self) -> None:
        """All nodes crash. All return, or a majority, preferably with the oldest copies."""
        self._busy()
        behind = self._behind()
        self.kill(self.hosts)
        self.heal()
        self.repair(each for each in self.hosts if self.rng.random() < 0.6)
        self.world.wait(self.rng.choice([0, 0.05, 1]))
        self.start(self.rng.choice([self.hosts, self.majority(), self.majority(behind), self.majority(behind)]))
        self._work()

    def crash(self) -> None:
        """Some nodes crash, perhaps between two outputs."""
        self._busy()
        if self.rng.random() < 0.5:
            self.kill(self._some())
        else:
            for host in (some := self._some()):
                host.crash_soon()
            self.world.wait(1, lambda: not any(each.up for each in some))
        self._work()

    def stop(self) -> None:
        """Some or all nodes stop gracefully, and most of them return."""
        self._busy()
        self.leave(some := self.rng.choice([self.hosts, self._some()]))
        self.start(each for each in some if self.rng.random() < 0.8)
        self._work()

    def partition(self) -> None:
        """The network splits, and programs call on both sides."""
        self._busy()
        self.split(some := self._some())
        self.world.burst()
        if self.cluster.options.quorum.policy == "manual" and (rest := self.others(some)) and rest[0].up:
            self.name_members(rest[0], [each.id for each in rest if each.up])
        self._work()

    def reform(self) -> None:
        """Views change in the middle of calls, perhaps in quick succession."""
        for _ in range(self.rng.randint(1, 4)):
            self._busy()
            for host in [each for each in self.hosts if each.up][:1]:
                self.cluster.disturbed()
                host.reform()
            self.world.wait(self.rng.choice([0.003, 0.02, 0.1]))
        self._work()

    def sicken(self) -> None:
        """Some disks become slow, hung or full."""
        self._busy()
        self.spoil(self._some(), self.rng.choice(["", HUNG, FULL]))
        self._work(0.6)

    def lose(self) -> None:
        """Some nodes return without their disk, or without the file of the store."""
        self._busy()
        some, behind = self._some(), self._behind()
        self.kill(self.rng.choice([some, self.hosts]))
        for host in some:
            is_whole = self.rng.random() < 0.4
            self.world.say(f"node {host.id} loses its {'disk' if is_whole else 'copy'}")
            host.lose_disk() if is_whole else host.lose_copies()
            self.guarantee.copy_lost()
        self.repair(self.hosts)
        self.start(self.rng.choice([self.hosts, self.majority([*some, *behind])]))
        self._work()

    def vote(self) -> None:
        """Votes change, also to and from those of a standby."""
        for _ in range(self.rng.randint(1, 3)):
            self._busy()
            node, votes = self.rng.choice(sorted(self.votes.items()))
            self.change_nodes("set", node=node, votes=max(votes + self.rng.choice([-1, 1]), 0))

    def resize(self) -> None:
        """A node is added or removed."""
        self._busy()
        node_list = self.cluster.checkers.quorum.node_list
        if node_list is not None and len(self.cluster.nodes) < 5 and self.rng.random() < 0.6:
            node = 1 + max([*self.cluster.nodes, *node_list.nodes, *node_list.removed_ids])
            self.enlist(peer := Peer(node, f"n{node}", (f"127.0.0.1:{7000 + node}",), self.rng.choice([0, 1, 1])))
            self.change_nodes("add", node=node, name=peer.name, addresses=list(peer.addresses), votes=peer.votes)
        elif len(self.votes) > 2:
            self.change_nodes("remove", node=self.rng.choice(sorted(self.votes)))
        self._work(0.6)

    def replace(self) -> None:
        """A host is destroyed, and a new one takes its place. Its disk may be full from the start."""
        self.mend()
        host = self.hosts[0]
        if self.is_majority(self.others([host])):
            self._busy()
            self.kill([host])
            host.lose_disk()
            self.guarantee.copy_lost()
            self.spoil([host], self.rng.choice(["", FULL]))
            self.world.wait(1)
            self.change_nodes("replace", node=host.id)
            self.start([host])
            self._work(0.6)

    def configure(self) -> None:
        """The quorum policy changes."""
        self._busy()
        policy, breaks_ties = self.rng.choice(["majority", "last_man_standing"]), self.rng.random() < 0.5
        self.guarantee.has_few_voters |= policy != "majority"
        self.change_nodes("configure", settings={"quorum.policy": policy, "quorum.auto_tie_breaker": breaks_ties})

    def override(self) -> None:
        """Most hosts are destroyed, and an operator continues with the rest. The others return with new disks."""
        self.mend()
        gone = self.majority()
        if not (rest := self.others(gone)):
            return
        self.spoil(rest, self.rng.choice(["", HUNG]))
        self._busy()
        self.kill(self.rng.choice([gone, self.hosts]))
        for host in gone:
            host.lose_disk()
        self.guarantee.copy_lost()
        self.repair(self.hosts)
        self.continue_with(rest)
        self._work()

    def continue_with(self, rest: list[SimNode]) -> None:
        """Start these hosts, and override the quorum."""
        self.start(rest)
        self.world.wait(1)

        def is_primary() -> bool:
            return all(
                each.view and each.view.primary and not each.core.stores[self.world.store].waits_for_copies
                for each in rest
            )

        self.guarantee.cause = "an operator has overridden the quorum"
        self.world.insist(
            "an override", is_primary, lambda: self.command("node", "bootstrap", rest[0], override=True)
        )

    # -- releases

    def _upgrade(self) -> None:
        """Upgrade one node after another, calmly or between other faults."""
        is_calm = self.rng.random() < 0.6
        for host in [each for each in self.hosts if each.former]:
            self._busy()
            if not is_calm:
                self.rng.choice([self.power_cut, self.crash, self.sicken, self._work])()
            self._restart(host, is_former=False)
            if is_calm:
                self._regroup()

    def _restart(self, host: SimNode, is_former: bool) -> None:
        self.leave([host])
        host.former = is_former
        host.start()

    def _regroup(self) -> None:
        """Wait until each node serves, as the manual demands between two restarts."""
        self.mend()
        for host in self.hosts:
            self.probe(host)

    def downgrade(self) -> None:
        """Some nodes go back to the last release, and are then upgraded again."""
        self._regroup()
        for host in self._some():
            self._restart(host, is_former=True)
            self._regroup()
        self._upgrade()

    # -- sequences that independent faults seldom give

    def _restart_all(self, returning: list[SimNode]) -> None:
        self.kill(self.hosts)
        self.heal()
        self.repair(self.hosts)
        self.start(returning)
        self._work()

    def _attempt(self, host: SimNode, leases: float) -> None:
        """Make a change, which need not be possible."""
        call = self.world.probe(host)
        self.world.wait(leases, lambda: call.outcome)

    def split_disks(self) -> None:
        """Changes reach one disk only. After a crash that node returns with others, and after the next one not."""
        self.mend()
        lucky, *rest = self.hosts
        self._work(0.1)
        self.spoil(rest, FULL)
        self.world.burst()
        self._attempt(self.hosts[0], 0.1)
        self.kill(self.hosts)
        if self.rng.random() < 0.5:  # the others continue with lower positions
            self.repair(rest)
            self.start(rest)
            self._attempt((rest or [lucky])[0], self._recovery + 1)
            self._restart_all([lucky, *rest])
        else:
            self.start(self.majority([lucky]))
            self.world.wait(self._recovery)
            self.world.audit(lucky, 6)
            self.world.wait(0.1)
            self._restart_all(rest)

    def outvote(self) -> None:
        """The nodes whose disks are full get most of the votes, and they alone return after a crash."""
        self.mend()
        good = self.majority()
        self.spoil(bad := self.others(good), FULL)
        self._attempt(good[0], 0.3)
        self._work(0.3)
        for _ in range(4 if bad else 0):
            if not self.is_majority(bad):
                host, step = self.rng.choice([(bad[0], 1), (max(good, key=lambda e: self.votes.get(e.id, 0)), -1)])
                self.change_nodes("set", node=host.id, votes=max(self.votes.get(host.id, 0) + step, 0))
        self._restart_all(self.majority(bad))

    def shrink(self) -> None:
        """Nodes fail one by one, and rejoin with full disks. After a crash they return without the others."""
        self.mend()
        gone = sorted(self.cluster.nodes.values(), key=lambda each: -each.id)[: len(self.cluster.nodes) // 2 + 1]
        for host in gone:
            self.kill([host])
            self.world.wait(1)
        self._attempt(self.cluster[min(self.cluster.nodes)], 0.5)
        self._work(0.5)
        self.spoil(gone, FULL)
        self.start(gone)
        self.world.wait(0.5)
        self._restart_all(gone)

    def strand(self) -> None:
        """One node applies changes that no disk takes, and is cut off. The others crash, and all meet again."""
        self.mend()
        rest = self.others(alone := self.hosts[:1])
        self.spoil(alone, HUNG)
        self._attempt(alone[0], 0.1)
        self.spoil(rest, self.rng.choice([HUNG, FULL]))
        self._attempt(alone[0], 0.05)
        self.split(alone)
        self.world.burst(self.rng.choice([alone, rest]))
        self.world.wait(1)
        self.kill(self.rng.choice([rest, rest, self.hosts]))
        self.repair(rest)
        self.heal()
        self.start(self.hosts)
        self._work()
