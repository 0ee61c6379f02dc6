"""An operator's command that ends the probation of a node."""

from __future__ import annotations

import reprlib

from vsync.errors import RequestFailed
from vsync.services.host import NodeHost, check_administrator
from vsync.types.status.node import SickNode


def end_probation(host: NodeHost, session: int, named: object) -> SickNode:
    """End the probation of the node with this name or id, and return its last row. Raises ``RequestFailed``."""
    check_administrator(host, session)
    peer = next((each for each in host.node_list.peers if named in (each.node, each.name, str(each.node))), None)
    if peer is None or type(named) not in (int, str):
        raise RequestFailed("invalid", f"there is no node {reprlib.repr(named)}: run vsync nodes to list the nodes")
    sick = {row["node"]: row for row in host.engine.status()["sick_nodes"]}
    if host.view is None or not host.view.primary or host.me.node in sick:
        raise RequestFailed(
            "no_quorum", "this node is outside the primary view and cannot end a probation: run this on a member"
        )
    row = sick.get(peer.node)
    if row is None or not row["probation_us"]:
        if peer.node in host.view.nodes:
            state = "it is a member"
        else:
            state = "it joins when it answers all members in time; vsync check says why it is absent"
        raise RequestFailed("invalid", f"{peer.name} is not on probation: {state}")
    host.end_probation(peer.node)
    return row
