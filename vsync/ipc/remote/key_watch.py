"""The client keys that a node admits: those of its key store, or of a file that is read again when it changes."""

from __future__ import annotations

import os
import ssl
import threading
from typing import NamedTuple

from vsync.errors import ConfigError
from vsync.helpers.logs import get_logger
from vsync.ipc.remote.key_list import ClientKey, read_key_list

LOOK_S = 0.25

_log = get_logger("vsync.ipc")


class Admitted(NamedTuple):
    """One state of the list."""

    keys: dict[bytes, ClientKey]  #: by certificate
    context: ssl.SSLContext
    fingerprint: str


class KeyWatch:
    """Has a thread, as the ring must not wait for a disk.

    Raises ``ConfigError`` if the list cannot be used at first. Later the last good one stays in force.
    """

    def __init__(self, path: str) -> None:
        self._path = path
        self._seen = self._stamp()
        self.admitted = self._read()
        self.error = ""  #: why the file is not in force
        self._ended = threading.Event()

    def start(self) -> None:
        """Begin to watch."""
        threading.Thread(target=self._run, name="vsync-client-keys", daemon=True).start()

    def close(self) -> None:
        """End the thread."""
        self._ended.set()

    def _stamp(self) -> tuple[int, ...]:
        try:
            state = os.stat(self._path)
        except OSError:
            return ()
        return state.st_ino, state.st_size, state.st_ctime_ns

    def _read(self) -> Admitted:
        keys, context = read_key_list(self._path)
        return Admitted({key.certificate: key for key in keys.clients}, context, keys.fingerprint)

    def _run(self) -> None:
        while not self._ended.wait(LOOK_S):
            if (stamp := self._stamp()) == self._seen and not self.error:
                continue
            try:
                self.admitted, self.error, self._seen = self._read(), "", stamp
                _log.info("client_keys_read", keys=len(self.admitted.keys), fingerprint=self.admitted.fingerprint)
            except ConfigError as e:
                if str(e) != self.error:
                    _log.error("client_keys_not_read", error=str(e))
                self.error = str(e)


class ClientKeys:
    """The file at ``path`` counts until the cluster is managed. Raises ``ConfigError`` as ``KeyWatch`` does."""

    def __init__(self, path: str, stored: StoredLists) -> None:
        self.stored = stored
        self.file = None if stored.managed else KeyWatch(path)

    @property
    def admitted(self) -> Admitted:
        """While the node is ``behind``, this serves only to tell a client so."""
        stored = self.stored
        found = (stored.in_force or stored.newest) if stored.managed else None
        if found is None:
            assert self.file is not None
            return self.file.admitted
        return found

    @property
    def behind(self) -> bool:
        """True if the node has not seen a primary view yet, or lacks the list that the last one has named."""
        return self.stored.managed and self.stored.in_force is None

    @property
    def error(self) -> str:
        """Why the file is not in force, although it should be."""
        return "" if self.file is None or self.stored.managed else self.file.error


# -- stored lists ----------------------------------------------------------------------------------------------
# The key lists of a managed node, and which of them is in force.
#
# A list takes effect in the very step that installs the view which names it. So a node that was away gives no lease
# to a key that was revoked meanwhile.


class StoredLists:
    """The ring's thread calls ``view`` and reads. The management's threads add and forget lists."""

    def __init__(self, managed: bool) -> None:
        self.managed = managed  #: otherwise the file counts
        self.primary = False  #: so no other part of the cluster can have made a newer list
        self._named = b""  # by the last primary view
        self._lists: dict[bytes, Admitted] = {}  # by the digest of their key store

    @property
    def in_force(self) -> Admitted | None:
        """The list that the last primary view has named, if this node has it."""
        return self._lists.get(self._named)

    @property
    def newest(self) -> Admitted | None:
        """The list that was added last."""
        return next(reversed(self._lists.copy().values()), None)

    def view(self, primary: bool, digest: bytes) -> None:
        """A view is installed. ``digest``: that of its key store; empty if it has none."""
        self.primary = primary
        if primary and digest:
            self.managed, self._named = True, digest

    def with_fingerprint(self, fingerprint: str) -> Admitted | None:
        return next((each for each in self._lists.copy().values() if each.fingerprint == fingerprint), None)

    def add(self, digest: bytes, admitted: Admitted) -> None:
        self._lists[digest] = admitted

    def forget(self, digest: bytes) -> None:
        self._lists.pop(digest, None)
