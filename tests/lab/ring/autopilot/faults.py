"""What operators and accidents do to the hosts. A plan names the public methods of ``Faults``."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from random import Random

from tests.lab.ring.autopilot.disk import SimDisk
from tests.lab.ring.autopilot.host import Host
from tests.lab.ring.autopilot.member import SimMember
from tests.lab.ring.autopilot.outcome import can_vote
from tests.lab.ring.autopilot.plan import MOST_HOSTS
from tests.lab.ring.autopilot.tasks import Process, Task, Thread
from tests.lab.ring.autopilot.world import World
from tests.lab.ring.simulator.options import SECOND
from vsync.cluster.management.autopilot.duties import HANDOVER_MS

_PORT = 7410
_HANDOVER_STEPS = 4
_AT_STEP = 0.1  #: the chance that the next fault comes early, to meet a durable step of some host


class Faults:
    """Each fault is a thread, which ends when its host runs again or its partition has healed."""

    def __init__(self, world: World) -> None:
        self._world, self._plan = world, world.plan
        self._rng = Random(f"autopilot/faults/{world.plan.seed}")
        self._process = Process(world.scheduler)
        self._vacant: list[str] = []  # addresses that hosts have had
        self._first_secret = world.secret

    def begin(self) -> None:
        """Create the first hosts."""
        for place in range(self._plan.seeds + self._plan.others):
            host = Host(self._world, self._new_address(), place < self._plan.seeds)
            self._world.true_seeds()
            self._world.scheduler.after(self._rng.randint(0, self._plan.start_spread), host.start)
        for _ in range(self._plan.no_vote):  # as a seed it is a founder, and otherwise it joins
            host = Host(self._world, self._new_address(), is_seed=self._rng.random() < 0.5)
            host.no_vote = True
            self._world.scheduler.after(self._rng.randint(0, self._plan.start_spread), host.start)

    def run(self, names: Sequence[str], interval: int) -> None:
        """Let these faults happen, and wait until they are over. Raises ``Violation``."""
        world, coming = self._world, list(reversed(names))
        threads: list[Thread[None]] = []

        def next_fault(chance: float) -> None:
            if coming and self._rng.random() < chance:
                world.note("fault", name := coming.pop())
                threads.append(self._process.spawn(getattr(self, name)()))

        world.on_step = partial(next_fault, _AT_STEP)
        while coming:
            world.advance(int(self._rng.expovariate(1 / interval)))
            next_fault(1.0)
        world.advance(interval)
        while not all(thread.is_done for thread in threads):
            world.advance(SECOND // 4)

    def repair(self) -> None:
        """All seeds can talk: they run, are enough, and know each other and the current secret."""
        world = self._world
        world.is_troubled = False
        world.network.heal()
        while (
            not world.rings and sum(not world.at[seed].no_vote for seed in world.true_seeds()) < self._plan.expect
        ):
            Host(world, self._new_address(), is_seed=True)
        for host in world.hosts.values():
            host.is_seed |= bool(world.rings)  # the first seeds may all be gone
        for host in world.hosts.values():
            host.seeds = None if self._plan.dns else world.true_seeds()
            host.secret = None
            host.start()

    # -- planned operations ------------------------------------------------------------------

    def add(self) -> Task[None]:
        """The new host has the current secret, or the first one."""
        if host := self._new_host(None):
            host.secret = self._rng.choice((self._first_secret, None))
            host.start()
        yield self._duration()

    def stop(self) -> Task[None]:
        yield from self._restart([self._any()])

    def stop_several(self) -> Task[None]:
        hosts = list(self._world.hosts.values())
        yield from self._restart(self._rng.sample(hosts, self._rng.randint(1, len(hosts))))

    def stop_all(self) -> Task[None]:
        yield from self._restart(list(self._world.hosts.values()))

    def scale_down(self) -> Task[None]:
        if host := self._expendable():
            yield from self._stop([host])
            if self._is_expendable(host):
                self._destroy(host)

    def revoke(self) -> Task[None]:
        """The hosts get the new secret only with the repair."""
        if member := self._primary_member():
            for host in self._world.hosts.values():
                host.secret = host.secret or self._world.secret
            call = member.change_secret(self._world.new_key())
            yield from self._process.wait_for(lambda: call.is_done or not member.is_alive, 30 * SECOND)
            yield from self.add()

    def promote(self) -> Task[None]:
        """An operator gives a vote to the youngest standby."""
        if member := self._primary_member():
            for peer in [peer for peer in member.standing.members if not peer.votes][-1:]:
                member.change_nodes("set", node=peer.node, votes=1)
        yield self._duration()

    def withhold(self) -> Task[None]:
        """An operator keeps a member from voting, by a command or by adding the option."""
        if member := self._primary_member():
            if self._rng.random() < 0.5:
                member.daemon.host.no_vote = True
            else:
                member.command("withhold_vote", {"node": None})
        yield self._duration()

    # -- accidents ---------------------------------------------------------------------------

    def kill(self) -> Task[None]:
        host = self._any()
        host.kill()
        yield self._duration()
        host.start()

    def interrupt_handover(self) -> Task[None]:
        """A voter dies, and a member crashes just after one step of the handover has been proposed."""
        world, step = self._world, self._rng.randint(1, _HANDOVER_STEPS)
        members = [(host, host.member) for host in world.hosts.values() if host.member]
        voters = [host for host, each in members if each.standing.node_list.votes.get(each.daemon.id)]
        if not voters:
            return
        (voter := self._rng.choice(voters)).kill()
        reached = world.met["votes proposed"] + step
        if (yield from self._process.wait_for(lambda: world.met["votes proposed"] >= reached, 3000 * HANDOVER_MS)):
            yield self._rng.randint(0, 30_000)
            if member := self._primary_member():
                world.note(member.daemon.host, f"crash at step {step} of a handover")
                member.daemon.host.kill()
                yield self._duration()
                member.daemon.host.start()
        yield self._duration()
        voter.start()

    def replace(self) -> Task[None]:
        """A host dies, and a new one starts, at its address or at another."""
        if old := self._expendable():
            self._destroy(old)
            yield self._duration()
            yield from self.add()

    def wipe(self) -> Task[None]:
        yield from self._rebuild(lambda host: setattr(host, "disk", SimDisk()))

    def forget(self) -> Task[None]:
        """A host loses its node, but still knows that it had one."""
        yield from self._rebuild(_delete_node)

    def renumber(self) -> Task[None]:
        yield from self._rebuild(self._move)

    def clone(self) -> Task[None]:
        """The copy never gets the address of the original: that would be a disk that has gone back in time."""
        original = self._any()
        may_block_founding = original.disk.stored is None and self._world.rules.has_committed(original.disk)
        if (self._plan.reckless or not may_block_founding) and (host := self._new_host(original.disk.copy())):
            self._world.rules.copied(original.disk, host.disk)
            self._world.trace(host, "is a clone of", original)
            host.start()
        yield self._duration()

    def partition(self) -> Task[None]:
        side = [number for number in self._world.hosts if self._rng.random() < 0.4]
        yield from self._cut(side, self._duration())

    def isolate(self) -> Task[None]:
        """One or two hosts keep running alone until the others may have removed them."""
        side = [self._any().number for _ in range(self._rng.choice((1, 1, 2)))]
        yield from self._cut(side, self._plan.remove_after + self._rng.randint(SECOND, 4 * SECOND))

    def expel(self) -> Task[None]:
        """An operator removes a node, which may be running, or may return at another address."""
        host, member = self._expendable(), self._primary_member()
        if host is None or member is None or host.disk.stored is None:
            return
        if self._rng.random() < 0.6:
            host.kill()
        member.change_nodes("remove", node=host.disk.stored.node)
        yield self._duration()
        if not host.is_on and self._rng.random() < 0.5 and self._is_expendable(host):
            self._move(host)
        host.start()

    # -- their parts -------------------------------------------------------------------------

    def _any(self) -> Host:
        return self._rng.choice(list(self._world.hosts.values()))

    def _duration(self) -> int:
        """Outages of members often end just before or after the time for a removal."""
        if self._plan.scaling_faults and self._rng.random() < 0.3:
            return self._plan.remove_after + self._rng.randint(0, 2 * SECOND)
        return self._rng.randint(0, self._rng.choice((SECOND // 5, 2 * SECOND)))

    def _primary_member(self) -> SimMember | None:
        members = [host.member for host in self._world.hosts.values() if host.member]
        primary = [member for member in members if member.standing.primary]
        return self._rng.choice(primary) if primary else None

    def _expendable(self) -> Host | None:
        hosts = [host for host in self._world.hosts.values() if self._is_expendable(host)]
        return self._rng.choice(hosts) if hosts else None

    def _is_expendable(self, host: Host) -> bool:
        """True if a cluster can form, or keep its quorum, without this host's disk and address."""
        world, stored = self._world, host.disk.stored
        if host.number not in world.hosts or len(world.hosts) == 1:
            return False
        if self._plan.reckless and not world.is_gentle:
            return True
        if stored is None:
            return not host.disk.pledge.founding
        ring = world.ring_of(stored)
        node_list = ring.checkers.quorum.node_list or stored.node_list
        others = [each for each in world.hosts.values() if each is not host and can_vote(each, node_list)]
        left = sum(node_list.votes[each.disk.stored.node] for each in others if each.disk.stored)
        return 2 * left > sum(node_list.votes.values())

    def _new_address(self) -> str:
        return f"10.0.0.{next(self._world.numbers)}:{_PORT}"

    def _address_for(self, disk: SimDisk | None) -> str:
        """Return a new address, or that of a dead host. A copy could meet its own node there."""
        if self._vacant and not (disk and disk.is_copy) and self._rng.random() < 0.5:
            return self._vacant.pop(self._rng.randrange(len(self._vacant)))
        return self._new_address()

    def _new_host(self, disk: SimDisk | None) -> Host | None:
        if len(self._world.hosts) >= MOST_HOSTS:
            return None
        return Host(self._world, self._address_for(disk), self._rng.random() < 0.7, disk)

    def _destroy(self, host: Host) -> None:
        host.kill()
        self._world.trace(host, "is destroyed")
        del self._world.hosts[host.number], self._world.at[host.address]
        self._vacant.append(host.address)

    def _move(self, host: Host) -> None:
        old, host.address = host.address, self._address_for(host.disk)
        self._world.at[host.address] = self._world.at.pop(old)
        self._vacant.append(old)

    def _rebuild(self, change: Callable[[Host], None]) -> Task[None]:
        if (host := self._expendable()) is None:
            return
        if self._rng.random() < 0.4:
            yield from self._stop([host])
        if self._is_expendable(host):
            host.kill()
            change(host)
            self._world.trace(host, "is rebuilt")
        yield self._duration()
        host.start()

    def _stop(self, hosts: Sequence[Host]) -> Task[None]:
        spread = self._rng.choice((0, 0, SECOND // 2))
        for host in hosts:
            host.stop()
            yield self._rng.randint(0, spread)
        yield from self._process.wait_for(lambda: not any(host.is_stopping for host in hosts), 60 * SECOND)

    def _restart(self, hosts: Sequence[Host]) -> Task[None]:
        yield from self._stop(hosts)
        yield self._duration()
        for host in hosts:
            host.start()
            yield self._rng.randint(0, SECOND // 4)

    def _cut(self, side: Sequence[int], duration: int) -> Task[None]:
        """Hosts that are created meanwhile reach both sides."""
        network, hosts = self._world.network, self._world.hosts
        self._world.trace("network", "cuts off", side)
        network.partition(side, hosts.keys() - set(side), nodes=hosts)
        yield duration
        self._world.trace("network", "heals")
        network.heal()


def _delete_node(host: Host) -> None:
    if host.disk.pledge.former:
        host.disk = SimDisk(host.disk.pledge, has_history=host.disk.has_history)
