"""The seeds of ``tests.lab.ring.autopilot``, of which a quarter also have locks.

Each node has one client. It holds a lock of its own for as long as it can, and competes for a shared one.
"""

from __future__ import annotations

from collections.abc import Sequence
from random import Random
from typing import Any

from dlm.node.service import DlmService
from dlm.plugin import service as make_service
from tests.lab.locks.client_requests import ClientRequests
from tests.lab.locks.loss_rules import check_losses, watch_freezes
from tests.lab.locks.simulated_clients import Client, Handle, Page
from tests.lab.ring.autopilot.ring import Ring
from tests.lab.ring.autopilot.seeds import Workload
from tests.lab.ring.autopilot.world import World
from tests.lab.ring.simulator.host import SimNode
from tests.lab.ring.simulator.options import SECOND
from tests.lab.ring.simulator.plugin import Plugin
from vsync.service import Service
from vsync.testing.evs_views import Violation
from vsync.types.settings import Settings
from vsync.types.views import ClusterConfig, View

_SHARED = b"shared"
_USUAL = Settings().timing.lease, Settings().timing.keep
_PROGRESS_S = 40.0  #: a table that starts empty may have to wait twice


def has_locks(seed: int) -> bool:
    """True for a quarter of the even seeds, and a quarter of the odd ones."""
    return seed % 8 < 2


class Locks(Workload):
    """Two clusters know nothing of each other's locks, so each has its own clients and rules."""

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._clusters: list[_Clients] = []
        if has_locks(world.plan.seed):
            world.new_plugins = self._new_plugins

    def await_progress(self) -> None:
        for clients in self._clusters:
            clients.await_progress()

    def _new_plugins(self, ring: Ring) -> Sequence[Plugin]:
        self._clusters.append(_Clients(ring))
        return self._clusters[-1:]


class _Clients(ClientRequests, Plugin):
    """Two processes may have the same node id, so everything is kept by process."""

    def __init__(self, ring: Ring) -> None:
        super().__init__(Random(f"autopilot/locks/{ring.options.seed}"))
        self.cluster, self._world = ring, ring.world
        self._founded_at = ring.scheduler.now
        leases, keeps = zip(_USUAL, *ring.world.plan.declared[: ring.options.nodes], strict=True)
        self._first_wait = max(leases) + max(keeps)  # the founders may disagree
        self._client_of: dict[SimNode, Client] = {}
        self._undisturbed: set[SimNode] = set()  # in every primary view since their last grant, and in no other
        self._shared_grants = 0
        ring.checkers.quorum.on_primary.append(self._in_force)

    def await_progress(self) -> None:
        """Every member holds its own lock, and the shared one has been granted again."""
        before = self._shared_grants

        def is_served() -> bool:
            members = [client for node, client in self._client_of.items() if node.view and node.view.primary]
            own = [[each for each in client.handles.values() if each.name != _SHARED] for client in members]
            return self._shared_grants > before and all(any(map(Handle.valid, handles)) for handles in own)

        longer_s = 2 * (self._first_wait - sum(_USUAL)) / SECOND
        self.cluster.run_until(is_served, _PROGRESS_S + longer_s, "a grant for every member")

    def services(self, config: ClusterConfig) -> Sequence[Service]:
        locker = make_service(config)
        assert isinstance(locker, DlmService)
        watch_freezes(config.node, locker)
        return (locker,)

    def started(self, node: SimNode) -> None:
        self._pages[node.id] = Page()
        self._client_of[node] = client = self.connect(node)
        self._ask_later(client, _SHARED)
        self._ask_later(client, f"own{client.session}".encode())

    def stopped(self, node: SimNode) -> None:
        """Its client still relies on its locks until their lease expires."""
        self._client_of.pop(node, None)

    def carried_out(self, node: SimNode) -> None:
        if (client := self._client_of.get(node)) is None:
            return
        locker, page = _locker(node), client.page
        generation, deadline = locker.lease(0)
        has_ended, has_lapsed = generation != page.generation, node.clock() >= page.deadline
        page.generation, page.deadline = generation, deadline
        if node.view is None or not node.view.primary:
            self._undisturbed.discard(node)
        if has_ended and not locker.replica.backlog.busy:
            check_losses(node.id, locker, [client])
        if has_lapsed:
            for handle in client.handles.values():
                self._holders.check(handle)

    def reply(self, node: SimNode, session: int, rid: int, ok: bool, data: Any) -> None:
        client = self._client_of.get(node)
        if client is None or client.session != session:
            return
        if (operation := client.pending.pop(rid, None)) is None:
            raise Violation("ANSWER", f"node {node.id} session {session}: request {rid} is answered twice")
        handle = operation.handle
        if operation.verb == "lock" and ok:
            self._granted(handle, data)
        elif operation.verb == "lock":
            self._give_up(handle)

    def push(self, node: SimNode, session: int, service: str, kind: str, data: Any) -> None:
        client = self._client_of.get(node)
        if client is not None and kind == "lost" and (handle := client.handles.get(data["h"])) is not None:
            if node in self._undisturbed and not node.leaving and node.view is not None and node.view.primary:
                raise Violation("HELD", f"{handle} is lost, although its node was in every primary view: {data}")
            self._world.met["locks lost"] += 1
            self._give_up(handle)

    def _in_force(self, view: View) -> None:
        self._undisturbed = {node for node in self._undisturbed if node.me in view.members and view.quorum.chained}

    def _granted(self, handle: Handle, data: dict[str, Any]) -> None:
        waited = self._world.now - self._founded_at
        if waited < self._first_wait:
            raise Violation("AUTO-WAIT", f"{handle} is granted {waited / SECOND:.1f} s after the founding")
        handle.operation, handle.fence, handle.generation = None, data["fence"], data["generation"]
        handle.mode = handle.granted = data["mode"]
        self.believes(handle, new_fence=True)
        self._world.met["locks granted"] += 1
        self._undisturbed.add(handle.client.node)
        if handle.name == _SHARED:
            self._shared_grants += 1
            self._world.scheduler.sometime(self._rng, SECOND, self._release, handle)

    def _release(self, handle: Handle) -> None:
        if handle.client.connected and not handle.over:
            self.unlock(handle)
            self._ask_later(handle.client, handle.name)

    def _give_up(self, handle: Handle) -> None:
        handle.client.drop(handle)
        self._ask_later(handle.client, handle.name)

    def _ask_later(self, client: Client, name: bytes) -> None:
        self._world.scheduler.sometime(self._rng, SECOND // 2, self._ask, client, name)

    def _ask(self, client: Client, name: bytes) -> None:
        if client.connected:
            self.lock(client, name)


def _locker(node: SimNode) -> DlmService:
    locker = node.services[-1]
    assert isinstance(locker, DlmService)
    return locker
