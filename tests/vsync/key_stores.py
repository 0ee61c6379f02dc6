"""A key store and a managed cluster, for tests that need one."""

from __future__ import annotations

from dataclasses import replace

from vsync.cluster.keystore.autopilot import Autopilot, Identity, Stopping
from vsync.cluster.keystore.contents import Client, Invited, KeyStore
from vsync.cluster.keystore.folder import StoredNode
from vsync.cluster.management.own_node import Standing
from vsync.quorum.due_votes import Due
from vsync.transport.cluster_key import ClusterKey, Keys
from vsync.types.node_list import NodeList, Peer
from vsync.types.settings import QuorumConfig, Settings
from vsync.types.timing import Timing

KEY, OTHER_KEY = ClusterKey(b"the secret of the cluster's key."), ClusterKey(b"the secret of the following key.")
PEM = "the secret of the nodes"
PLAIN = KeyStore(1, b"this cluster", Keys(KEY), PEM)
FULL = KeyStore(
    7, PLAIN.cluster, Keys(KEY, next_key=OTHER_KEY), PEM, (Client("web", 33, 34, "2000-01-01", b"DER"),),
    (Invited(b"open", 1000), Invited(b"used", 2000, 2, 0, True, b"host", 2, 3)), (Due(3, 4, 0, 1),),
)  # fmt: skip
WITH_AUTOPILOT = replace(
    PLAIN, autopilot=Autopilot(OTHER_KEY, 3, 5000, ("12345678",), (Identity(4, 2),), (Stopping(Identity(2, 1), 9),))
)


def managed_list(*votes: int, quorum: QuorumConfig | None = None) -> NodeList:
    """Nodes 1, 2, … with these votes."""
    peers = tuple(Peer(node, f"n{node}", (f"10.0.0.{node}:7410",), vote) for node, vote in enumerate(votes, 1))
    settings = Settings(Timing(), quorum or QuorumConfig())
    return NodeList(5, peers, (1,) * len(peers), (), settings, settings, key_store=PLAIN.digest)


def standing(node_list: NodeList, *absent: int) -> Standing:
    """A primary view of all other nodes."""
    present = tuple(node for node in node_list.nodes if node not in absent)
    return Standing("9.1", True, "", present, node_list, True, False)


STORED = StoredNode("sim", 2, managed_list(1, 1, 0), b"used", FULL)
