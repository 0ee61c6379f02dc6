"""What a node asks of the other nodes at their join ports."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import partial
from typing import Any

from vsync.cluster.keystore.contents import KeyStore
from vsync.cluster.management.autopilot.environment import Runtime
from vsync.cluster.management.certificates import member_secret
from vsync.cluster.management.own_node import OwnNode
from vsync.cluster.management.port_calls import HandshakeFailed
from vsync.errors import RequestFailed
from vsync.types.node_list import Peer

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
