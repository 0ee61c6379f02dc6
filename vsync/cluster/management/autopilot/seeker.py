"""Decides what a host does next to become a node, from its disk and one round of greetings. No I/O.

A host only reads what the others say about themselves, and changes only its own disk. Each decision is one durable
step, so the host may crash between any two.

Founding is a two-phase commit:

1. Each newcomer reports the hosts that it *sees*: itself and all its seeds, if all of them are newcomers.
2. If all these hosts see each other alike, the one with the lowest id proposes a founding, and commits to it.
3. Each other host commits to the proposal, if it still sees exactly the proposed hosts.
4. When all have committed, the proposer becomes a node. If anything changes before that, it withdraws instead.
5. The others become nodes when they meet a node of the proposed cluster.

Invariants:

- A host is committed to at most one founding, and becomes a founding node at most once.
- The first primary view needs all founding nodes (``vsync.quorum.policy``). So two clusters share no founder, and
  no founder had a seed outside its own founding.
- A host that a member with a quorum has called lately takes part in no founding, whatever its seeds are.
- A host that has been a node never again says that it is a newcomer.
- A host gives up a commitment only if the founding cannot be completed, or if another cluster exists already.
- A host replaces its node only with one that a primary view has admitted.
- Only a newer node list stops a node that has a quorum. Silence neither stops nor releases a node.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

from vsync.cluster.keystore.autopilot import VOTERS, Autopilot, Identity
from vsync.cluster.keystore.contents import KeyStore
from vsync.cluster.keystore.folder import StoredNode
from vsync.cluster.management.autopilot.greetings import (
    Former,
    Founder,
    Founding,
    Greeting,
    Newcomer,
    Running,
    Verdict,
)
from vsync.cluster.management.autopilot.rules import entry_number, free_name
from vsync.helpers.shapes import fits
from vsync.transport.cluster_key import ClusterKey
from vsync.types.node_list import MAX_BYTES, NodeList, Peer
from vsync.types.settings import Settings
from vsync.types.status.node import ConflictKind

#: By address: the greeting, or the reason why there is none.
Answers = Mapping[str, Greeting | str]

#: Room in the node list for the digest of the key store, and for nodes that replace the founders.
_SPARE_BYTES = 1024


@dataclass(frozen=True, slots=True)
class Pledge:
    """What a host has stored about its search."""

    host: bytes = b""  #: its id, stored before any other host relies on it
    founding: Founding | None = None  #: to which it is committed
    former: bool = False  #: it has been a node


class Own(NamedTuple):
    """What the host is now, and what it was told."""

    cluster: str
    terms: str  #: see ``Newcomer.terms``
    name: str
    addresses: tuple[str, ...]  #: at which other hosts reach it now
    autopilot: Autopilot  #: for a cluster that it proposes; ``expect`` is 0 if it must not found one
    aliases: tuple[str, ...] = ()  #: see ``Newcomer.aliases``
    no_vote: bool = False  #: the host never votes
    caller: str = ""  #: the address of a member with a quorum that has called this host lately


class Wait(NamedTuple):
    """Ask again later."""

    why: str


class Store(NamedTuple):
    """Write this pledge durably, before any greeting shows it."""

    pledge: Pledge


class Found(NamedTuple):
    """Write the files of a founding node. It has to wait for lease and keep time before its first grant."""

    node: StoredNode


class Enter(NamedTuple):
    """Make the request at one of these members, and write the node that it returns."""

    members: tuple[str, ...]  #: ascending by node id
    request: dict[str, Any]
    verb: str = "enter"


class Move(NamedTuple):
    """Write these addresses into the files of the cluster's only node."""

    addresses: tuple[str, ...]


class Run(NamedTuple):
    """Run the node that is on the disk."""


class Stop(NamedTuple):
    """Stop the running node, and search again."""

    is_final: bool  #: an operator has removed it, so the host will stay out


Step = Wait | Store | Found | Enter | Move | Run


