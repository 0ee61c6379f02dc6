"""Plug-ins bring a service with its own workload and checkers into the simulator, as ``tests.lab.locks`` does."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from vsync.service import Service, Spawn
from vsync.types.views import ClusterConfig

if TYPE_CHECKING:
    from tests.lab.ring.simulator.cluster import SimCluster
    from tests.lab.ring.simulator.host import SimNode


class Plugin:
    """Override what is needed. Every method may raise ``Violation``, and none may use a core directly.

    Work on a core is done from an event of its own: ``cluster.scheduler.after(delay, f)``.
    """

    falls_silent = True  #: once it has settled, it sends nothing more, so the delays of an idle ring apply

    def begin(self, cluster: SimCluster) -> None:
        """Before any node starts: keep ``cluster``, schedule the workload."""

    def services(self, config: ClusterConfig) -> Sequence[Service]:
        """New service objects for a node that starts."""
        return ()

    def started(self, node: SimNode) -> None:
        """A process has started (its core too)."""

    def may_stand_still(self, node: SimNode) -> bool:
        """True if this node's clock may stand still while it is paused. Leases are promised only if clocks run."""
        return True

    def lets_leave(self, node: SimNode) -> bool:
        """The daemon is asked to leave. False while its shell waits before it tells the core."""
        return True

    def stopped(self, node: SimNode) -> None:
        """A process has crashed or left."""

    def asked(
        self, node: SimNode, session: int, rid: int, service: str, verb: str, args: Mapping[str, Any]
    ) -> None:
        """A session of this node has sent a request. The process may read it later, or never."""

    def closed(self, node: SimNode, session: int) -> None:
        """A client has closed its session at this node."""

    def reply(self, node: SimNode, session: int, rid: int, ok: bool, data: Any) -> None:
        """A session of this node gets a reply."""

    def push(self, node: SimNode, session: int, service: str, kind: str, data: Any) -> None:
        """A session of this node gets an event that it did not ask for."""

    def program(self, node: SimNode, wanted: Spawn) -> tuple[int, int | None, bytes] | None:
        """A service of this node runs a program: return after how many µs it ends, its exit code and its output.

        What the program does to the world needs an event of its own. Return ``None`` if the program is not of this
        plug-in.
        """
        return None

    def carried_out(self, node: SimNode) -> None:
        """All outputs of one input of this node have been carried out."""

    def settle(self, cluster: SimCluster) -> None:
        """The faults end now: start nothing new."""

    def patience(self, cluster: SimCluster) -> int:
        """How many µs this workload may need to become calm, beyond the ring and two leases."""
        return 0

    def settled(self, cluster: SimCluster) -> str:
        """Return what is still missing until nothing of this workload is under way; else empty."""
        return ""

    def finish(self, cluster: SimCluster) -> None:
        """The run is over: the last checks."""

    def close(self) -> None:
        """The run has ended, well or not: undo what was changed outside of it."""


def no_plugins(seed: int) -> Sequence[Plugin]:
    """No plug-ins: the ring and its groups alone."""
    return ()
