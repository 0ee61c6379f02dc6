"""Changes the addresses in a configuration file, and keeps its comments and layout.

``init`` and ``join`` write no address there. But the file of an adopted node may still have ``[[nodes]]``, and any
file may have ``listen`` under ``[node]`` or ``[remote]``.
"""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Sequence
from pathlib import Path

from vsync.cluster.keystore.folder import StoredNode
from vsync.cluster.setup.place import writing
from vsync.config.file import listen_addresses, load
from vsync.config.toml import read_toml
from vsync.errors import ConfigError
from vsync.helpers.files import replace_file
from vsync.helpers.url import host_and_port, host_text
from vsync.types.node_list import Moves, NodeList


class MovedConfig:
    """The file as it will be after the ``moves``. The constructor writes nothing. Raises ``ConfigError``."""

    def __init__(self, path: Path, stored: StoredNode, moves: Moves) -> None:
        self._path = path.resolve()
        tables = read_toml(str(path))
        old, new = stored.own.addresses, moves.get(stored.node, stored.own.addresses)
        listen = listen_addresses(str(path))
        own = [text for text in (*listen, tables.get("remote", {}).get("listen")) if text]
        texts = {text: _following(text, old, new) for text in own}
        if tables.get("nodes"):
            texts |= _of_listed_nodes(path, stored.node, moves)
        self._texts = {old.encode(): new.encode() for old, new in texts.items() if old != new}
        #: Where the node will listen, for each link.
        self.listen = (*(texts[text] for text in listen[: len(new)]), *new[len(listen) :])

    def write(self) -> None:
        """Replace the file if it has an old address."""
        if not self._texts:
            return
        quoted = re.compile(rb"""(?<=["'])(?:%b)(?=["'])""" % b"|".join(map(re.escape, self._texts)))
        with writing(self._path):
            before = self._path.stat()
            text = quoted.sub(lambda found: self._texts[found[0]], self._path.read_bytes())
            replace_file(self._path, text, stat.S_IMODE(before.st_mode))
            if os.geteuid() == 0:
                os.chown(self._path, before.st_uid, before.st_gid)


def _following(text: str, old: Sequence[str], new: Sequence[str]) -> str:
    """Return a ``listen`` address after the move. It follows the node's address if it has the same host."""
    moved = dict(zip(old, new, strict=False))
    hosts = {host_and_port(before)[0]: host_and_port(after)[0] for before, after in moved.items()}
    host, port = host_and_port(text)
    return moved.get(text) or (text if hosts.get(host, host) == host else host_text(hosts[host], port))


def _of_listed_nodes(path: Path, node: int, moves: Moves) -> dict[str, str]:
    before = NodeList.of_file(load(path, node).cluster.peers)
    texts = dict(zip(before.addresses, before.moved(moves).addresses, strict=True))
    if len(set(texts.values())) < len(texts):
        raise ConfigError(
            f"[[nodes]] in {path} is out of date and no longer needed; delete those entries, and repeat the command"
        )
    return texts