class Seeker:
    """One process of a host. ``new_id`` returns random bytes, and ``new_store`` a key store with new keys.

    The attributes ``pledge`` and ``stored`` must be kept equal to the disk.
    """

    def __init__(
        self,
        pledge: Pledge,
        stored: StoredNode | None,
        new_id: Callable[[], bytes],
        new_store: Callable[[], KeyStore],
    ) -> None:
        self.pledge, self.stored = pledge, stored
        self._new_id, self._new_store = new_id, new_store
        # It is not stored until it is needed, so that copies of a machine image do not share it.
        self._unstored_id = new_id()
        self._sees: tuple[bytes, ...] = ()
        self._announced: list[str] = []  # the addresses that the newcomers among the seeds have given as their own
        self._newest: Running | None = None  # the greeting with the newest node list that this process has heard
        self.suspected: dict[str, ConflictKind] = {}  #: by address, in the last ``review``
        #: Those that the one before has shown too. A seed may not have noticed yet that its view has ended.
        self.conflicts: dict[str, ConflictKind] = {}

    @property
    def host(self) -> bytes:
        """The id by which the other hosts know this one."""
        return self.pledge.host or self._unstored_id

    @property
    def is_dismissed(self) -> bool:
        """True if a seed has proved that the node on the disk is no longer in the cluster."""
        seed, stored = self._newest, self.stored
        return seed is not None and stored is not None and is_newer(seed, stored) and dismisses(seed, stored)

    def question(self, own: Own, address: str, has_quorum: bool = False) -> dict[str, Any]:
        """Return the arguments of ``hello``. The other side may not ask this host, so they tell it what matters."""
        kind = self.conflicts.get(address)
        told = {"conflict": (own.addresses[0], kind)} if kind else {}
        member = {"member": (own.cluster, own.addresses[0])} if has_quorum else {}
        return {"host": self.host, "was": self._identity or Identity(0, 0), **told, **member}

    def calling_member(self, own: Own, question: Mapping[str, Any]) -> str:
        """Return the caller's address if it has a quorum. A cluster with another name is meant to be separate."""
        cluster, address = question["member"] if fits(question, {"member": (str, str)}) else (None, "")
        return address if cluster == own.cluster else ""

    def greeting(self, own: Own) -> Greeting:
        """Return what to answer while no node runs on this host."""
        if self.pledge.former or self.stored is not None:
            return Former()
        options = own.aliases, own.autopilot.voters, own.no_vote
        sees = () if own.caller else self._sees  # the proposer may decide before this host's next round
        return Newcomer(own.terms, self._founder(own), sees, self.pledge.founding, *options)

    def also_ask(self) -> list[str]:
        """Return the addresses that matter besides the seeds: of the other founders, or of all known nodes."""
        if self.stored is not None:
            return [peer.addresses[0] for peer in self.stored.node_list.peers]
        if founding := self.pledge.founding:
            others = [peer for peer in founding.first.node_list.peers if peer != founding.node_of(self.host).own]
            return [*self._announced, *(peer.addresses[0] for peer in others)]
        return self._announced

    def trusted(self, given: ClusterKey | None) -> list[ClusterKey]:
        """Return the join secrets to ask with. That of the key store may be newer; a revoked one is not trusted."""
        known = (self.stored and self.stored.store.autopilot) or Autopilot(None, 0)
        return [key for key in (given, known.secret) if key and key.fingerprint not in known.revoked]

    def is_enough(self, own: Own, answer: Greeting | str) -> bool:
        """True if the round may end with this answer: an ordinary restart does not wait for absent hosts."""
        has_address = self.stored is not None and own.addresses == self.stored.own.addresses
        return has_address and isinstance(answer, Running) and answer.verdict is Verdict.LISTED

    def decide(self, own: Own, seeds: Answers, others: Answers) -> Step:
        """Return the next step. ``others`` are the answers for ``also_ask``.

        All answers must have been asked for after the previous step was carried out.
        """
        seeds = _without_aliases(own, seeds)
        answers = {**others, **seeds}
        if self.stored is not None:
            return self._as_node(own, self.stored, seeds, answers)
        running = {address: each for address, each in answers.items() if isinstance(each, Running)}
        clusters, founding = {each.cluster for each in running.values()}, self.pledge.founding
        obstacle = "a cluster exists" if running else self._obstacle(own, seeds, answers)
        founders = {} if obstacle else self._founders(own, seeds)
        self._sees = tuple(sorted(founders))
        self._announced = [each.founder.addresses[0] for each in self._other_newcomers(seeds).values()]
        if len(clusters) > 1:
            where = {each.cluster: address for address, each in running.items()}
            return Wait(f"the hosts at {' and '.join(where.values())} are in different clusters; correct the seeds")
        if founding is not None and running:
            return Found(founding.node_of(self.host)) if founding.cluster in clusters else self._withdraw()
        if running:
            return self._enter(own, running, None)
        if founding is not None:
            return self._as_committed(own, founding, answers)
        return Wait(obstacle) if obstacle else self._as_uncommitted(own, founders, seeds)

    def review(self, own: Own, seeds: Answers, others: Answers, is_primary: bool) -> Run | Store | Stop:
        """As ``decide``, while the node runs. ``stored`` must have been read after the answers."""
        running = {address: each for address, each in {**others, **seeds}.items() if isinstance(each, Running)}
        self._hear(running.values())
        step = Run() if is_primary else self.decide(own, seeds, others)
        if self.is_dismissed or isinstance(step, Enter | Move):
            self.suspected, self.conflicts = {}, {}
            return Stop(self._is_final)
        if isinstance(step, Store):
            return step
        kinds = {address: self.stored and conflict(each, self.stored) for address, each in running.items()}
        before, self.suspected = self.suspected, {address: kind for address, kind in kinds.items() if kind}
        self.conflicts = dict(self.suspected.items() & before.items())
        return Run()

    # ------------------------------------------------------------ founding

    def _obstacle(self, own: Own, seeds: Answers, answers: Answers) -> str:
        """Return why this host cannot found a cluster with its seeds, or nothing."""
        if not seeds:
            return "the seeds name no host"
        for address, answer in seeds.items():
            if isinstance(answer, str):
                return answer
            if isinstance(answer, Former) and not self.pledge.former:
                return f"the host at {address} has been a node, so a cluster may exist; start its members"
        if own.caller:
            return f"the member at {own.caller} has called this host, so a cluster exists; add it to the seeds"
        if self.pledge.former:
            return "this host has been a node, so it founds no cluster, and no seed is a member; start the members"
        if not own.autopilot.expect:
            return "no seed is a member of a cluster; to found one, specify the expected number of hosts (--expect)"
        if own.autopilot.secret is None:
            return (
                "the text that was given as the join secret is not one, so this host founds no cluster; "
                "repeat vsync up with a secret from openssl rand -hex 32"
            )
        newcomers = {address: each for address, each in seeds.items() if isinstance(each, Newcomer)}
        for address, each in newcomers.items():
            if each.terms != own.terms:
                return _other_terms(address, each.terms, own)
        hosts = {self._founder(own), *(each.founder for each in newcomers.values())}
        if len({each.host for each in hosts}) < len(hosts):
            return "two hosts have copies of the same state directory; empty it on one of them"
        addresses = [address for each in hosts for address in each.addresses]
        if twice := {address for address in addresses if addresses.count(address) > 1}:
            return f"two hosts have the address {min(twice)}; give each the address at which the others reach it"
        if len({len(each.addresses) for each in hosts}) > 1:
            return "the hosts have different numbers of addresses; give each one address for each network"
        if len(hosts) < own.autopilot.expect:
            return f"only {len(hosts)} of the {own.autopilot.expect} expected hosts are among the seeds so far"
        no_vote = self._without_vote(own, seeds)
        voting, fewest = len(hosts) - len(no_vote), max(VOTERS.start, own.autopilot.least_voters)
        if no_vote and voting < fewest:
            return f"only {voting} hosts without --no-vote are among the seeds so far, and {fewest} must vote"
        for each in self._other_newcomers(seeds).values():
            there = answers.get(address := each.founder.addresses[0])
            if not isinstance(there, Newcomer) or there.founder != each.founder:  # the first view would never form
                return f"{each.founder.name} has not answered at {address}, which it gives as its address"
        return ""

    def _founders(self, own: Own, seeds: Answers) -> dict[bytes, Founder]:
        others = [each.founder for each in seeds.values() if isinstance(each, Newcomer)]
        return {each.host: each for each in (*others, self._founder(own))}

    def _without_vote(self, own: Own, seeds: Answers) -> set[bytes]:
        others = {each.founder.host for each in self._other_newcomers(seeds).values() if each.no_vote}
        return others | {self.host} if own.no_vote else others

    def _as_uncommitted(self, own: Own, founders: Mapping[bytes, Founder], seeds: Answers) -> Step:
        others = self._other_newcomers(seeds)
        for address, each in others.items():
            if each.sees != self._sees:
                return Wait(f"the host at {address} is not ready, or has different seeds; its log tells which")
        if self.host == self._sees[0]:
            wishes = [own.autopilot.voters, *(each.voters for each in others.values())]
            voters = max(wishes) if all(wishes) else 0  # 0 is the most
            return self._propose(
                own, [founders[host] for host in self._sees], voters, self._without_vote(own, seeds)
            )
        for each in others.values():
            if each.founder.host == self._sees[0] and each.founding and self._still_fits(own, each.founding):
                return Store(Pledge(self.host, each.founding))
        return Wait(f"{founders[self._sees[0]].name} has not proposed the new cluster yet")

    def _propose(self, own: Own, founders: list[Founder], voters: int, no_vote: set[bytes]) -> Step:
        peers: list[Peer] = []
        for node, each in enumerate(founders, 1):
            peers.append(Peer(node, free_name(each.name, peers), each.addresses, int(each.host not in no_vote)))
        node_list = replace(NodeList.of_file(peers), settings=Settings(), files=Settings())
        if len(node_list.packed) > MAX_BYTES - _SPARE_BYTES:
            return Wait(f"the seeds name {len(peers)} hosts, which are too many for a cluster; list fewer")
        autopilot = replace(own.autopilot, expect=max(each.expect for each in founders), voters=voters)
        if voters:  # a vote that an operator gives them later is no surplus
            autopilot = replace(autopilot, manual=tuple(peer.node for peer in peers if not peer.votes))
        first = StoredNode(own.cluster, 1, node_list, b"", replace(self._new_store(), autopilot=autopilot))
        return Store(Pledge(self.host, Founding(self._sees, first)))

    def _as_committed(self, own: Own, founding: Founding, answers: Answers) -> Step:
        others = {each.founder.host: each for each in self._other_newcomers(answers).values()}
        if self.host != founding.hosts[0]:
            proposer = others.get(founding.hosts[0])
            if proposer is not None and proposer.founding != founding:
                return self._withdraw()  # the proposer has withdrawn it, and never makes the same proposal again
            name = founding.first.own.name
            return Wait(f"this host has agreed to found a cluster, and {name} has not completed that; start {name}")
        if not self._still_fits(own, founding):
            return self._withdraw()
        for host, peer in zip(founding.hosts[1:], founding.first.node_list.peers[1:], strict=True):
            other = others[host]
            if other.sees != founding.hosts or not _is_peer(peer, other.founder.addresses, other.no_vote):
                return self._withdraw()
        if all(others[host].founding == founding for host in founding.hosts[1:]):
            return Found(founding.first)
        return Wait("not all hosts have agreed to found the cluster yet")

    def _still_fits(self, own: Own, founding: Founding) -> bool:
        return founding.hosts == self._sees and _is_peer(
            founding.node_of(self.host).own, own.addresses, own.no_vote
        )

    def _withdraw(self) -> Step:
        """The id stays, because the other founders must be able to recognise a proposer that has withdrawn."""
        return Store(replace(self.pledge, founding=None))

    def _other_newcomers(self, answers: Answers) -> dict[str, Newcomer]:
        newcomers = {address: each for address, each in answers.items() if isinstance(each, Newcomer)}
        return {address: each for address, each in newcomers.items() if each.founder.host != self.host}

    def _founder(self, own: Own) -> Founder:
        return Founder(self.host, own.name, own.addresses, own.autopilot.expect)

    # ------------------------------------------------------------ joining

    @property
    def _identity(self) -> Identity | None:
        stored = self.stored
        return stored and Identity(stored.node, stored.node_list.added_in(stored.node) or 0)

    @property
    def _is_final(self) -> bool:
        return self.is_dismissed and self._newest is not None and self._newest.verdict is Verdict.REMOVED

    def _hear(self, seeds: Iterable[Running]) -> None:
        """The verdict is remembered, or the node would start again as soon as its seeds missed one round."""
        if (stored := self.stored) is not None:
            newer = [each for each in (self._newest, *seeds) if each and is_newer(each, stored)]
            self._newest = max(newer, key=lambda each: (_version(each), not dismisses(each, stored)), default=None)

    def _as_node(self, own: Own, stored: StoredNode, seeds: Answers, answers: Answers) -> Step:
        pledge = self.pledge
        is_id_used_up = not pledge.former or (pledge.host and stored.invitation == entry_number(pledge.host))
        if is_id_used_up:  # the next entry must not be mistaken for a repetition of the last one
            self._unstored_id = self._new_id()
            return Store(Pledge(former=True))
        running = {
            address: each
            for address, each in answers.items()
            if isinstance(each, Running) and each.cluster == stored.store.cluster
        }
        self._hear(running.values())
        trusted = {address: each for address, each in running.items() if is_newer(each, stored)}
        if any(each.verdict is Verdict.MAY_ENTER for each in trusted.values()):
            return self._enter(own, trusted, self._identity)
        if own.addresses == stored.own.addresses:
            return self._stay_out(stored) if self.is_dismissed else Run()
        if any(each.who == self._identity for each in running.values()):
            return self._enter(own, running, None)  # this host is a clone, and the original keeps its place
        verdicts = {each.verdict for each in running.values()}
        if Verdict.REMOVED in verdicts:
            return self._stay_out(stored)
        if Verdict.LISTED in verdicts:
            return self._enter(own, running, self._identity)
        old, new = stored.own.addresses[0], own.addresses[0]
        changed = f"the address of node {stored.own.name} has changed from {old} to {new}"
        if len(stored.node_list.peers) > 1:
            remedy = "start them, or, if they have new addresses too, run vsync move"
            return Wait(f"{changed}, and only a majority of the other nodes can accept that; {remedy}")
        # It may be a clone. But with these seeds, an empty disk would lead to a second cluster too.
        is_alone = bool(seeds) and set(seeds) <= set(own.addresses) and own.autopilot.expect == 1
        if is_alone and not running and len(own.addresses) == len(stored.own.addresses):
            return Move(own.addresses)
        return Wait(
            f"{changed}, so this host may be a clone of the cluster's only node; if it is not, run vsync move"
        )

    def _stay_out(self, stored: StoredNode) -> Wait:
        if self.is_dismissed and not self._is_final:
            return Wait(f"node {stored.own.name} was removed, and no member can admit it now; start the members")
        return Wait(f"node {stored.own.name} was removed or replaced; to join as a new node, run vsync leave first")

    def _enter(self, own: Own, running: Mapping[str, Running], was: Identity | None) -> Step:
        for address, each in running.items():
            if each.terms != own.terms:
                return Wait(_other_terms(address, each.terms, own))
        members = {address: each for address, each in running.items() if each.verdict is not Verdict.NO_QUORUM}
        if not members:
            return Wait(
                f"the node at {min(running)} has no quorum, so it cannot admit this host; run vsync check there, "
                "which says how to regain the quorum, or to override it if most disks are lost"
            )
        if not self.pledge.host or not self.pledge.former:  # a request can take effect even if its reply is lost
            return Store(Pledge(self.host, former=True))
        by_id = tuple(sorted(members, key=lambda address: members[address].who))
        request = {"host": self.host, "was": was or Identity(0, 0), "name": own.name, "addresses": own.addresses}
        verb = "enter_without_vote" if own.no_vote else "enter"
        return Enter(by_id, {**request, "cluster": next(iter(members.values())).cluster}, verb)


