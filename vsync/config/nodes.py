"""Reads ``[[nodes]]`` and ``[node]``: which nodes the cluster has, and which of them this host is."""

from __future__ import annotations

import os

from vsync.config.table import Section, meant
from vsync.types.node_list import MAX_BYTES, MAX_NODE, MAX_VOTES, NodeList, parse_address
from vsync.types.views import Peer


def on_corosync(cluster: Section) -> bool:
    """True if corosync carries the frames, so that nodes need no addresses."""
    return cluster.choice("engine", ("ring", "corosync"), "ring") == "corosync"


def read_peers(root: Section) -> tuple[Peer, ...]:
    """Return the nodes that the file lists. Raises ``ConfigError``."""
    tables = root.tables("nodes")
    is_hosted = on_corosync(root.table("cluster"))
    peers: list[Peer] = []
    taken: dict[tuple[str, object], str] = {}
    for table in tables:
        peer = Peer(
            node=table.integer("id", 1, MAX_NODE),
            name=table.name("name"),
            addresses=_addresses(table, is_hosted),
            votes=table.integer("votes", 0, MAX_VOTES, default=1),
        )
        table.end()
        addresses = [("address", parse_address(text), text) for text in peer.addresses]
        for key, value, shown in (("id", peer.node, peer.node), ("name", peer.name, peer.name), *addresses):
            other = taken.setdefault((key, value), table.path)
            if other != table.path:
                table.fail(key, f"{shown!r} is already used by {other}; each node needs its own")
        peers.append(peer)
    if not any(p.votes for p in peers):
        root.fail("nodes", "no node has a vote, so no view could ever be primary; set votes = 1 on some nodes")
    node_list = NodeList.of_file(peers)
    if (size := len(node_list.packed)) > MAX_BYTES:
        remedy = "list fewer nodes, or shorten their names and addresses"
        root.fail("nodes", f"these {len(peers)} nodes take {size} bytes, and the limit is {MAX_BYTES}; {remedy}")
    return node_list.peers


def _addresses(table: Section, optional: bool) -> tuple[str, ...]:
    """``address = "…"`` for one link, or ``addresses = ["…", …]``, one for each."""
    if optional and not table.values.keys() & {"address", "addresses"}:
        return (f"{table.name('name')}:7410",)  # a node list has one for each node; nothing is sent there
    if "addresses" not in table.values:
        return table.addresses("address")
    if "address" in table.values:
        table.fail("address", "cannot be combined with addresses; set only one of the two")
    return table.addresses("addresses")


def own_peer(root: Section, peers: tuple[Peer, ...], node: str | int | None) -> tuple[Peer, tuple[str, ...]]:
    """Return which node this is, and where it listens if that is not its address."""
    table = root.table("node")
    listen = table.addresses("listen") if "listen" in table.values else ()
    by_id = table.integer("id", 1, MAX_NODE, default=0)
    by_name = table.text("name", default="")
    table.know("listen")
    table.end()
    wanted = [str(w) for w in (node, by_id or None, by_name or None) if w is not None]
    if node is not None:
        wanted = wanted[:1]
    if not wanted:
        return peers[0] if len(peers) == 1 else _named_like_host(root, peers), listen
    found = [next((p for p in peers if w in (p.name, str(p.node))), None) for w in wanted]
    names = [p.name for p in peers]
    for text, peer in zip(wanted, found, strict=True):
        if peer is None:
            root.fail("node", f"{text!r} is not among [[nodes]] ({', '.join(names)}){meant(text, names)}")
    if len({p.node for p in found if p}) > 1:
        root.fail("node", f"id {by_id} and name {by_name!r} are two different nodes; give only one of them")
    assert found[0] is not None
    return found[0], listen


def _named_like_host(root: Section, peers: tuple[Peer, ...]) -> Peer:
    """Return the node with the name of this host. Letter case does not matter; one of the two may lack a domain."""
    host = os.uname().nodename.lower()
    found = [p for p in peers if p.name.lower() == host] or [
        p for p in peers if p.name.lower() == host.partition(".")[0] or p.name.lower().partition(".")[0] == host
    ]
    if len(found) != 1:
        why = f"{'Several are' if found else 'None is'} named like this host, {host!r}"
        root.fail("node", f"which of [[nodes]] is this node? {why}. Set name under [node], or use --node NAME")
    return found[0]
