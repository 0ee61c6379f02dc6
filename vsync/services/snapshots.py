"""Hands this node's copy of a store to a backup or a recovery, in portions that do not hold up the ring.

A *confirmed* snapshot has every change that was confirmed before it was requested, and no unconfirmed one:

1. A read of the states shows that no later view has confirmed anything, and brings the catalog up to date.
2. All members receive a fact before it is confirmed, so the node must deliver and apply what it had received.
3. The node then copies the rows, and releases them when a quorum has stored their last change in the same view.

The command polls, so a view change leaves no request without a reply.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from vsync.errors import RequestFailed
from vsync.services.host import NodeHost
from vsync.services.states import StateService
from vsync.services.states.catalog import BLOCK
from vsync.store.blocks import KEY_BYTES
from vsync.store.copies import has_guarantee
from vsync.store.store import Store

PAGE_ROWS, PAGE_BYTES = 2000, 256 << 10
FACTS = "facts"

_Taken = tuple[dict[bytes, bytes], dict[str, Any]]  #: the rows, and the reply that describes them


class Snapshots:
    """Each method is a verb for operators. A session reads one snapshot at a time."""

    def __init__(self, states: StateService) -> None:
        self._states = states
        self._reads: dict[int, _Read] = {}  # by session
        self._unread: dict[int, Iterator[tuple[bytes, bytes]]] = {}  # likewise

    def snapshot(self, host: NodeHost, session: int, args: Mapping[str, Any]) -> dict[str, Any]:
        """Begin with the named ``store``, or continue to wait if none is named. ``rows`` then has the rows."""
        if (name := args.get("store")) is not None:
            if type(name) is not str or name not in host.stores:
                raise RequestFailed("invalid", f"store must be one of {', '.join(host.stores)}")
            self.close(session)
            if args.get("own"):
                return self._release(session, _take(host, self._states, host.stores[name]))
            self._reads[session] = _Read(host, self._states, host.stores[name])
        if session not in self._reads:
            raise RequestFailed("invalid", "the first request must name a store")
        result = self._reads[session].advance()
        return {"obstacle": result} if isinstance(result, str) else self._release(session, result)

    def _release(self, session: int, taken: _Taken) -> dict[str, Any]:
        self._reads.pop(session, None)
        self._unread[session] = iter(taken[0].items())
        return taken[1]

    def rows(self, host: NodeHost, session: int, args: Mapping[str, Any]) -> dict[str, Any]:
        """Return the next page. An empty one is the last. Only the command of 0.7.0 names a ``store``."""
        if (name := args.get("store")) is not None:
            self._unread[session] = iter(_current_facts(host, name).items())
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

    def block(self, host: NodeHost, session: int, rid: int, key: object) -> None:
        """Reply with a block of the states, or else say whether the node is fetching it."""
        if type(key) is not bytes or len(key) != KEY_BYTES:
            raise RequestFailed("invalid", f"key must be {KEY_BYTES} bytes")
        log, row = self._states.log, BLOCK + key

        def found(data: bytes | None) -> None:
            has_others = log.is_current and log.view is not None and len(log.view.nodes) > 1
            host.reply(
                session, rid, {"data": data, "fetching": not data and has_others and row in log.catalog.rows}
            )

        (log.read_block if log.is_current else log.copy.blocks.get)(key, found)

    def close(self, session: int) -> None:
        """Drop what a session has not read."""
        self._reads.pop(session, None)
        self._unread.pop(session, None)


class _Read:
    """The steps to a confirmed snapshot. They begin again in each view."""

    def __init__(self, host: NodeHost, states: StateService, store: Store) -> None:
        self._host, self._states, self._store = host, states, store
        self._view: tuple[int, int] | None = None
        self._answered_in: set[tuple[int, int]] = set()
        self._received = self._position = 0
        self._taken: _Taken | None = None

    def advance(self) -> str | _Taken:
        """Return the snapshot, or what it is waiting for."""
        log, store, ring = self._states.log, self._store, self._host.engine.ring
        if obstacle := self._states.obstacle():
            return obstacle
        assert log.view is not None
        if (view := log.view.id) != self._view:
            self._view, self._received, self._taken = view, ring.aru, None
            log.read(lambda: self._answered_in.add(view))
        if view not in self._answered_in:
            return "its node is partitioned, or most disks are slow or full"
        if self._taken is None:
            position = self._last_change()
            if position is None or ring.delivered < self._received:
                return f"its node has no current copy of the {store.name}"
            self._position, self._taken = max(position, 1), _take(self._host, self._states, store)
        if store.confirmed < self._position:
            store.ask()
            return f"a quorum of disks has not stored the last change of the {store.name}"
        return self._taken

    def _last_change(self) -> int | None:
        if self._store is not self._states.store:
            return self._store.last_change() if self._store.view is not None else None
        stamp = self._states.log.copy.stamp
        return None if stamp is None else stamp.position


def _take(host: NodeHost, states: StateService, store: Store) -> _Taken:
    view, copy = host.view, states.log.copy
    rows, stamp = (copy.copied_rows(), copy.stamp) if store is states.store else (dict(store.rows), store.stamp)
    last_loss = copy.lineage.ring
    if view is not None and has_guarantee(view):  # otherwise every view counts as a loss
        last_loss = max(last_loss, store.last_loss)
    if view is not None and view.primary:
        cluster, ring = host.groups.stream.cluster(), view.id.seq
    else:
        record = host.engine.record
        cluster, ring = f"{host.config.cluster}/{record.cluster_id:x}", record.last_primary.seq
    return rows, {"obstacle": "", "stamp": stamp, "cluster": cluster, "ring": ring, "last_loss": last_loss}


def _current_facts(host: NodeHost, name: object) -> dict[bytes, bytes]:
    """Until its first write in a primary view, a store has the rows of an earlier one, or none."""
    store, view = host.stores.get(FACTS) if name == FACTS else None, host.view
    if store is None:
        raise RequestFailed("invalid", f"store must be {FACTS}, which only a node with the lock service has")
    if view is None or not view.primary or store.stamp is None or store.stamp.view != view.id:
        remedy = "see vsync check, or run the command on another member"
        raise RequestFailed("busy", f"this node has no current copy of the {store.name}; {remedy}")
    return dict(store.rows)
