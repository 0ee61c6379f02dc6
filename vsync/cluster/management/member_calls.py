"""What a node asks of the other nodes at their join ports."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, NamedTuple

from vsync.cluster.keystore.contents import KeyStore
from vsync.cluster.keystore.folder import StoredNode
from vsync.cluster.management.autopilot.environment import Runtime
from vsync.cluster.management.certificates import member_secret, pin_of
from vsync.cluster.management.own_node import OwnNode
from vsync.cluster.management.port_calls import HandshakeFailed, call
from vsync.errors import RequestFailed
from vsync.transport.address import Resolve
from vsync.types.node_list import NodeList, Peer

CALL_S = 5.0


class Members:
    """Thread-safe. The methods pass over this node itself."""

    def __init__(self, node: OwnNode, runtime: Runtime) -> None:
        self._node, self._runtime = node, runtime

    async def ask(
        self, peers: Iterable[Peer], verb: str, **args: Any
    ) -> dict[Peer, dict[str, Any] | RequestFailed]:
        """Ask these nodes side by side. Return the result or the failure of each."""
        others = [peer for peer in peers if peer.node != self._node.id]
        results: dict[Peer, dict[str, Any] | RequestFailed] = {}

        async def run(peer: Peer) -> None:
            try:
                results[peer] = await self._call(peer, verb, args)
            except RequestFailed as e:
                results[peer] = e

        threads = [self._runtime.thread("vsync-ask", partial(run, peer)) for peer in others]
        for thread in threads:
            thread.start()
        for thread in threads:
            await self._runtime.join(thread)
        return {peer: results[peer] for peer in others}

    async def ask_all(self, peers: Iterable[Peer], verb: str, **args: Any) -> dict[Peer, dict[str, Any]]:
        """As ``ask``, but raise the first failure."""
        results = {}
        for peer, result in (await self.ask(peers, verb, **args)).items():
            if isinstance(result, RequestFailed):
                raise result
            results[peer] = result
        return results

    async def get(self, peers: Iterable[Peer], digest: bytes) -> KeyStore:
        """Return the key store with this digest from the first of them that has it. Raises ``RequestFailed``."""
        troubles = []
        for peer in (peer for peer in peers if peer.node != self._node.id):
            try:
                reply = await self._call(peer, "get", {"digest": digest, "node": self._node.id})
                store = KeyStore.unpack(reply["store"])
            except (RequestFailed, ValueError) as e:
                troubles.append(str(e))
            else:
                if store.digest == digest:
                    return store
        why = troubles[0] if troubles else "no member has it; start the absent nodes"
        raise RequestFailed("unreachable", f"this node does not have the current key store: {why}")

    async def _call(self, peer: Peer, verb: str, args: Mapping[str, Any]) -> dict[str, Any]:
        keys = self._node.keys.accepted
        for address in peer.addresses:
            try:
                return await self._runtime.call(address, keys, member_secret, verb, args, CALL_S)
            except RequestFailed as e:
                if e.code not in ("unreachable", "foreign"):
                    raise RequestFailed(e.code, f"node {peer.name}: {e}") from None
                failure = e
        if isinstance(failure, HandshakeFailed):
            raise HandshakeFailed("unreachable", f"node {peer.name} at {failure}")
        raise RequestFailed("unreachable", f"node {peer.name} at {failure}; open that TCP port between the nodes")


# -- inquiry ---------------------------------------------------------------------------------------------------
# Asks the other nodes what has become of this one. It needs the files of a node, but no daemon.

ANSWER_S = 3.0

_process_ids: dict[int, bytes] = {}  # by pid, so that a forked child gets its own


class Answer(NamedTuple):
    """What a node of this cluster has said about its view."""

    address: str  #: where it has answered
    node: int
    primary: bool
    present: tuple[int, ...]
    node_list: NodeList


def process_id() -> bytes:
    """Return what distinguishes this process from a clone. Behind NAT, a daemon can reach itself at its address."""
    return _process_ids.setdefault(os.getpid(), os.urandom(16))


def call_as_node(
    stored: StoredNode, address: str, verb: str, args: Mapping[str, Any], seconds: float = ANSWER_S
) -> dict[str, Any]:
    """Make a request at a join port with the keys on this disk. Raises ``RequestFailed``."""
    secrets = {pin_of(key): member_secret(key) for key in stored.store.keys.accepted}
    return call(address, secrets, verb, args, seconds)


def ask_nodes(stored: StoredNode, addresses: Iterable[str]) -> list[Answer]:
    """Ask at these addresses in parallel. Nodes that are off or have another key give no answer."""
    distinct = list(dict.fromkeys(addresses))
    with ThreadPoolExecutor(len(distinct) or 1) as pool:
        return [answer for answer in pool.map(partial(_ask, stored), distinct) if answer is not None]


def runs_elsewhere(stored: StoredNode, answers: Iterable[Answer], resolve: Resolve = iter) -> bool:
    """True if another host answers as this node. Only for a host that has none of the node's addresses."""
    listed = [stored.own, *(answer.node_list.peer(stored.node) for answer in answers)]
    addresses = [address for peer in listed if peer is not None for address in peer.addresses]
    return any(answer.node == stored.node for answer in ask_nodes(stored, resolve(addresses)))


def _ask(stored: StoredNode, address: str) -> Answer | None:
    try:
        reply = call_as_node(stored, address, "standing", {})
        node_list = NodeList.unpack(reply["node_list"])
    except (RequestFailed, ValueError):
        return None
    is_own_answer = reply["node"] == stored.node and reply.get("process") == process_id()
    if reply["cluster"] != stored.store.cluster or is_own_answer:
        return None
    return Answer(address, reply["node"], reply["primary"], tuple(reply["present"]), node_list)
