"""The limits that an operator has set for all nodes. They are a row of the catalog, and override each node's file.

They are not in the node list with the other cluster-wide settings, because 0.7.0 rejects a list with more fields.

A node of 0.7.0 neither applies the row nor passes it on, but its disk keeps the one that it had. Copies with equal
stamps must still be equal after the next upgrade, so the row does not outlast a view with such a member:

* The other members remove it at the beginning of that view. Every other view writes its own id into the row.
* A row that names another view than its copy's stamp was therefore left behind by 0.7.0, and is ignored.
"""

from __future__ import annotations

import reprlib
from collections.abc import Mapping
from typing import Any, NamedTuple

import msgpack

from vsync.errors import RequestFailed
from vsync.helpers.shapes import COUNT, PAIR, unpacked
from vsync.store.copies import Stamp
from vsync.types.limits import MOST_OF_STATES, STATES_PREFIX
from vsync.types.views import ClusterConfig, View
from vsync.wire.versions import SETS_LIMITS, older_members

VALUES = [(str, COUNT)]  #: the shape of the limits in a row and in a message


class SharedLimits(NamedTuple):
    """The row."""

    view: tuple[int, int]  #: the last one that has continued with it
    values: Mapping[str, int]  #: by the keys of ``[states]``

    def encode(self) -> bytes:
        """Return the row."""
        packed: bytes = msgpack.packb((self.view, sorted(self.values.items())))
        return packed

    @classmethod
    def decode(cls, row: bytes) -> SharedLimits:
        """Reverse ``encode``. Raises ``ValueError``."""
        view, values = unpacked(row, (PAIR, VALUES))
        return cls(view, dict(values))

    def belongs_to(self, stamp: Stamp | None) -> bool:
        """False if 0.7.0 has continued the copy. A restored copy has a stamp of its own, which is not binding."""
        return stamp is not None and (stamp.view == self.view or not stamp.is_binding)


def checked_limits(settings: Mapping[Any, Any]) -> list[tuple[str, int]]:
    """Return the field of a message for settings such as ``states.state_mb``. Raises ``RequestFailed``."""
    most = {STATES_PREFIX + key: value for key, value in MOST_OF_STATES.items()}
    for key, value in settings.items():
        if key not in most:
            raise RequestFailed("invalid", f"there is no setting {reprlib.repr(key)}: vsync config show lists them")
        if type(value) is not int:
            raise RequestFailed("invalid", f"{key} must be a whole number, not {reprlib.repr(value)}")
        if not 1 <= value <= most[key]:
            raise RequestFailed("invalid", f"{key} must be between 1 and {most[key]}, not {value}")
    return sorted((key.removeprefix(STATES_PREFIX), value) for key, value in settings.items())


def check_releases(view: View, config: ClusterConfig, has_row: bool) -> None:
    """Raise unless all nodes are known to be upgraded: an older one would remove the limits when it returns.

    Only a view of all nodes can show that. The row proves that there has been one, and no older member since.
    """
    instead = "change [states] in the configuration files, and restart the nodes one at a time"
    if older := ", ".join(map(config.name, older_members(view, SETS_LIMITS))):
        text = f"the limits of states cannot be set for all nodes yet: upgrade {older}, or {instead}"
        raise RequestFailed("older_node", text)
    if not has_row and (absent := ", ".join(peer.name for peer in config.peers if peer.node not in view.nodes)):
        text = "the limits of states can be set for the first time only while all nodes are members"
        raise RequestFailed("invalid", f"{text}: start {absent}, or {instead}")
