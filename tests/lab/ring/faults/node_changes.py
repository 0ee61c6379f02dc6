"""An operator changes the node list while everything breaks: adds, removes and replaces nodes, and changes votes.

Commands go to any node, and may get lost with it or with its view. After a while the operator stops waiting, and
continues from what a node in a primary view reports. A node that is added starts before or after that, with or
without an old disk. One that is replaced comes back with an empty disk. One that was removed runs until it is
stopped a moment later.
"""

from __future__ import annotations

from dataclasses import dataclass
from random import Random
from typing import TYPE_CHECKING, Any

from tests.lab.ring.simulator.plugin import Plugin
from vsync.types.node_list import NodeList
from vsync.types.views import Peer

if TYPE_CHECKING:
    from tests.lab.ring.simulator.cluster import SimCluster
    from tests.lab.ring.simulator.host import SimNode


SESSION = 1  #: of the operator at every node: the recorder's
FIRST_RID = 1 << 20
SPARE = 2  #: nodes more than at the beginning, at most
LEAST = 2


@dataclass(slots=True)
class _Under:
    """A command that is under way."""

    kind: str
    node: int
    rid: int
    until: int  #: virtual time at which it is not waited for any more


class NodeChanges(Plugin):
    """Draws a command every ``interval`` µs on average until the faults end; then puts the hosts in order."""

    def __init__(self, seed: int, interval: int) -> None:
        self.done: dict[str, int] = {}  #: commands by kind that were in force when they were answered
        self.refused: dict[str, int] = {}  #: others by code
        self._rng = Random(f"registrar/{seed}")
        self._interval = interval
        self._active = True
        self._rid = FIRST_RID
        self._under: _Under | None = None
        self._retired: dict[int, SimNode] = {}  # hosts whose nodes were removed, with their disks
        self._last: NodeList | None = None  # the last one that was in force, as far as the operator has seen

    def begin(self, cluster: SimCluster) -> None:
        self.cluster = cluster
        self._disks_lost = bool(cluster.options.lost_disk)  # perhaps so many that the files have to be written
        self._most = len(cluster.nodes) + SPARE
        self.cluster.scheduler.sometime(self._rng, self._interval, self._act)
        cluster.scheduler.after(cluster.options.timing.join, self._tidy)

    def settle(self, cluster: SimCluster) -> None:
        self._active = False
        self._settled = cluster.scheduler.now

    def reply(self, node: SimNode, session: int, rid: int, ok: bool, data: Any) -> None:
        under = self._under
        if rid < FIRST_RID or under is None or under.rid != rid:
            return
        self._under = None
        if ok:
            self.done[under.kind] = self.done.get(under.kind, 0) + 1
        else:
            self.refused[data["code"]] = self.refused.get(data["code"], 0) + 1

    # -- what is so --------------------------------------------------------------------------

    def node_list(self) -> NodeList | None:
        """Return the list that a member of the newest primary view in force has."""
        inside = [n for n in self.cluster.nodes.values() if n.up and n.view is not None and n.view.primary]
        inside = [n for n in inside if n.state == "operational"]
        newest = max(inside, key=lambda n: (n.view.id, n.id) if n.view else ((0, 0), 0), default=None)
        if newest is not None:
            self._last = newest.core.node_list
        return self._last if newest is not None else None

    def disorder(self) -> str:
        """Return why the cluster has not settled on its node list yet, or an empty string."""
        node_list = self.node_list()
        if node_list is None:
            return "no view is primary"
        for node in self.cluster.nodes.values():
            if node.up and node.core.nodes.status()["under_way"]:
                return f"a command waits at node {node.id}"
            if node.up and (stale := _stale_peers(node)):
                return f"node {node.id} still lists the removed nodes {sorted(stale)}"
        running = {node.id for node in self.cluster.nodes.values() if node.up and not node.leaving}
        odd = running ^ set(node_list.nodes)
        return f"nodes {sorted(odd)} should run or stop" if odd else ""

    def _tidy(self) -> None:
        """Stop nodes that were removed, and start those of the list that do not run."""
        cluster, now = self.cluster, self.cluster.scheduler.now
        if self._under is not None and now > self._under.until:
            self._under = None
        node_list, busy = self.node_list(), self._under.node if self._under is not None else 0
        if node_list is not None:
            for node in [n for n in cluster.nodes.values() if n.id not in node_list.nodes and n.id != busy]:
                node.crash()
                self._retired[node.id] = cluster.dismiss(node.id)
            for peer in node_list.peers:
                if peer.node not in cluster.nodes:
                    self._host(peer, node_list).start()
        elif not self._active and now > self._settled + cluster.patience and self._disks_lost:
            self._write_files(wipe=now > self._settled + 2 * cluster.patience)
        cluster.scheduler.after(cluster.options.timing.token, self._tidy)

    def _write_files(self, wipe: bool) -> None:
        """Too many disks are lost: the operator writes the last node list into the configuration files.

        ``wipe``: that was not enough, so all disks are emptied.
        """
        told = [n.core.node_list for n in self.cluster.nodes.values() if n.up]
        last = max([*told, *([self._last] if self._last else [])], key=lambda node_list: node_list.version)
        for peer in last.peers:
            if peer.node not in self.cluster.nodes:
                self._host(peer, last).start()
        for node in list(self.cluster.nodes.values()):
            own = last.peer(node.id)
            if wipe or own is None or (node.config.peers != last.peers and not node.may_be_primary):
                node.crash()
            if wipe:
                node.disk = None
            if own is None:
                self._retired[node.id] = self.cluster.dismiss(node.id)
            elif not node.up:
                self.cluster.enlist(own, last.peers, node).start()

    # -- what the operator does --------------------------------------------------------------

    def _act(self) -> None:
        if not self._active:
            return
        self.cluster.scheduler.sometime(self._rng, self._interval, self._act)
        node_list = self.node_list()
        if node_list is None or self._under is not None:
            return
        rng = self._rng
        kind = rng.choice(["add", "add", "remove", "replace", "set"])
        if kind == "add" and len(node_list.nodes) < self._most:
            self._add(node_list)
        elif kind == "remove" and len(node_list.nodes) > LEAST:
            self._command("remove", rng.choice(node_list.nodes))
        elif kind == "replace":
            self._replace(rng.choice(node_list.nodes), node_list)
        elif kind == "set":
            peer = rng.choice(node_list.peers)
            self._command("set", peer.node, votes=max(peer.votes + rng.choice([-1, 1, 1, 2]), 0))

    def _add(self, node_list: NodeList) -> None:
        rng = self._rng
        fresh = max([*node_list.nodes, *node_list.removed_ids, *self._retired, *self.cluster.nodes]) + 1
        back = sorted(set(self._retired) - set(node_list.nodes))
        node = rng.choice(back) if back and rng.random() < 0.5 else fresh
        peer = Peer(node, f"n{node}", (f"127.0.0.1:{7000 + node}",), rng.choice([0, 1, 1, 1, 2]))
        host = self._host(peer, node_list)
        if rng.random() < 0.5:
            host.disk = None
        self.cluster.scheduler.after(rng.randrange(2 * self.cluster.options.timing.token), self._start, host)
        self._command("add", node, name=peer.name, addresses=list(peer.addresses), votes=peer.votes)

    def _start(self, host: SimNode) -> None:
        if self.cluster.nodes.get(host.id) is host:
            host.start()

    def _host(self, peer: Peer, node_list: NodeList) -> SimNode:
        return self.cluster.enlist(peer, node_list.peers, self._retired.pop(peer.node, None))

    def _replace(self, node: int, node_list: NodeList) -> None:
        """The machine dies, if the others are still a majority. Another one gets its id, now or when they know."""
        host = self.cluster.nodes.get(node)
        if host is None or 2 * node_list.votes[node] >= sum(node_list.votes.values()):
            return
        host.crash()
        host.lose_disk()
        self._disks_lost |= not any(each.may_be_primary for each in self.cluster.nodes.values())
        timing = self.cluster.options.timing
        self.cluster.scheduler.after(self._rng.randrange(timing.join, 3 * timing.token), self._start, host)
        self.cluster.scheduler.after(timing.token + timing.consensus, self._command, "replace", node)

    def _command(self, kind: str, node: int, **args: Any) -> None:
        willing = [n for n in self.cluster.nodes.values() if n.up and n.view is not None and n.view.primary]
        if not willing or self._under is not None:
            return
        self._rid += 1
        patience = 4 * self.cluster.options.timing.token
        self._under = _Under(kind, node, self._rid, self.cluster.scheduler.now + patience)
        self.cluster.disturbed()
        self._rng.choice(willing).request(SESSION, self._rid, "nodes", kind, {"node": node, **args})


def _stale_peers(node: SimNode) -> set[int]:
    """Return the peers of a node that are neither in its stored node list nor in the newest one that it knows."""
    engine = node.core.engine
    return {peer.node for peer in engine.config.peers} - {
        node.id,
        *engine.node_list.nodes,
        *engine.peers.newest.nodes,
    }
