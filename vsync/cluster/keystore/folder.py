"""The folder ``key_store`` in the state directory of a managed node.

::

    key_store/present        which node this is, the nodes that it knows, and the key store in force
    key_store/draft-DIGEST   a key store that a change has proposed

A joined node has its key and the other nodes' addresses only here. So it cannot start with an empty disk, and never
begins a second cluster.
"""

from __future__ import annotations

import contextlib
import os
from pathlib import Path
from typing import NamedTuple

from vsync.cluster.keystore.contents import KeyStore
from vsync.cluster.keystore.sealed import read_with, seal, unseal
from vsync.errors import StateDirectoryError
from vsync.helpers.files import read_file, replace_file
from vsync.helpers.shapes import COUNT
from vsync.types.node_list import NodeList, Peer

REJOIN = "run vsync invite --replace {node} on a member, then run the printed command on this host"
_MAGIC = b"vsync-key-store-1\n"


class StoredNode(NamedTuple):
    """The contents of the file ``present``."""

    cluster: str
    node: int
    node_list: NodeList  #: stands for ``[[nodes]]``; its ``files``, as at the join, for ``[timing]``, ``[quorum]``
    invitation: bytes  #: the number of that by which it joined; empty if there was none
    store: KeyStore

    @property
    def own(self) -> Peer:
        """This node."""
        own = self.node_list.peer(self.node)
        assert own is not None
        return own

    def encode(self) -> bytes:
        """Return the bytes of the file."""
        row = self.cluster, self.node, self.node_list.packed, self.invitation, self.store.packed
        return seal(_MAGIC, row)

    @classmethod
    def decode(cls, data: bytes) -> StoredNode:
        """Reverse ``encode``. Raises ``ValueError``."""
        cluster, node, nodes, invitation, store = unseal(data, _MAGIC, (str, COUNT, bytes, bytes, bytes))
        stored = cls(cluster, node, NodeList.unpack(nodes), invitation, KeyStore.unpack(store))
        if stored.node_list.peer(node) is None:
            raise ValueError("its node list lacks the node")
        return stored


class Folder:
    """Reads and writes the files. All methods raise ``StateDirectoryError``."""

    def __init__(self, state_dir: str | os.PathLike[str]) -> None:
        self.path = Path(state_dir).absolute() / "key_store"

    def exists(self) -> bool:
        """False also if this user may not look."""
        return os.path.exists(self.path / "present")

    def read(self) -> StoredNode | None:
        """Return ``None`` if the node has no key store."""
        remedy = f"remove {self.path.parent} and {REJOIN.format(node='NODE')}"
        return read_with(self.path / "present", StoredNode.decode, remedy)

    def write(self, stored: StoredNode) -> None:
        """Replace the file ``present``."""
        self._write("present", stored.encode())

    def drafts(self) -> list[KeyStore]:
        """Return the drafts. One that is damaged is left out: another node has it if it is needed."""
        found = []
        for path in sorted(self.path.glob("draft-*")):
            with contextlib.suppress(OSError, ValueError):
                draft = KeyStore.unpack(read_file(path, 4))
                found += [draft] if path.name == _draft_name(draft) else []
        return found

    def add_draft(self, draft: KeyStore) -> None:
        """Store a draft."""
        self._write(_draft_name(draft), draft.packed)

    def drop_draft(self, draft: KeyStore) -> None:
        """Remove a draft. If that fails, the next start finds it again."""
        with contextlib.suppress(OSError):
            (self.path / _draft_name(draft)).unlink()

    def _write(self, name: str, data: bytes) -> None:
        try:
            self.path.mkdir(mode=0o700, exist_ok=True)
            replace_file(self.path / name, data, 0o600)
        except OSError as e:
            raise StateDirectoryError(f"{self.path} cannot be written: {e.strerror}") from None


def _draft_name(draft: KeyStore) -> str:
    return f"draft-{draft.digest.hex()}"
