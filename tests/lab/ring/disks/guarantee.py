"""When stored data must be true, and when calls may report a loss. It knows only the faults and the disks.

FACT-OUTDATED, STATE-OUTDATED  Calls raise ``outdated``, ``StateLost`` or ``no_state_dir`` only with a cause.

Most losses must be reported, so the histories still count after them. A loss may be silent only in a *gap*: when an
operator accepts it, when no disk remembers the cluster, and under the policies that promise nothing. Nodes without
a state directory that form a quorum still create lockspaces, and forget them when the last of them ends. Each gap
ends an *era*, and the programs then continue with other names.
"""

from __future__ import annotations

from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SimNode
from vsync.testing.evs_views import Violation


class Guarantee:
    """That of one run."""

    def __init__(self, cluster: SimCluster, store: str, prefix: str) -> None:
        self._cluster, self._store, self._rule = cluster, store, f"{prefix}-OUTDATED"
        self.era = 0
        self.gaps: set[object] = set() if cluster.options.quorum.policy not in ("two_node", "none") else {"policy"}
        self.cause = ""  #: why facts may be outdated
        self.is_reported = False  #: a program has got ``outdated``, and the operator has not reacted yet
        #: The policy may count only the members of the last view.
        self.has_few_voters = cluster.options.quorum.policy in ("last_man_standing", "manual")
        self.has_named_some = False  #: under ``manual``, an operator has left nodes out
        self._has_lost_copies = False

    def covers(self, era: int) -> bool:
        """True if what a program is told now about a name of this era must be true."""
        return era == self.era and not self.gaps

    def open_gap(self, why: object) -> None:
        """From now on facts may be lost silently."""
        self.gaps.add(why)

    def close_gap(self, why: object) -> None:
        """Facts that are created from now on are safe again, as far as this gap is concerned."""
        if why in self.gaps:
            self.gaps.remove(why)
            self.era += 1

    # -- the faults

    def has_copy(self, node: SimNode) -> bool:
        """True if its disk has a stamp."""
        return self._store in node.copies and node.copies[self._store].stamp is not None

    def copy_lost(self) -> None:
        """A host has lost its copy or its whole disk, or has joined without one."""
        self._has_lost_copies = True
        self.review()

    def review(self) -> None:
        """Look at the disks, after a process has ended or lost its disk."""
        nodes, node_list = self._cluster.nodes, self._cluster.checkers.quorum.node_list
        if not self._has_lost_copies or node_list is None:
            return
        votes = node_list.votes
        ended = sum(votes.get(node.id, 0) for node in nodes.values() if not node.has_state_dir and not node.up)
        if 2 * ended > sum(votes.values()) or not any(node.may_be_primary for node in nodes.values()):
            self.era += 1
        with_copy = [n for n in nodes.values() if self.has_copy(n)]
        if 2 * sum(votes.get(node.id, 0) for node in with_copy) <= sum(votes.values()):
            self.cause = "most copies were lost"
        elif self.has_few_voters:
            self.cause = "a copy was lost, and any view may have had few voters"

    # -- the errors

    def refused(self, code: str, text: str) -> None:
        """A call has raised one of the two errors. Raises ``Violation``."""
        if code == "outdated":
            self.is_reported = True
            has_cause = bool(self.cause)
        else:
            peers, nodes = next(iter(self._cluster.nodes.values())).config.peers, self._cluster.nodes
            without = sum(peer.votes for peer in peers if peer.node in nodes and not nodes[peer.node].has_state_dir)
            is_temporary = len(peers) == 1 and nodes[peers[0].node].is_temporary
            has_cause = not is_temporary and 2 * without >= sum(peer.votes for peer in peers)
            has_cause |= without > 0 and self.has_named_some  # then only the named nodes count
        if not has_cause:
            raise Violation(self._rule, f"no fault explains this error: {text}")
