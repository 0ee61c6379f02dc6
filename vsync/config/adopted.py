"""What the file of an adopted node leaves open once its ``[[nodes]]`` are deleted."""

from __future__ import annotations

import contextlib
import glob
import os
import re
from collections.abc import Iterable, Iterator
from pathlib import Path

from vsync.cluster.keystore.folder import Folder, StoredNode
from vsync.cluster.keystore.ports import client_address, join_address
from vsync.errors import StateDirectoryError
from vsync.transport.address import is_lost
from vsync.types.node_list import Peer


def name_in_paths(state_dir: Path, cluster: object, named: str) -> str:
    """Return what ``{node}`` stands for. ``named`` is the name or id that the user gave, if any.

    The state directory was named after the node, which may differ from the host's present name. So it is found by
    its key store.
    """
    host = os.uname().nodename.partition(".")[0]
    usual = named or host
    if "{node}" not in str(state_dir) or Folder(str(state_dir).replace("{node}", usual)).exists():
        return usual
    nodes = {name: stored for name, stored in _stored_nodes(str(state_dir)) if stored.cluster == cluster}
    if named:
        found = [name for name, stored in nodes.items() if str(stored.node) == named]
    else:
        like_host = [name for name in nodes if name.partition(".")[0].lower() == host.lower()]
        found = like_host or [name for name, stored in nodes.items() if not all(map(is_lost, stored.own.addresses))]
    return found[0] if len(found) == 1 else usual


def default_client_port(own: str, peers: Iterable[Peer], transport: str) -> str:
    """Return where remote clients are served without ``[remote] listen``: nowhere if a node needs that port."""
    addresses = [address for peer in peers for address in peer.addresses]
    needed = {*map(join_address, addresses), *(addresses if transport == "zmq" else ())}  # the TCP ports
    return "" if client_address(own) in needed else client_address(own)


def _stored_nodes(pattern: str) -> Iterator[tuple[str, StoredNode]]:
    """Yield each value of ``{node}`` that leads to a key store. One that ends in .old is a former node's."""
    first, *rest = map(re.escape, pattern.split("{node}"))
    name_in = re.compile(f"{first}(?P<name>[^/]+){'(?P=name)'.join(rest)}")
    for path in sorted(glob.glob(glob.escape(pattern).replace("{node}", "*"))):
        if (found := name_in.fullmatch(path)) and not path.endswith(".old"):
            with contextlib.suppress(StateDirectoryError):
                if stored := Folder(path).read():
                    yield found["name"], stored
