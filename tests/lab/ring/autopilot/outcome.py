"""AUTO-FORMS and AUTO-HEALS: what must be true some time after the faults have ended, and what is excused."""

from __future__ import annotations

from tests.lab.ring.autopilot.disk import identities
from tests.lab.ring.autopilot.host import Host
from tests.lab.ring.autopilot.ring import Ring
from tests.lab.ring.autopilot.world import World
from tests.lab.ring.simulator.options import SECOND
from vsync.ring.state_record import StateRecord
from vsync.testing.evs_views import Violation
from vsync.types.node_list import NodeList

PATIENCE = 60 * SECOND  #: a probation of the roll call and several removals fit into it
_LOOK = SECOND // 4
_DOUBT = 3 * SECOND  #: an excuse must last this long, because a change may still be in flight


def await_outcome(world: World) -> bool:
    """Run until one cluster has all hosts. Return false if that needs an operator. Raises ``Violation``."""
    deadline, unexcused_at = world.now + PATIENCE, world.now
    while missing := _missing(world):
        if not (excuse := _excuse(world)):
            unexcused_at = world.now
        elif world.now >= unexcused_at + _DOUBT:
            world.note("outcome", f"needs an operator: {excuse}")
            return False
        if world.now >= deadline and not excuse:
            text = f"{PATIENCE // SECOND} s after the last fault, {missing}"
            has_formed = any(ring.member_rules.last for ring in world.rings.values())
            raise Violation("AUTO-HEALS" if has_formed else "AUTO-FORMS", text)
        world.advance(_LOOK)
    world.note("outcome", "one cluster")
    return True


def can_vote(host: Host, node_list: NodeList) -> bool:
    """True if the disk has a node of this list, at its address, that has been in a primary view."""
    disk = host.disk
    if disk.stored is None or disk.identity not in identities(node_list) or disk.files.record is None:
        return False
    has_begun = StateRecord.decode(disk.files.record).last_primary.seq > 0
    return has_begun and disk.stored.own.addresses == (host.address,)


def _missing(world: World) -> str:
    if len(world.rings) != 1:
        return f"there are {len(world.rings)} clusters"
    (ring,) = world.rings.values()
    if not ring.checkers.quorum.chain or not (node_list := ring.member_rules.node_list).is_managed:
        return "the founding is not complete"
    hosts = [host for host in world.hosts.values() if not _is_shut_out(ring, host)]
    for host in hosts:
        if host.member is None:
            return f"{host} runs no node: {host.why}"
        standing = host.member.standing
        if not standing.primary or standing.changing or standing.node_list != node_list or host.is_stopping:
            return f"{host} is not in the primary view: {standing.why}"
        if len(standing.present) != len(hosts):
            return f"{host} has the members {standing.present}"
    members = {host.member.daemon.id for host in hosts if host.member}
    return _wrong_nodes(world, ring, members) if members else "no host runs a node"


def _wrong_nodes(world: World, ring: Ring, members: set[int]) -> str:
    """A member may lack its vote as one of two, or beside an absent voter whose vote cannot be handed over."""
    node_list, plan = ring.member_rules.node_list, world.plan
    votes = node_list.votes
    absent, members = votes.keys() - members, members & ring.member_rules.votes.may_vote(node_list)
    for host in world.hosts.values():
        if (
            host.no_vote
            and host.member
            and host.member.daemon.id in members
            and len(members) > max(plan.least_voters, 3)
        ):
            return f"{host} has --no-vote, and may still vote"
    autopilot = ring.stores[node_list.key_store].autopilot
    assert autopilot is not None
    if resigned := {row.who for row in autopilot.stopping if row.resigned} & identities(node_list):
        return f"the nodes {sorted(resigned)} have resigned, and are still listed"
    for node in absent if plan.remove_after else ():
        other_voters = sum(1 for each in votes if votes[each] and each != node)
        if not votes[node] or other_voters >= plan.least_voters or len(members) >= max(plan.least_voters, 3):
            return f"node {node} is dead and is not removed; the votes are {votes}"
    chosen = ring.member_rules.votes.by_operator & members
    voters = chosen.union(sorted(members, key=lambda node: (node not in chosen, node))[: plan.voters or None])
    is_right = all(votes[node] == (node in voters) for node in members)
    may_lack_votes = any(votes[node] for node in absent) and len(members) < plan.least_voters
    if len(members) >= 3 and not is_right and not may_lack_votes:
        return f"the votes of the members {sorted(members)} stay {votes}"
    return ""


def _is_shut_out(ring: Ring, host: Host) -> bool:
    """True if an operator has removed the host's node, or if the host is refused because it never votes."""
    rules = ring.member_rules
    is_refused = host.member is None and rules.votes.may_refuse(host, rules.node_list)
    return is_refused or host.disk.identity in rules.expelled


def _excuse(world: World) -> str:
    if len(world.rings) > 1:
        return "two clusters, in the stated case"
    ring = next(iter(world.rings.values()), None)
    if ring is None or ring.member_rules.last is None:
        return _excuse_for_founding(world)
    return "half of the votes are lost" if _lacks_majority(world, ring) else ""


def _excuse_for_founding(world: World) -> str:
    hosts, places = world.hosts.values(), world.rules.places
    addresses = {host.disk: host.address for host in hosts}
    if world.rules.has_cloned_founder:
        return "a committed host was cloned"
    for cluster in world.rings:
        if any(addresses.get(disk) != address for disk, address in places[cluster].items()):
            return "a committed host has lost its disk or its address"
    # Until the proposer has a node, it withdraws if another founder is lost. It is the first to commit.
    proposers = {next(iter(places[each.cluster])) for host in hosts if (each := host.disk.pledge.founding)}
    return "a proposer has lost its disk" if proposers - addresses.keys() else ""


def _lacks_majority(world: World, ring: Ring) -> bool:
    """A change that no primary view has confirmed or discarded needs a majority of its node list, too."""
    hosts, current = world.hosts.values(), ring.member_rules.node_list
    if any(host.member and host.member.standing.primary for host in hosts):
        return False
    records = [StateRecord.decode(host.disk.files.record) for host in hosts if host.disk.files.record]
    stored = [each.node_list for each in records] + [v.node_list for each in records for v in each.pending_views]
    for node_list in (current, *(each for each in stored if each and each.version > current.version)):
        voters = {host.disk.stored.node for host in hosts if host.disk.stored and can_vote(host, node_list)}
        if 2 * sum(node_list.votes[node] for node in voters) <= sum(node_list.votes.values()):
            return True
    return False
