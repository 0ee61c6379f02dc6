"""The real cores of one cluster. Frames go to addresses, so two machines can claim to be the same node."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Any

from tests.lab.ring.autopilot.member_rules import MemberRules
from tests.lab.ring.faults.key_store_rules import KeyStoreRules
from tests.lab.ring.frame_faults import check_sent
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.former_release import FormerCore
from tests.lab.ring.simulator.host import SESSION, SimNode
from tests.lab.ring.simulator.options import Options
from tests.lab.ring.simulator.plugin import Plugin
from tests.lab.ring.trace import Trace
from vsync.cluster.keystore.contents import KeyStore
from vsync.cluster.keystore.folder import StoredNode
from vsync.core.core import Core
from vsync.ipc.reply import Signal
from vsync.ring.outputs import Persist, SendOnce, UpdatePeers
from vsync.testing.observations import Viewed
from vsync.types.views import ClusterConfig, Member

if TYPE_CHECKING:
    from tests.lab.ring.autopilot.host import Host
    from tests.lab.ring.autopilot.world import World


CLUSTER = "sim"
_DRIFT_PPM = 100


class Ring(SimCluster):
    """A cluster with the checkers of the simulator. ``nodes`` has the latest process of each node id."""

    def __init__(self, world: World, first: StoredNode) -> None:
        assert first.node_list.settings is not None
        timing, size = first.node_list.settings.timing, len(first.node_list.peers)
        timing = replace(timing, lease=max([timing.lease, *(lease for lease, _ in world.plan.declared)]))
        options = Options(world.plan.seed, size, timing=timing, drift_ppm=_DRIFT_PPM)
        super().__init__(options=options, plugins=(_Shell(),), keep_events=1)
        self.nodes.clear()
        self.core_factory = self._new_core
        self.scheduler, self.network, self.world = world.scheduler, world.network, world
        self.plugins += tuple(world.new_plugins(self))
        self.daemons: dict[Member, Daemon] = {}  #: all processes so far
        self.stores: dict[bytes, KeyStore] = {first.store.digest: first.store}  #: by digest, with all drafts
        self.store_rules, self.member_rules = KeyStoreRules(), MemberRules(self, first)
        self.checkers.views.disk_of = lambda who: self.daemons[who].files
        self.checkers.quorum.on_primary += [self.store_rules.in_force, self.member_rules.in_force]
        self.trace.attach(self.store_rules)
        self.trace.attach(self.member_rules)
        self.trace.attach(self.member_rules.votes)
        self.trace.subscribe(Viewed, self._viewed)
        self.is_watched, self._first = True, first

    def unwatch(self) -> None:
        """Switch the checkers off, because an operator is about to allow two primary views."""
        self.is_watched, self.trace, self.member_rules = False, Trace(1), _NoRules(self, self._first)
        self.trace.subscribe(Viewed, self._viewed)

    def _new_core(self, config: ClusterConfig, *args: Any) -> Core:
        daemon = self.daemons[self[config.node].me]
        core, member = (FormerCore if daemon.is_outdated else Core)(config, *args), daemon.host.member
        assert member is not None
        core.nodes.on_view = member.observe
        return core

    def _viewed(self, event: Viewed) -> None:
        view, daemon = event.view, self.daemons[event.who]
        if not view.transitional and event.who == view.members[0]:
            votes = f"primary, votes {daemon.core.node_list.votes}" if view.primary else view.quorum.why
            self.world.note(daemon.host, "view", f"{view.id} {view.nodes} {votes}")


class Daemon(SimNode):
    """One process of the node that a host has on its disk."""

    def __init__(self, ring: Ring, host: Host, stored: StoredNode) -> None:
        config = replace(ring._config, node=stored.node, peers=stored.node_list.peers, _stored_peers=True)
        config = replace(config, _admitted_in=stored.node_list.added_in(stored.node) or 0)
        assert stored.node_list.files is not None
        config = config._with_settings(stored.node_list.files)
        if declared := ring.world.plan.declared:
            lease, keep = declared[(stored.node - 1) % len(declared)]
            config = replace(config, timing=replace(config.timing, lease=lease, keep=keep))
        super().__init__(ring, config)
        self.ring, self.host, self.address, self.identity = ring, host, host.address, host.disk.identity
        self.files, self.is_outdated = host.disk.files, host.is_outdated
        self.disk, self.leases, self.keep = self.files.record, self.files.leases, self.files.keep
        self.replies: dict[int, tuple[bool, Any]] = {}  #: by request id
        self.replied = Signal()
        self._addresses = {peer.node: peer.addresses[0] for peer in config.peers}
        self.incarnation = len(ring.daemons)  # ``start`` adds one
        ring.daemons[Member(self.id, self.incarnation + 1)] = ring.nodes[self.id] = self
        ring.checkers.liveness.grown(len(ring.nodes))

    @property
    def stored_keep(self) -> int:
        """A founder has one before it has a record."""
        return self.keep

    def _restore(self) -> None:
        self.copies = self.files.copies
        super()._restore()
        self.files.copies = self.copies

    def _carry_out(self, output: Any) -> bool:
        kind = type(output)
        if kind is SendOnce:
            self._send_to(output.address, output.frame)
            return True
        if kind is UpdatePeers:
            self._addresses = {peer.node: peer.addresses[0] for peer in output.peers}
        lives = super()._carry_out(output)
        if kind is Persist:
            self.save()
        return lives

    def save(self) -> None:
        """Put what the core has stored on the host's disk."""
        self.files.record, self.files.leases, self.files.keep = self.disk, self.leases, self.keep

    def _send(self, to: tuple[int, ...], frame: bytes) -> None:
        check_sent(frame, self.phase, self.id, to)
        for node in to:
            self._send_to(self._addresses.get(node, ""), frame)

    def _send_to(self, address: str, frame: bytes) -> None:
        if (host := self.ring.world.at.get(address)) is not None and host.member is not None:
            self.ring.network.send(self.host.number, host.number, frame)


class _NoRules(MemberRules):
    def proposed(self, *change: Any) -> None:
        pass


class _Shell(Plugin):
    """Hands replies, and the end of a process, to its host."""

    def reply(self, node: SimNode, session: int, rid: int, ok: bool, data: Any) -> None:
        assert isinstance(node, Daemon)
        if session == SESSION:
            node.replies[rid] = ok, data
            node.replied.notify()

    def stopped(self, node: SimNode) -> None:
        assert isinstance(node, Daemon)
        node.save()
        node.host.node_has_ended()
