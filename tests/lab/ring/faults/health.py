"""Which nodes are healthy, as docs/guarantees.md defines it. Only injected faults and settings count."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from tests.lab.ring.simulator.cluster import SimCluster
from vsync.testing.observations import Crashed

RECOVERY = 2  #: token timeouts without a fault, after which a node is healthy
LEAST_LEASE = 2  #: token timeouts
ROTATIONS = 40  #: so many trips round the ring must fit into a token timeout
MOST_SICK = 2  #: nodes that are not healthy, apart from those that have been down for a while
FULL_PACKET = 1_400  #: bytes


class Health:
    """Call ``observe`` before and after each change of the faults."""

    def __init__(self, cluster: SimCluster) -> None:
        self.last_fault: int | None = None  #: of any node; planned stops, outages and stalls do not count
        self._cluster = cluster
        self._recovery = RECOVERY * cluster.options.timing.token
        self._unwell_at: defaultdict[int, int] = defaultdict(int)
        self._up_at: dict[int, int] = {}
        self._votes: dict[int, int] = {}
        self._has_tie_breaker = False
        self._settings: object = None
        self.outside_limits_at = 0  #: when the settings last ruled the guarantee out
        cluster.trace.subscribe(Crashed, self._ended)
        cluster.network.on_fault = self._blame

    def observe(self) -> None:
        """Record the faults that exist now."""
        cluster, now = self._cluster, self._cluster.scheduler.now
        if not self._settings_fit():
            self.outside_limits_at = now
        self._blame(cluster.nodes if self._all_are_affected() else self._faulty())
        is_interrupted = cluster.network.ports.has_outage or any(node.stalled for node in cluster.nodes.values())
        for node in cluster.nodes.values():
            if node.up:
                self._up_at[node.id] = now
            if not node.up or node.leaving or is_interrupted:
                self._unwell_at[node.id] = now

    def healthy(self) -> set[int]:
        """Return the healthy nodes; none if the cluster is outside the limits of the guarantee."""
        since = self._cluster.scheduler.now - self._recovery
        healthy = {node for node in self._cluster.nodes if node in self._votes and self._unwell_at[node] <= since}
        sick = {node for node, time in self._up_at.items() if time > since} - healthy
        return healthy if self.outside_limits_at <= since and len(sick) <= MOST_SICK else set()

    def is_majority(self, nodes: Iterable[int]) -> bool:
        """True if these nodes have more than half of the votes."""
        return 2 * sum(self._votes.get(node, 0) for node in nodes) > sum(self._votes.values())

    def has_quorum_alone(self, node: int) -> bool:
        """True if this node has more than half of the votes, or half of them and the tie breaker."""
        first_voter = min((each for each, votes in self._votes.items() if votes), default=None)
        wins_ties = self._has_tie_breaker and node == first_voter
        return self.is_majority([node]) or (wins_ties and 2 * self._votes[node] == sum(self._votes.values()))

    def _blame(self, nodes: Iterable[int]) -> None:
        for node in nodes:
            self.last_fault = self._unwell_at[node] = self._cluster.scheduler.now

    def _ended(self, event: Crashed) -> None:
        if event.how.startswith("crashed"):
            self._blame([event.who.node])

    def _faulty(self) -> set[int]:
        """A node without paths to a majority is at fault. Any other broken path counts against both of its ends."""
        network, nodes = self._cluster.network, self._cluster.nodes
        faulty = {node.id for node in nodes.values() if node.is_impaired} | network.faulty_ports()
        for links in filter(None, network.faulty_links()):
            paths = {frozenset(link) for link in links}
            apart = {a for a in nodes if not self.is_majority(b for b in nodes if frozenset((a, b)) not in paths)}
            faulty = faulty.union(apart, *(path for path in paths if path.isdisjoint(apart)))
        return faulty

    def _all_are_affected(self) -> bool:
        """True if all links lose frames, or if a fault picks out frames while full packets pass."""
        cluster, network = self._cluster, self._cluster.network
        picks_frames = network.widest_limit() > min(cluster.options.packet_bytes, FULL_PACKET)
        is_vetoed = any(node.vetoed for node in cluster.nodes.values())
        is_late = 2 * self._longest_hop() * len(cluster.nodes) > cluster.options.timing.token_retransmit
        return bool(network.options.loss) or network.drop is not None or picks_frames or is_vetoed or is_late

    def _longest_hop(self) -> int:
        links = self._cluster.network.options
        return links.delay_high + (links.reorder_delay if links.reorder else 0)

    def _settings_fit(self) -> bool:
        """True if all running nodes have the same suitable settings and votes as at the last call."""
        cores = [node.core for node in self._cluster.nodes.values() if node.up]
        if not cores:
            return False
        settings = [
            (c.config.timing.token, c.config.timing.lease, c.config.quorum, c.node_list.votes) for c in cores
        ]
        before, self._settings = self._settings, settings[0]
        token, lease, quorum, votes = settings[0]
        self._votes, self._has_tie_breaker = dict(votes), quorum.auto_tie_breaker
        has_room = lease >= LEAST_LEASE * token and ROTATIONS * len(votes) * self._longest_hop() <= token
        return has_room and quorum.policy == "majority" and all(each == before for each in settings)
