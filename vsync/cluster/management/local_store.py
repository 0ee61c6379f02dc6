"""The key stores that this node has: the present one, and drafts that may follow it."""

from __future__ import annotations

import ssl
import threading
from dataclasses import replace

from vsync.cluster.keystore.contents import KeyStore
from vsync.cluster.keystore.folder import Folder, StoredNode
from vsync.cluster.management.autopilot.environment import Mutex, Runtime
from vsync.cluster.management.member_calls import Members
from vsync.cluster.management.own_node import OwnNode, Standing
from vsync.errors import NotConnected, RequestFailed
from vsync.helpers.logs import get_logger
from vsync.ipc.remote.key_list import ClientKey, KeyList
from vsync.ipc.remote.key_watch import Admitted, StoredLists
from vsync.ipc.remote.tls import node_context
from vsync.types.node_list import NodeList

_log = get_logger("vsync.keys")


def key_list_of(store: KeyStore) -> KeyList:
    """Return the client keys of a key store."""
    return KeyList(store.node_pem, tuple(ClientKey(*client) for client in store.clients))


class LocalStore:
    """Thread-safe. ``folder``: ``None`` for a node without a state directory. Raises ``StateDirectoryError``."""

    def __init__(
        self, node: OwnNode, members: Members, folder: Folder | None, lists: StoredLists, runtime: Runtime
    ) -> None:
        self._node, self._members, self._folder, self._lists = node, members, folder, lists
        self._stored = folder.read() if folder else None
        self._known: dict[bytes, KeyStore] = {}  # by digest
        self._writing, self._following = threading.Lock(), Mutex(runtime)
        self._closed = False
        for store in (*([self._stored.store] if self._stored else ()), *(folder.drafts() if folder else ())):
            self._know(store)

    @property
    def present(self) -> KeyStore | None:
        """The last key store that this node has seen in force."""
        return self._stored.store if self._stored else None

    @property
    def stored(self) -> StoredNode | None:
        """That key store, with this node's id and the nodes that it knows."""
        return self._stored

    @property
    def has_disk(self) -> bool:
        """False if this node forgets its key stores when it ends."""
        return self._folder is not None

    def find(self, digest: bytes) -> KeyStore | None:
        return self._known.get(digest)

    def add_draft(self, draft: KeyStore) -> None:
        """It is on the disk on return."""
        with self._writing:
            self._check_open()
            if draft.digest not in self._known:
                if self._folder is not None:
                    self._folder.add_draft(draft)
                self._know(draft)

    async def follow(self) -> tuple[Standing, KeyStore | None]:
        """Put the key store of the primary view in force, and return both. Raises ``RequestFailed``.

        The keys are on the disk before the transport uses them, so a restart never goes back to former ones.
        """
        async with self._following:
            standing = self._node.primary()
            if not standing.node_list.is_managed:
                return standing, None
            digest = standing.node_list.key_store
            store = self.find(digest) or await self._members.get(standing.members, digest)
            if self.present is None or self.present.digest != digest:
                self._make_present(store, standing)
            self._node.use_keys(store.keys)
            self._store_nodes(standing.node_list)
            return standing, store

    def close(self) -> None:
        """Write no more, as the state directory may be another process's soon."""
        with self._writing:
            self._closed = True

    def _make_present(self, store: KeyStore, standing: Standing) -> None:
        node, before = self._node, self._stored
        if before is None and standing.node_list.peer(node.id) is None:
            raise RequestFailed("invalid", "this node was removed from the cluster")
        stored = (before or StoredNode(node.cluster, node.id, standing.node_list, b"", store))._replace(store=store)
        with self._writing:
            self._check_open()
            self._know(store)
            if self._folder is not None:
                self._folder.write(stored)
            self._stored = stored
            for old in list(self._known.values()):
                if old.serial <= store.serial and self._folder is not None:
                    self._folder.drop_draft(old)
                if old.serial <= store.serial and old.digest != store.digest:
                    del self._known[old.digest]
                    self._lists.forget(old.digest)
        _log.info("key_store_in_force", serial=store.serial, client_keys=len(store.clients))

    def _store_nodes(self, node_list: NodeList) -> None:
        """The next start reads the configuration by them, such as the names in the tables of fence agents."""
        with self._writing:
            before = self._stored
            is_same = before and (before.node_list.peers, before.node_list.added) == (
                node_list.peers,
                node_list.added,
            )
            if before and not is_same and node_list.peer(before.node):
                self._check_open()
                stored = before._replace(node_list=replace(node_list, files=before.node_list.files))
                if self._folder is not None:
                    self._folder.write(stored)
                self._stored = stored

    def _know(self, store: KeyStore) -> None:
        keys = key_list_of(store)
        admitted = self._lists.with_fingerprint(keys.fingerprint)
        if admitted is None:
            try:
                context = node_context("", keys.node, (key.certificate for key in keys.clients))
            except (OSError, ssl.SSLError):
                raise RequestFailed("invalid", "a client key cannot be used") from None
            admitted = Admitted({key.certificate: key for key in keys.clients}, context, keys.fingerprint)
        self._known[store.digest] = store
        self._lists.add(store.digest, admitted)

    def _check_open(self) -> None:
        if self._closed:
            raise NotConnected("the node has stopped")
