"""What a node asks of the other nodes at their join ports."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Mapping
from typing import Any, TypeVar

from vsync.errors import RequestFailed
from vsync.keystore.contents import KeyStore
from vsync.management.calls import HandshakeFailed, call
from vsync.management.certificates import member_secret, pin_of
from vsync.management.own_node import OwnNode
from vsync.node_list import Peer

__all__ = ["Members"]

_T = TypeVar("_T")


class Members:
    """Thread-safe. The methods pass over this node itself."""

    def __init__(self, node: OwnNode) -> None:
        self._node = node

    def ask(self, peers: Iterable[Peer], verb: str, **args: Any) -> dict[Peer, dict[str, Any] | RequestFailed]:
        """Ask these nodes side by side. Return the result or the failure of each."""
        return self._each(peers, lambda peer: self._call(peer, verb, args))

    def ask_all(self, peers: Iterable[Peer], verb: str, **args: Any) -> dict[Peer, dict[str, Any]]:
        """As ``ask``, but raise the first failure."""
        results = {}
        for peer, result in self.ask(peers, verb, **args).items():
            if isinstance(result, RequestFailed):
                raise result
            results[peer] = result
        return results

    def get(self, peers: Iterable[Peer], digest: bytes) -> KeyStore:
        """Return the key store with this digest from the first of them that has it. Raises ``RequestFailed``."""
        troubles = []
        for peer in (peer for peer in peers if peer.node != self._node.id):
            try:
                store = KeyStore.unpack(self._call(peer, "get", {"digest": digest, "node": self._node.id})["store"])
            except (RequestFailed, ValueError) as e:
                troubles.append(str(e))
            else:
                if store.digest == digest:
                    return store
        why = troubles[0] if troubles else "no member has it; start the absent nodes"
        raise RequestFailed("unreachable", f"this node does not have the current key store: {why}")

    def _call(self, peer: Peer, verb: str, args: Mapping[str, Any]) -> dict[str, Any]:
        secrets = {pin_of(key): member_secret(key) for key in self._node.keys.accepted}
        for address in peer.addresses:
            try:
                return call(address, secrets, verb, args)
            except RequestFailed as e:
                if e.code not in ("unreachable", "foreign"):
                    raise RequestFailed(e.code, f"node {peer.name}: {e}") from None
                failure = e
        if isinstance(failure, HandshakeFailed):
            raise HandshakeFailed("unreachable", f"node {peer.name} at {failure}")
        raise RequestFailed("unreachable", f"node {peer.name} at {failure}; open that TCP port between the nodes")

    def _each(self, peers: Iterable[Peer], work: Callable[[Peer], _T]) -> dict[Peer, _T | RequestFailed]:
        others = [peer for peer in peers if peer.node != self._node.id]
        results: dict[Peer, _T | RequestFailed] = {}

        def run(peer: Peer) -> None:
            try:
                results[peer] = work(peer)
            except RequestFailed as e:
                results[peer] = e

        threads = [threading.Thread(target=run, args=(peer,), name="vsync-ask", daemon=True) for peer in others]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        return {peer: results[peer] for peer in others}
