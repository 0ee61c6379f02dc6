"""Hands the rows of a store to ``vsync backup``, in pages that fit into a frame and do not hold up the ring."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from vsync.errors import RequestFailed
from vsync.services.host import NodeHost

PAGE_ROWS, PAGE_BYTES = 2000, 256 << 10
STORE = "facts"  #: The rows of the states are useless without their blocks, and may be unconfirmed.


class RowPages:
    """Each session reads one snapshot, so its pages have the rows of one moment."""

    def __init__(self) -> None:
        self._unread: dict[int, Iterator[tuple[bytes, bytes]]] = {}  # by session

    def page(self, host: NodeHost, session: int, args: Mapping[str, Any]) -> dict[str, Any]:
        """Begin with the named ``store``, or continue if none is named. An empty page is the last one."""
        if (name := args.get("store")) is not None:
            self._unread[session] = iter(_snapshot(host, name).items())
        if session not in self._unread:
            raise RequestFailed("invalid", "the first request must name a store")
        rows, size = [], 0
        for key, value in self._unread[session]:
            rows.append((key, value))
            size += len(key) + len(value)
            if size >= PAGE_BYTES or len(rows) >= PAGE_ROWS:
                break
        if not rows:
            self.close(session)
        return {"rows": rows}

    def close(self, session: int) -> None:
        """Drop what a session has not read."""
        self._unread.pop(session, None)


def _snapshot(host: NodeHost, name: object) -> dict[bytes, bytes]:
    """Until its first write in a primary view, a store has the rows of an earlier one, or none."""
    store, view = host.stores.get(STORE) if name == STORE else None, host.view
    if store is None:
        raise RequestFailed("invalid", f"store must be {STORE}, which only a node with the lock service has")
    if view is None or not view.primary or store.stamp is None or store.stamp.view != view.id:
        remedy = "see vsync check, or run the command on another member"
        raise RequestFailed("busy", f"this node has no current copy of the {store.name}; {remedy}")
    return dict(store.rows)
