"""Reads the stores of a running node (``vsync.services.snapshots``), without joining any group. For operators."""

from __future__ import annotations

import time
import zlib
from typing import TYPE_CHECKING, Any, cast

from vsync.backup.file import FACTS, STATES
from vsync.client.client import Client
from vsync.cluster.keystore.backup import Backup
from vsync.cluster.management.changes import persist
from vsync.errors import ConfigError, RequestFailed
from vsync.monitoring.health.stores import outdated
from vsync.services.states.catalog import Catalog
from vsync.store.copies import Stamp
from vsync.store.saved import SavedStore
from vsync.types.status.replicas import LOSSES

if TYPE_CHECKING:
    from vsync.types.status.node import Status

QUORUM_S = 10.0  #: how long a snapshot waits to be confirmed. A view change takes a few seconds
FETCH_S = 10.0  #: how long the node may take to fetch a block from the others
_ANSWER_S, _POLL_S = 120.0, 0.02


def own_stores(client: Client) -> dict[str, SavedStore]:
    """Return the node's own copies as they are, without waiting for a quorum. Raises like ``NodeCopy``.

    Blocks can be read while the client is open, and until checkpoints have replaced them.
    """
    node = NodeCopy(client, own_copy="no quorum was asked")
    return {name: node.store(name) for name in node.names}


class NodeCopy:
    """The methods raise ``VsyncError``, and ``TimeoutError`` if the daemon or its disk hangs."""

    def __init__(self, client: Client, own_copy: str = "") -> None:
        self._client, self._status = client, cast("Status", client.status(brief=True))
        #: Why the stores so far are only the node's own copies. Later ones then do not wait for a quorum.
        self.own_copy = own_copy
        self.is_older = self._lacks_snapshots()  #: The daemon has release 0.7.0, which hands out only the facts.
        self.names = [name for name in self._status["stores"] if name == FACTS or not self.is_older]
        #: These belong to the first store that was read. See ``SavedBackup``.
        self.cluster, self.ring = "", 0
        self.last_loss = 0  #: the number of the last view that has begun with a loss, or with an empty cluster
        if self.is_older:
            view, lineage = self._status["view"], self._status["quorum"]["lineage"]
            self.cluster, self.ring = (
                f"{self._status['cluster']}/{int(lineage or '0', 16):x}",
                view["seq"] if view else 0,
            )

    def store(self, name: str) -> SavedStore:
        """Take a snapshot of one of ``names``. ``own_copy`` then says whether it may lack confirmed changes."""
        if self.is_older:
            first = persist(lambda: self._call("rows", store=name))["rows"]
            saved = SavedStore(None, dict(first) | (self._rows() if first else {}), self._block)
        else:
            stamp = self._snapshot(name)
            saved = SavedStore(stamp, self._rows(), self._block, "" if stamp else "the node had no copy")
        self.own_copy = self.own_copy or self._loss(name, saved)
        return saved

    def managed(self) -> Backup | None:
        """Return the client keys, the settings and the nodes, unless the cluster has static configuration."""
        if "key_store" not in self._status:
            return None
        try:
            reply = self._call("backup", **{"own": True} if self.own_copy and not self.is_older else {})
        except RequestFailed as error:
            if error.code != "not_managed":
                raise
            return None
        try:
            return Backup.unpack(zlib.decompress(reply["zlib"])) if "zlib" in reply else Backup.parse(reply["text"])
        except (ValueError, zlib.error) as e:
            raise ConfigError(f"the daemon's backup cannot be checked: {e}") from None

    def _call(self, verb: str, **args: Any) -> Any:
        return self._client.channel.call("node", verb, args, _ANSWER_S)

    def _lacks_snapshots(self) -> bool:
        try:
            self._call("snapshot")
        except RequestFailed as error:
            if error.code not in ("unknown_verb", "invalid"):
                raise
            return error.code == "unknown_verb"
        return False

    def _snapshot(self, name: str) -> Stamp | None:
        deadline = time.monotonic() + QUORUM_S
        reply = self._call("snapshot", store=name, own=bool(self.own_copy))
        while reply["obstacle"] and time.monotonic() < deadline:
            time.sleep(_POLL_S)
            reply = self._call("snapshot")
        if reply["obstacle"]:
            self.own_copy = reply["obstacle"]
            reply = self._call("snapshot", store=name, own=True)
        if not self.cluster:
            self.cluster, self.ring = reply["cluster"], reply["ring"]
        self.last_loss = max(self.last_loss, reply["last_loss"])
        return Stamp.of(reply["stamp"])

    def _rows(self) -> dict[bytes, bytes]:
        rows: dict[bytes, bytes] = {}
        while page := self._call("rows")["rows"]:
            rows.update(page)
        return rows

    def _loss(self, name: str, saved: SavedStore) -> str:
        if name == STATES:
            catalog = Catalog(saved.rows)
            doubt = catalog.doubt or next((state.doubt for state in catalog.states.values() if state.doubt), "")
            return doubt and f"the replicated states are lost, because {LOSSES.get(doubt, doubt)}"
        is_outdated = name == FACTS and outdated(cast("Status", self._client.status(brief=True)))
        return "job records and counters may be outdated, and nobody has accepted that" if is_outdated else ""

    def _block(self, key: bytes) -> bytes | None:
        deadline = time.monotonic() + FETCH_S
        while (reply := self._call("block", key=key))["fetching"] and time.monotonic() < deadline:
            time.sleep(_POLL_S)
        data: bytes | None = reply["data"]
        return data
