"""Tell a new cluster from one that has lost its disks (M9). Times are in µs.

Both have empty state directories, but programs of the second may still hold kept locks. So a node that remembers no
primary view assumes that locks with the keep time of its configuration exist, unless the cluster was declared new.

A program that creates all nodes of a cluster declares it new in the environment of their first processes. The
declaration is never stored, so no restored directory has it. It expires, so it is useless in a unit or a manifest.
``vsync init`` needs no variable: it creates a managed cluster of one node, whose keys would have been lost with a
disk. Nodes that join receive its lock table.
"""

from __future__ import annotations

from collections.abc import MutableMapping

from vsync.ring.state_record import StateRecord
from vsync.types.views import ClusterConfig

VARIABLE = "_VSYNC_DECLARED_NEW_AT"
VALID_US = 60_000_000  #: a busy machine starts programs slowly


def declaration(wall_time: int) -> dict[str, str]:
    """Return the environment variables for the first process of a node in a new cluster."""
    return {VARIABLE: str(wall_time)}


def take_declaration(environment: MutableMapping[str, str], wall_time: int) -> bool:
    """Remove the declaration from the environment. Return true if there was a valid one."""
    try:
        age = wall_time - int(environment.pop(VARIABLE))
    except (KeyError, ValueError):
        return False
    return 0 <= age < VALID_US


def keep_at_start(
    config: ClusterConfig, record: bytes | None, stored_keep: int | None, declared_new: bool, has_disk: bool = True
) -> int:
    """Return the longest keep time that a lock from before this start may have. The caller must store it.

    ``stored_keep`` is ``None`` if its file is missing. Raises ``ValueError`` if the record cannot be read.
    """
    remembers_cluster = record is not None and StateRecord.decode(record).last_primary.seq > 0
    if stored_keep is None:
        stored_keep = _agreed_keep(config, record) if record is not None and remembers_cluster else 0
    is_single = len(config.peers) == 1
    # A host that founds a cluster by its seeds has stored a keep time already, but may declare a longer one.
    is_founded_now = is_single and config._stored_peers and not stored_keep
    keeps_nothing = is_single and not has_disk
    if declared_new or remembers_cluster or is_founded_now or keeps_nothing:
        return stored_keep
    return max(stored_keep, config.timing.keep)


def _agreed_keep(config: ClusterConfig, record: bytes) -> int:
    """A command may have changed the setting, and then the configuration file does not count."""
    nodes = StateRecord.decode(record).node_list
    return (nodes.settings if nodes is not None and nodes.settings is not None else config).timing.keep
