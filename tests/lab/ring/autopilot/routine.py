"""Routine operations, which an orchestrator does one after another. It looks only at the readiness of each host."""

from __future__ import annotations

from collections.abc import Sequence
from random import Random

from tests.lab.ring.autopilot.host import Host
from tests.lab.ring.autopilot.outcome import PATIENCE
from tests.lab.ring.autopilot.plan import MOST_HOSTS
from tests.lab.ring.autopilot.tasks import Process, Task
from tests.lab.ring.autopilot.world import World
from tests.lab.ring.simulator.options import SECOND
from vsync.cluster.management.autopilot.duties import HANDOVER_MS
from vsync.testing.evs_views import Violation

_ROLLED = 3  #: hosts in one rollout
_LARGEST, _SMALLEST = 12, 3  #: hosts in a cluster that grows and shrinks


class Routine:
    """A plan names the public methods. Nothing else goes wrong meanwhile, so the quorum must last."""

    def __init__(self, world: World) -> None:
        self._world, self._plan = world, world.plan
        self._rng = Random(f"autopilot/routine/{world.plan.seed}")
        self._process = Process(world.scheduler)
        self._spare: list[Host] = []  # the hosts that stood by at the beginning

    def run(self, names: Sequence[str]) -> None:
        """Do nothing unless the cluster is at its full strength. Raises ``Violation``."""
        world = self._world
        (ring,) = world.rings.values()
        votes = ring.member_rules.node_list.votes
        nodes = [host.member.daemon.id for host in world.hosts.values() if host.member]
        running = [votes[node] for node in nodes if node in votes]  # a removed node runs until a seed tells it
        is_sound = len(running) == len(world.hosts) and sum(running) == sum(votes.values())
        if not is_sound or max(votes.values()) > 1 or sum(votes.values()) < max(self._plan.least_voters, 3):
            return
        world.is_routine = True
        thread = self._process.spawn(self._in_turn(names))
        while not thread.is_done:
            world.advance(SECOND // 4)
        world.is_routine = False

    def replace_hosts(self) -> Task[None]:
        """Each host stops before its successor starts, which may get the same address."""
        for old in self._some_hosts():
            yield from self._take_down(old)
            old.kill()  # a start that was scheduled before the routine may have come meanwhile
            del self._world.hosts[old.number], self._world.at[old.address]
            yield from self._bring_up(self._new_host(old.address if self._rng.random() < 0.3 else None))
        self._spare = []

    def restart_hosts(self) -> Task[None]:
        for host in self._some_hosts():
            yield from self._take_down(host)
            yield from self._bring_up(host)

    def add_standbys(self) -> Task[None]:
        while self._plan.voters and len(self._world.hosts) < min(self._plan.voters + 3, MOST_HOSTS):
            yield from self._bring_up(self._new_host(None))
        self._spare = self._standbys()

    def lose_standbys(self) -> Task[None]:
        """Those that have stood in for a restarted voter must have given their votes back."""
        voters_may_leave = self._plan.leave_on_stop and self._plan.least_voters < self._plan.voters
        for host in self._spare if self._spare and not voters_may_leave else self._standbys():
            host.kill()
            self._world.note(host, "standby is lost")
            del self._world.hosts[host.number], self._world.at[host.address]
        self._spare = []
        yield 2 * SECOND

    def stop_voters(self) -> Task[None]:
        """The cluster is scaled down in one step, and the orchestrator happens to choose voters."""
        standbys = self._standbys()
        voters = [host for host in self._world.hosts.values() if host not in standbys]
        leaving = self._rng.sample(voters, min(self._rng.randint(2, 3), len(standbys)))
        for host in leaving:
            host.stop()
        yield from self._process.wait_for(lambda: not any(host.is_on for host in leaving), PATIENCE)
        for host in leaving:
            del self._world.hosts[host.number], self._world.at[host.address]
        self._spare = []
        yield 2 * SECOND

    def stop_voters_in_turn(self) -> Task[None]:
        """So many voters never return that the others have no majority. The next stop may meet a handover."""
        standbys = self._standbys()
        voters = [host for host in self._world.hosts.values() if host not in standbys]
        for host in self._rng.sample(voters, min((len(voters) + 1) // 2, len(standbys))):
            host.leaves_on_stop = False
            yield from self._stop_for_good(host)
            yield self._rng.randint(0, SECOND // 4) + self._rng.choice((0, 0, 1000 * HANDOVER_MS - SECOND // 8))
        self._spare = []
        yield 2 * SECOND

    def stop_all_together(self) -> Task[None]:
        """The signals come within a second, often to the voters first. The same voters should bring it back."""
        (ring,), hosts = self._world.rings.values(), list(self._world.hosts.values())
        yield from self._await_votes()
        before = ring.member_rules.node_list.votes
        self._world.is_routine = False  # the last hosts may lose the quorum before they are told to stop
        gap = self._rng.randint(0, SECOND // len(hosts))
        for host in self._rng.choice((hosts, self._rng.sample(hosts, len(hosts)))):
            host.leaves_on_stop = False
            host.stop()
            yield gap
        yield from self._process.wait_for(lambda: not any(host.is_on for host in hosts), PATIENCE)
        after = ring.member_rules.node_list.votes
        if any(after.get(node, 0) != before.get(node, 0) for node in {*before, *after}):  # a dead standby may go
            raise Violation("AUTO-STANDBY", f"a stop of all nodes has changed the votes {before} to {after}")

    def grow_and_shrink(self) -> Task[None]:
        """Hosts start three at a time, and then stop permanently, one at a time."""
        hosts = self._world.hosts
        while len(hosts) < _LARGEST:
            new = [self._new_host(None) for _ in range(min(3, _LARGEST - len(hosts)))]
            for host in new:
                host.start()
            for host in new:
                yield from self._bring_up(host)
        while len(hosts) > _SMALLEST:
            yield from self._stop_for_good(self._rng.choice(list(hosts.values())))
            yield from self._await_votes()

    def _stop_for_good(self, host: Host) -> Task[None]:
        host.stop()
        yield from self._process.wait_for(lambda: not host.is_on, PATIENCE)
        yield SECOND // 200  # the network drops the frames of a host that no longer exists, even its goodbye
        del self._world.hosts[host.number], self._world.at[host.address]

    def _await_votes(self) -> Task[None]:
        """Wait until exactly the running hosts are members, and have all votes."""
        (ring,), hosts = self._world.rings.values(), self._world.hosts

        def have_settled() -> bool:
            view, node_list = ring.member_rules.last, ring.member_rules.node_list
            members, voters = view.nodes if view else (), {node for node, votes in node_list.votes.items() if votes}
            has_surplus = sum(node_list.votes.values()) > min(len(voters), self._plan.voters or len(voters))
            return len(members) == len(hosts) and voters <= set(members) and not has_surplus

        yield from self._process.wait_for(have_settled, PATIENCE)

    def _in_turn(self, names: Sequence[str]) -> Task[None]:
        for name in names:
            self._world.note("routine", name)
            yield from getattr(self, name)()

    def _some_hosts(self) -> list[Host]:
        """The oldest hosts are usually the voters."""
        hosts = list(self._world.hosts.values())[:_ROLLED]
        return self._rng.sample(hosts, len(hosts))

    def _standbys(self) -> list[Host]:
        members = {host: host.member for host in self._world.hosts.values() if host.member}
        return [host for host, each in members.items() if not each.standing.node_list.votes.get(each.daemon.id)]

    def _new_host(self, address: str | None) -> Host:
        host = Host(self._world, address or f"10.0.0.{next(self._world.numbers)}:7410", is_seed=True)
        host.is_outdated = False
        return host

    def _take_down(self, host: Host) -> Task[None]:
        """The host is often away for just as long as it takes until a handover begins."""
        self._rng.choice((host.stop, host.kill))()
        yield from self._process.wait_for(lambda: not host.is_on, PATIENCE)
        yield self._rng.randint(0, SECOND) + self._rng.choice((0, 1000 * HANDOVER_MS, 1000 * HANDOVER_MS + SECOND))

    def _bring_up(self, host: Host) -> Task[None]:
        host.start()
        if not (yield from self._process.wait_for(lambda: bool(host.member and host.member.is_ready), PATIENCE)):
            raise Violation("AUTO-HEALS", f"{host} does not become ready")
        self._world.note(host, "is ready")
