"""Two lock managers, of which one fails."""

from __future__ import annotations

from dataclasses import replace

from tests.dlm.bus import Bus
from vsync.types.views import ClusterConfig, QuorumConfig


class TwoNodes(Bus):
    """Both halves of a cluster may act, and each fences the other first."""

    def config(self, node: int) -> ClusterConfig:
        return replace(super().config(node), quorum=self.quorum)

    def __init__(self, unsafe: bool = False, policy: str = "two_node") -> None:
        self.quorum = QuorumConfig(policy, unsafe=unsafe)
        super().__init__(2)