def _is_peer(peer: Peer, addresses: tuple[str, ...], no_vote: bool) -> bool:
    """False if the host has got other options since the proposal."""
    return (peer.addresses, peer.votes) == (addresses, int(not no_vote))


def _other_terms(address: str, terms: str, own: Own) -> str:
    differs = f"the host at {address} has {terms}, but this host has {own.terms}"
    if terms.partition(" and ")[0] == own.terms.partition(" and ")[0]:
        return f"{differs}; give all hosts the same transport"
    return f"{differs}; remove that host from the seeds, unless this host is meant to be in its cluster"


def _without_aliases(own: Own, seeds: Answers) -> Answers:
    """A node listens in one IP version. A silent address is no obstacle if a host that has answered has it too."""
    newcomers = [each for each in seeds.values() if isinstance(each, Newcomer)]
    aliases = {*own.aliases, *(alias for each in newcomers for alias in each.aliases)}
    return {address: each for address, each in seeds.items() if not (isinstance(each, str) and address in aliases)}


def _version(seed: Running) -> int:
    return seed.node_list.version if seed.node_list else 0


# -- conflicts -------------------------------------------------------------------------------------------------
# Which verdict of a seed may stop a node, and which greetings show a second cluster instead. No I/O.
#
# Node lists form one chain, and a node that has left it never returns with the same identity. So a later list
# without the node proves its removal. An override can branch the chain, and then each side may have removed the
# other. Neither version is newer in that case: only the operator knows which side is right. A cluster that was
# restored from a backup has a different id, so its lists are never newer either.


