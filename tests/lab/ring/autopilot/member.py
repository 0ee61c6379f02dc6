"""A running node of a simulated host: a real core, and the real management."""

from __future__ import annotations

from collections.abc import Awaitable, Mapping
from functools import partial
from itertools import count
from typing import Any

from tests.lab.ring.autopilot.disk import NodeFolder
from tests.lab.ring.autopilot.member_rules import Entry
from tests.lab.ring.autopilot.ring import CLUSTER, Daemon
from tests.lab.ring.autopilot.runtime import SimRuntime
from tests.lab.ring.autopilot.tasks import Process, Thread
from tests.lab.ring.simulator.host import SESSION
from vsync.cluster.keystore.contents import KeyStore
from vsync.cluster.keystore.folder import StoredNode
from vsync.cluster.management.autopilot.rules import has_resigned
from vsync.cluster.management.changes import PATIENCE_S, Draft
from vsync.cluster.management.manager import Management
from vsync.cluster.management.messages import SEEKER_VERBS
from vsync.cluster.management.own_node import ANSWER_S, OwnNode, Standing, standing_of
from vsync.errors import RequestFailed
from vsync.ipc.remote.key_watch import StoredLists
from vsync.quorum.node_changes import Change
from vsync.transport.cluster_key import ClusterKey, Keys
from vsync.transport.config import TransportConfig
from vsync.types.node_list import NodeList
from vsync.types.views import View

TRANSPORT = TransportConfig()


class SimMember(Process):
    """It lives as long as its daemon. To the supervisor it is the running node."""

    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon.ring.scheduler)
        self.daemon, self._ring, self._world = daemon, daemon.ring, daemon.ring.world
        runtime = SimRuntime(daemon.host, self, self._key_for)
        self._node = _OwnNode(daemon, runtime, self._stored.store.keys)
        self.management = Management(
            self._node, NodeFolder(daemon.host.disk, self._ring.stores), _Lists(True), runtime
        )
        changes = self.management.changes
        self._make, self._name_in_list = changes.make, changes.name_in_list
        changes.make = self._make_judged  # type: ignore[method-assign]
        changes.name_in_list = self._name_noted  # type: ignore[method-assign]
        self._is_following = False

    @property
    def standing(self) -> Standing:
        return standing_of(self.daemon.core)

    @property
    def is_ready(self) -> bool:
        """What a probe finds."""
        standing = self.standing
        report = self.management.duties.report(standing, self._stored.store)
        return standing.primary and standing.has_state and standing.has_copies and not report.awaits_votes

    def observe(self, view: View, node_list: NodeList) -> None:
        """The core has installed a regular view."""
        follower = self.management.follower
        self.management.duties.observe(view, node_list)
        (follower.wake if self._is_following else follower.start)()
        self._is_following = True

    def leave(self) -> None:
        if not self.daemon.leaving and not self._world.is_over:
            self.daemon.leave()

    def wait(self, timeout: float) -> bool:
        assert not timeout
        return not self.is_alive

    def command(self, verb: str, args: Mapping[str, Any]) -> Thread[Mapping[str, Any]]:
        """Begin a command of the management."""
        return Thread(self, partial(self.management.commands.run, verb, args, 0), verb).start()

    def change_secret(self, secret: ClusterKey) -> Thread[Any]:
        configure = partial(self.management.duties.configure, secret._secret, False, None, None, None)
        return Thread(self, configure, "new secret").start()

    def change_nodes(self, verb: str, **args: Any) -> None:
        """Begin an operator's change of the node list."""
        Thread(self, partial(self._node.change_nodes, verb, args)).start()

    @property
    def _stored(self) -> StoredNode:
        assert self.daemon.host.disk.stored is not None
        return self.daemon.host.disk.stored

    def _key_for(self, verb: str) -> ClusterKey | None:
        store = self._stored.store
        return store.autopilot.secret if verb in SEEKER_VERBS and store.autopilot else store.keys.key

    def _cause(self, standing: Standing, draft: Draft) -> str | Entry:
        cause: str | Entry = self.running.cause or "duty"
        if cause not in ("resign", "keep_quorum"):
            return cause
        if not draft.beside and not has_resigned(standing, draft.store, self.daemon.id):
            return "announcement"
        return "resignation" if cause == "resign" else "vote for a standby"

    async def _make_judged(self, next_draft: Any, seconds: float = PATIENCE_S) -> tuple[Standing, KeyStore]:
        """The rules judge each draft immediately, although a later view may keep it from being ordered."""

        async def judged(standing: Standing, store: KeyStore) -> Draft | None:
            made = next_draft(standing, store)
            draft: Draft | None = await made if isinstance(made, Awaitable) else made
            if draft is not None:
                self._ring.member_rules.proposed(self.daemon, draft, self._cause(standing, draft), standing.view)
            return draft

        return await self._make(judged, seconds)

    async def _name_noted(self, standing: Standing, digest: bytes, beside: Change | None = None) -> None:
        """All members have stored a draft, and it is about to be ordered."""
        ring, world = self._ring, self._world
        if standing.node_list.is_managed:
            cause = self._cause(standing, Draft(ring.stores[digest], beside))
            ring.member_rules.causes[digest, beside.node if beside and beside.kind == "set" else 0] = (
                self.daemon,
                cause,
            )
            world.met["votes proposed"] += beside is not None and beside.kind == "set"
            world.trace(self.daemon.host, f"proposes {cause}", beside.text() if beside else "")
        ring.store_rules.proposed(standing.node_list.key_store, digest, standing.present)
        if world.happens(world.plan.step_faults / 8) and not world.is_gentle:
            self.daemon.crash_soon()
        await self._name_in_list(standing, digest, beside)


class _OwnNode(OwnNode):
    """The threads use the core directly. The cluster key never changes."""

    def __init__(self, daemon: Daemon, runtime: SimRuntime, keys: Keys) -> None:
        self.id, self.cluster, self.key_list_file = daemon.id, CLUSTER, None
        self.transport = {"transport": TRANSPORT.kind, "mtu": TRANSPORT.mtu}
        self._daemon, self._runtime, self._keys, self._rids = daemon, runtime, keys, count(1)

    @property
    def keys(self) -> Keys:
        return self._keys

    @property
    def addresses(self) -> tuple[str, ...]:
        return (self._daemon.address,)

    def standing(self) -> Standing:
        return standing_of(self._daemon.core)

    async def change_nodes(self, verb: str, args: Mapping[str, Any]) -> None:
        daemon, rid = self._daemon, next(self._rids)
        daemon.ring.disturbed()
        daemon.request(SESSION, rid, "nodes", verb, args)
        if not await self._runtime.wait(lambda: rid in daemon.replies, ANSWER_S, daemon.replied):
            raise RequestFailed("busy", "the change has not taken effect yet")
        ok, data = daemon.replies.pop(rid)
        if not ok:
            raise RequestFailed(data["code"], data["message"])


class _Lists(StoredLists):
    """There are no remote clients, so no TLS context has to be made."""

    def with_fingerprint(self, fingerprint: str) -> Any:
        return fingerprint
