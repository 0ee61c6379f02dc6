"""How the threads of the management reach their own node."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from typing import Any, NamedTuple, TypeVar

from vsync.core.core import Core
from vsync.errors import RequestFailed, VsyncError
from vsync.ipc.channel import Channel
from vsync.quorum.policy import MemberFlags
from vsync.ring.states import OPERATIONAL
from vsync.transport.cluster_key import Keys
from vsync.transport.redundant import RedundantLinks
from vsync.types.node_list import NodeList, Peer
from vsync.types.settings import Settings

ANSWER_S = 5.0
RECOVERY_S = 3.0  #: at most, because the roll call can continue for a whole probation
RECOVERY_POLL_S = 0.1

_T = TypeVar("_T")


class Standing(NamedTuple):
    """The node at one instant."""

    view: str  #: its id; empty before the first one
    primary: bool
    why: str  #: the quorum result in words
    present: tuple[int, ...]
    node_list: NodeList
    has_state: bool  #: of all services
    changing: bool  #: the ring is being formed again
    ring_seq: int = 0  #: of the view
    overridden: bool = False  #: an operator has made the view primary, which lasts until its members change
    processes: tuple[tuple[int, int], ...] = ()  #: id and incarnation of each member
    added_since: tuple[Peer, ...] = ()  #: nodes of a newer list, which this node has heard of but not stored
    stopping: tuple[int, ...] = ()  #: the members that have begun a graceful stop
    may_be_outdated: bool = False  #: the next view is being formed, although this one still delivers
    has_copies: bool = True  #: of all stores, on its disk

    @property
    def members(self) -> list[Peer]:
        return [peer for peer in self.node_list.peers if peer.node in self.present]

    @property
    def absent(self) -> list[Peer]:
        return [peer for peer in self.node_list.peers if peer.node not in self.present]


def standing_of(core: Core) -> Standing:
    """Return the standing of a node. Only the thread that runs the core may call this."""
    view = core.view
    if view is None:
        return Standing("", False, "this node has no view yet", (), core.node_list, False, True)
    has_state = all(service.has_state() for service in core.services)
    changing = not core.in_view() or core.engine.record.new_list
    why = view.quorum.why
    overridden = any(entry.flags & MemberFlags.OVERRIDE for entry in view.entries.values())
    return Standing(
        str(view.id),
        view.primary,
        why,
        view.nodes,
        core.node_list,
        has_state,
        changing,
        view.id.seq,
        overridden,
        view.members,
        tuple(peer for peer in core.config.peers if core.node_list.peer(peer.node) is None),
        tuple(node for service in core.services for node in service.stopping_members()),
        core.engine.state is not OPERATIONAL,
        all(store.has_copy for store in core.stores.values()),
    )


class OwnNode:
    """``post`` lets the ring's thread call a function, and ``open_channel`` opens a session with the node.

    The methods raise ``NotConnected`` when the node has ended, and ``RequestFailed``.
    """

    def __init__(
        self,
        core: Core,
        links: RedundantLinks,
        post: Callable[[Callable[[], None]], None],
        open_channel: Callable[[], Channel],
        listen: tuple[str, ...],
        transport: Mapping[str, Any],
    ) -> None:
        self.id, self.cluster, self.uid = core.me.node, core.config.cluster, os.getuid()
        self.transport = transport  #: the keys of ``[cluster]`` that a new node needs, too
        self.key_list_file: str | None = core.config.sections.get("remote", {}).get("keys")
        self._core, self._links, self._post, self._open_channel = core, links, post, open_channel
        self._listen = listen

    @property
    def keys(self) -> Keys:
        """The cluster keys that the transport has."""
        return self._links.keys_in_force()

    @property
    def settings(self) -> Settings:
        """The settings in force."""
        return self._core.config._settings

    @property
    def addresses(self) -> tuple[str, ...]:
        """Where the ring listens."""
        own = self._links.me.addresses
        return (*self._listen[: len(own)], *own[len(self._listen) :])

    def use_keys(self, keys: Keys) -> None:
        """Give the transport these keys. The cluster has made sure that no member is lost by that."""
        if keys != self.keys:
            self._on_ring(lambda: self._links.change_keys(keys, force=True))

    def standing(self) -> Standing:
        return self._on_ring(self.standing_on_ring)

    def standing_on_ring(self) -> Standing:
        """As ``standing``, for the ring's thread."""
        return standing_of(self._core)

    def primary(self) -> Standing:
        """As ``standing``, but refuse unless the view is primary and its node list is in force."""
        standing = self.standing()
        if not standing.primary:
            raise RequestFailed("no_quorum", f"the view is not primary, so nothing can be changed: {standing.why}")
        if standing.changing:
            raise RequestFailed("busy", "a view change is in progress: repeat the command")
        return standing

    def let_ring_recover(self) -> None:
        """Wait until the roll call has stopped, which shows that all members respond promptly again."""
        deadline = time.monotonic() + RECOVERY_S
        while self._on_ring(lambda: bool(self._core.engine.roll.attendances)) and time.monotonic() < deadline:
            time.sleep(RECOVERY_POLL_S)

    async def change_nodes(self, verb: str, args: Mapping[str, Any]) -> None:
        """Make a change of the node list, and return when it is in force."""
        channel = self._open_channel()
        try:
            channel.call("nodes", verb, args, ANSWER_S)
        except TimeoutError:
            raise RequestFailed("busy", "the change has not taken effect yet: repeat the command") from None
        finally:
            channel.close()

    def _on_ring(self, call: Callable[[], _T]) -> _T:
        result: Future[_T] = Future()

        def run() -> None:
            try:
                result.set_result(call())
            except VsyncError as e:
                result.set_exception(e)

        self._post(run)
        try:
            return result.result(ANSWER_S)
        except TimeoutError:
            raise RequestFailed("busy", "the node does not respond: repeat the command") from None