def is_newer(seed: Running, stored: StoredNode) -> bool:
    """True if the seed's node list can have been made from the stored one."""
    theirs, ours = seed.node_list, stored.node_list
    if theirs is None or seed.cluster != stored.store.cluster or theirs.version <= ours.version:
        return False
    return not any(_has_dropped(ours, Identity(*who)) for who in zip(theirs.nodes, theirs.added, strict=True))


def dismisses(seed: Running, stored: StoredNode) -> bool:
    """True if the seed's verdict, provided that it is newer, means that the stored node must not run."""
    listed = seed.node_list and seed.node_list.peer(stored.node)
    may_be_added_again = listed and listed.addresses == stored.own.addresses  # the ring decides that
    return seed.verdict is Verdict.MAY_ENTER or (seed.verdict is Verdict.REMOVED and not may_be_added_again)


def conflict(seed: Running, stored: StoredNode) -> ConflictKind | None:
    """Return why the seed can grant the same locks as the stored node, which keeps running."""
    if seed.cluster != stored.store.cluster:
        return "other_cluster"
    if seed.verdict is Verdict.NO_QUORUM:
        return None
    is_copy = seed.who.node == stored.node and seed.node_list and seed.node_list.peer(stored.node)
    is_elsewhere = is_copy and is_copy.addresses != stored.own.addresses
    is_apart = seed.verdict is not Verdict.LISTED or _has_dropped(stored.node_list, seed.who) or is_elsewhere
    return "other_list" if is_apart else None


def _has_dropped(node_list: NodeList, who: Identity) -> bool:
    return who.added <= node_list.version and node_list.added_in(who.node) != who.added
