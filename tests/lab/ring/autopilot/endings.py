"""A mistake or a disaster ends a run that had one healthy cluster.

Most endings lead to two primary views, as the guarantees admit. So they switch the ring's checkers off, and judge
only who runs, who votes and who reports a conflict. A plan names a public method of ``Endings``.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from random import Random
from typing import Any

from tests.lab.ring.autopilot.disk import SimDisk
from tests.lab.ring.autopilot.host import Host
from tests.lab.ring.autopilot.world import World
from tests.lab.ring.simulator.host import SESSION
from tests.lab.ring.simulator.options import SECOND
from vsync.cluster.management.autopilot.duties import HANDOVER_MS
from vsync.testing.evs_views import Violation

_PATIENCE = 30 * SECOND
_CALL = 8 * SECOND  #: for a view change, and a look of a supervisor that has just made a round
_LOOK = SECOND // 4
_FIRST_RID = 1 << 21


class _NotStaged(Exception):
    """The cluster does not allow this ending."""


class Endings:
    """The network is calm, and all hosts have all hosts as their seeds."""

    def __init__(self, world: World) -> None:
        self._world, self._rng = world, Random(f"autopilot/endings/{world.plan.seed}")
        (self._ring,) = world.rings.values()
        self._members = [host for host in world.hosts.values() if _is_primary(host)]

    def run(self, name: str) -> None:
        """Raises ``Violation``."""
        for host in self._world.hosts.values():
            host.leaves_on_stop = False
            if host not in self._members:
                host.kill()
        try:
            getattr(self, name)()
        except _NotStaged:
            name = "not staged"
        self._world.note("operator", f"ending: {name}")

    def removed_hosts_return(self) -> None:
        """They hear the verdict before they start, and stay out when the seed falls silent."""
        survivor, removed = self._override()
        for host in removed:
            host.start()
        for cut_off in [], [survivor]:
            self._cut(cut_off)
            self._world.advance(2 * SECOND)
            if any(host.member for host in removed):
                raise Violation("AUTO-OUT", "a removed host runs although a seed has told it of its removal")

    def removed_hosts_return_unseen(self) -> None:
        """They form a second primary view, which ends when they reach the seed."""
        survivor, removed = self._second_primary()
        if _version(removed[0]) >= _version(survivor):
            raise _NotStaged
        self._cut([])
        self._require(lambda: not any(host.member for host in removed), "AUTO-OUT", "removed hosts keep running")

    def both_sides_remove_each_other(self) -> None:
        """The higher version is not newer, so nobody yields."""
        survivor, removed = self._second_primary()
        self._remove(removed[0], survivor)
        while _version(removed[0]) <= _version(survivor):
            self._rename(removed[0])
        self._meet([survivor], removed)

    def override_beside_the_majority(self) -> None:
        """The overridden node has an outdated list, and takes a later member for removed."""
        outdated, *others = self._rng.sample(self._members, len(self._members))
        newcomer = self._new_host([host.address for host in others])
        self._cut([outdated])
        newcomer.start()
        self._stage(lambda: _is_primary(newcomer) and not _is_primary(outdated))
        self._ring.unwatch()
        self._bootstrap(outdated)
        newcomer.kill()
        newcomer.seeds = [outdated.address]
        self._cut([outdated, newcomer])
        self._world.rules.must_run |= {newcomer.disk}
        outdated.has_other_key = True
        newcomer.start()
        self._require(lambda: bool(newcomer.alarms and outdated.alarms), "AUTO-ALARM", "a verdict is ignored")

    def override_beside_a_standby(self) -> None:
        """Half of the voters are cut off. One more vote would give the rest a quorum that outlasts the override."""
        world, hosts = self._world, list(self._members)
        while len(hosts) <= world.plan.voters:
            hosts.append(self._new_host([host.address for host in self._members]))
            hosts[-1].start()
            self._stage(lambda: all(host.member and host.member.is_ready for host in hosts))
        self._stage(lambda: all(map(_is_primary, hosts)))
        before = _votes(hosts[0])
        voters = [host for host in hosts if host.member and before.get(host.member.daemon.id)]
        if not len(voters) == sum(before.values()) == world.plan.voters:
            raise _NotStaged
        lost = self._rng.sample(voters, len(voters) // 2)
        rest = [host for host in hosts if host not in lost]
        self._cut(lost)
        self._stage(lambda: not any(map(_is_primary, hosts)))
        world.advance(2 * SECOND)  # a later change of the members would cancel the override
        self._ring.unwatch()
        self._bootstrap(desk := self._rng.choice(rest))
        if self._becomes(lambda: _votes(desk) != before, 2 * 1000 * HANDOVER_MS + world.plan.remove_after):
            raise Violation("AUTO-VOTE", f"an overridden view changes the votes {before} to {_votes(desk)}")
        self._stage(lambda: all(map(_is_primary, rest)))

    def second_cluster(self) -> None:
        """New hosts see only each other. Later the seeds of one side, or of both, name the other."""
        new = [self._new_host([]) for _ in range(self._world.plan.expect)]
        for host in new:
            host.seeds = [each.address for each in new]
            host.start()
        self._stage(lambda: all(map(_is_primary, new)))
        while _version(new[0]) <= _version(self._members[0]):
            self._rename(new[0])
        informed = self._rng.choice((new, self._members, [*new, *self._members]))
        for host in informed:
            host.seeds = [each.address for each in (*new, *self._members)]
        self._meet(new, self._members)

    def reinstalled_seeds(self) -> None:
        """All seeds start with empty disks, and name only each other. One of them may have been a member."""
        world, members = self._world, list(self._members)
        new = [self._new_host([]) for _ in range(world.plan.expect)]
        votes = _votes(members[0])
        if len(members) == len(votes) and sum(votes.values()) >= 3 and max(votes.values()) == 1:
            unused = new.pop()
            del world.hosts[unused.number], world.at[unused.address]
            new.insert(0, members.pop(self._rng.randrange(len(members))))
        for host in (*new, *members):
            host.seeds = [each.address for each in new]
        world.advance(world.plan.ask + 4 * SECOND)  # a round shows the members their new seeds
        new[0].kill()
        new[0].disk = SimDisk()
        self._stage(lambda: all(map(_is_primary, members)))
        new[0].start()
        if not self._becomes(lambda: new[0].was_called, _CALL):
            raise Violation("AUTO-CALLED", f"no member has called the missing seed within {_CALL // SECOND} s")
        for host in new:
            host.start()
        world.advance(3 * SECOND)
        for host in members:
            host.kill()
        world.advance(_PATIENCE + 15 * SECOND)
        self._require(lambda: len(world.rings) == 2, "AUTO-FORMS", "a call still prevents the founding")

    def only_node_moves(self) -> None:
        """A clone whose seeds name its silent original waits. The node itself accepts a new address."""
        if len(self._ring.member_rules.node_list.peers) > 1:
            raise _NotStaged
        (host,), world = self._members, self._world
        host.kill()
        clone = Host(world, self._new_address(), is_seed=False, disk=host.disk.copy())
        clone.seeds = [host.address, clone.address]
        clone.start()
        world.advance(2 * SECOND)
        clone.kill()
        del world.hosts[clone.number], world.at[clone.address], world.at[host.address]
        host.address = self._new_address()
        world.at[host.address], host.seeds = host, [host.address]
        host.start()
        self._require(lambda: _is_primary(host), "AUTO-HEALS", "the only node refuses its new address")

    # -- their parts -------------------------------------------------------------------------

    def _override(self) -> tuple[Host, list[Host]]:
        """Give up all members but one, as the manual says. The change of the key silences the ring between them."""
        survivor, *removed = self._rng.sample(self._members, len(self._members))
        for host in self._members:
            host.seeds = [each.address for each in self._members]
        for host in removed:
            host.kill()
        self._stage(lambda: not _is_primary(survivor))
        self._ring.unwatch()
        self._bootstrap(survivor)
        for host in removed:
            self._remove(survivor, host)
        survivor.has_other_key = True
        self._world.rules.must_run |= {survivor.disk}
        self._world.advance(SECOND)
        return survivor, removed

    def _second_primary(self) -> tuple[Host, list[Host]]:
        survivor, removed = self._override()
        self._cut([survivor])
        for host in removed:
            host.start()
        self._stage(lambda: all(map(_is_primary, removed)))
        return survivor, removed

    def _meet(self, one: Sequence[Host], other: Sequence[Host]) -> None:
        self._world.advance(SECOND)
        self._world.rules.must_run |= {host.disk for host in (*one, *other)}
        self._cut([])
        self._require(lambda: all(host.alarms for host in (*one, *other)), "AUTO-ALARM", "a side suspects nothing")

    def _bootstrap(self, host: Host) -> None:
        self._insist(host, lambda: _is_primary(host), "node", "bootstrap", override=True)

    def _remove(self, desk: Host, host: Host) -> None:
        assert host.disk.stored is not None
        node = host.disk.stored.node

        def is_removed() -> bool:
            return _is_primary(desk) and desk.disk.stored is not None and not desk.disk.stored.node_list.peer(node)

        self._insist(desk, is_removed, "nodes", "remove", node=node)

    def _rename(self, host: Host) -> None:
        assert host.disk.stored is not None
        version, node = _version(host), host.disk.stored.node
        self._insist(host, lambda: _version(host) > version, "nodes", "set", node=node, name=f"v{version}")

    def _insist(self, host: Host, is_done: Callable[[], bool], service: str, verb: str, **args: Any) -> None:
        """Repeat a command, because it may be lost with its view."""
        for _ in range(10):
            if is_done():
                return
            if host.member is not None:
                host.member.daemon.ring.disturbed()
                host.member.daemon.request(SESSION, _FIRST_RID + next(self._world.numbers), service, verb, args)
            self._becomes(is_done, 2 * SECOND)
        raise _NotStaged

    def _new_address(self) -> str:
        return f"10.0.1.{next(self._world.numbers)}:7410"

    def _new_host(self, seeds: list[str]) -> Host:
        host = Host(self._world, self._new_address(), is_seed=False)
        host.seeds = seeds
        return host

    def _cut(self, side: Sequence[Host]) -> None:
        network, hosts, numbers = self._world.network, self._world.hosts, {host.number for host in side}
        network.heal()
        network.partition(numbers, hosts.keys() - numbers, nodes=hosts)

    def _becomes(self, condition: Callable[[], bool], time: int) -> bool:
        end = self._world.now + time
        while not condition() and self._world.now < end:
            self._world.advance(_LOOK)
        return condition()

    def _stage(self, condition: Callable[[], bool]) -> None:
        if not self._becomes(condition, _PATIENCE // 3):
            raise _NotStaged

    def _require(self, condition: Callable[[], bool], rule: str, text: str) -> None:
        if not self._becomes(condition, _PATIENCE):
            raise Violation(rule, f"{text} after {_PATIENCE // SECOND} s")


def _is_primary(host: Host) -> bool:
    return host.member is not None and host.member.standing.primary and not host.member.standing.changing


def _votes(host: Host) -> dict[int, int]:
    return dict(host.member.standing.node_list.votes) if host.member else {}


def _version(host: Host) -> int:
    return host.member.standing.node_list.version if host.member else 0
