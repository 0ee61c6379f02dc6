"""What the search and the supervisor need besides the runtime of the management: lookups, writes and the node."""

from __future__ import annotations

import contextlib
import secrets
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, TypeVar

from vsync.cluster.keystore.contents import KeyStore
from vsync.cluster.keystore.folder import StoredNode
from vsync.cluster.keystore.wishes import Wishes
from vsync.cluster.management.adoption import first_store
from vsync.cluster.management.autopilot.environment import Runtime
from vsync.cluster.seeds import lookup
from vsync.runtime.process import NodeProcess
from vsync.runtime.thread import NodeThread
from vsync.transport.cluster_key import ClusterKey, Keys

ID_BYTES = 16

RunningNode = NodeThread | NodeProcess
_T = TypeVar("_T")


class HostRuntime(Runtime):
    """The real host. ``lookup`` describes the methods that find addresses."""

    def new_id(self) -> bytes:
        return secrets.token_bytes(ID_BYTES)

    def new_store(self) -> KeyStore:
        return first_store(Keys(ClusterKey.generate()))

    async def resolve(self, seed: str) -> list[str]:
        return lookup.resolve(seed)

    def own_addresses(
        self, wishes: Wishes, listen: Sequence[str], stored: StoredNode | None, seeds: Sequence[str]
    ) -> tuple[str, ...]:
        return lookup.own_addresses(wishes, listen, stored, seeds)

    def aliases(self, own: Sequence[str], names: Iterable[Sequence[str]]) -> tuple[str, ...]:
        return lookup.aliases(own, names)

    async def write(self, job: Callable[[], _T]) -> _T:
        """Run a method of the disk. The join port keeps answering meanwhile."""
        return job()

    async def ask(self, node: RunningNode, verb: str, args: Mapping[str, Any], seconds: float) -> Any:
        """Make a request at this host's node. Raises ``VsyncError`` or ``TimeoutError``."""
        with contextlib.closing(node.channel("seeds")) as channel:
            return channel.call("node", verb, args, seconds)

    async def has_ended(self, node: RunningNode, timeout: float) -> bool:
        """Wait for the end of the node. Return false if it has not come in time."""
        return node.wait(timeout)

    async def stop(self, node: RunningNode, graceful: bool) -> None:
        node.stop(graceful)
