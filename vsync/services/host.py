"""What the services of the node itself may use besides what every service may."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol

from vsync.errors import RequestFailed
from vsync.quorum.own_flags import OwnFlags
from vsync.ring import Engine
from vsync.service import Credentials, Host, Service
from vsync.services.groups import GroupService
from vsync.store.store import Store
from vsync.types.node_list import NodeList
from vsync.types.views import ClusterConfig
from vsync.wire.store_frames import StateFrame


class NodeHost(Host, Protocol):
    """The core, for its own services."""

    engine: Engine
    groups: GroupService
    services: list[Service]  #: those that take part in the ordered stream
    sessions: dict[int, Credentials]
    file_config: ClusterConfig  #: what this node's configuration file says
    now: int  #: of the input that is being handled
    stores: dict[str, Store]  #: of all services, by name
    own_flags: OwnFlags  #: where an operator's bootstrap or override is noted
    bad_messages: int  #: ordered ones that a service could not read
    io_status: Callable[[], dict[str, Any]]  #: what the event loop adds to the status: its transport and counters
    reload_keys: Callable[[bool], None]  #: read the cluster keys again, by force or not; raises ``RequestFailed``

    @property
    def node_list(self) -> NodeList:
        """The node list by which this node counts votes."""

    def in_view(self) -> bool:
        """True if the ring is the one of the current view."""

    def is_working(self) -> bool:
        """True if, besides, this node has not begun to form the next ring."""

    def read_block(self, store: str, key: bytes) -> None:
        """Ask the disk for a block. ``StateService.block_read`` follows."""

    def send_state_frame(self, view: tuple[int, int], to: tuple[int, ...], body: StateFrame) -> None:
        """Send a direct frame."""

    def window(self, session: int) -> int:
        """Return how many new requests a session should send before it asks again."""

    def apply_node_list(self, node_list: NodeList, keep: bool) -> None:
        """Form the next ring by ``node_list``. ``keep``: an operator's override holds for that one, too."""

    def end_probation(self, node: int) -> None:
        """End the probation of a node at all members."""

    def skip_ring_numbers(self) -> None:
        """Skip the ring numbers, and so the fencing tokens, that absent nodes may have used."""

    def record(self, session: int, rid: int) -> None:
        """Write what the flight recorder has into a file, and reply to this request with its path."""


def check_administrator(host: NodeHost, session: int) -> None:
    """Raise ``RequestFailed`` if the user of this session may not administer the node."""
    who = host.sessions[session]
    if not who.is_operator(host.owner):
        raise RequestFailed("denied", who.operators_only("do this"))
