"""The key lists of a managed node, and which of them is in force.

A list takes effect in the very step that installs the view which names it. So a node that was away gives no lease
to a key that was revoked meanwhile.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from vsync.ipc.remote.key_watch import Admitted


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
