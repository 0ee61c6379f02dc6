"""The files of stores that a node has stopped using. Each may be the best copy, so none ever replaces another.

::

    NAME.db.unusable, NAME.db.unusable2, ...    corrupt or untrusted, each with its ``-wal`` if it had one
    NAME.db.diverged, NAME.db.diverged2, ...    intact, and of another lineage (``vsync.store.lineage``)
    NAME.db.CLUSTER-LINEAGE.former, ...         of a previous node in this directory (``former_node``)

Only ``vsync.runtime.loop.unusable_files`` deletes any, and never a diverged one. ``salvage`` reads them.
"""

from __future__ import annotations

import contextlib
import os
import re
import time
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from typing import NamedTuple

from vsync.helpers.files import exists, sync_directory

UNUSABLE, DIVERGED, FORMER = "unusable", "diverged", "former"
FETCH_S = 60.0  #: Within this time, a node has usually fetched a copy, and deleted its unusable file.
_NAME = re.compile(rf"(facts|states)\.db\.(?:{UNUSABLE}|{DIVERGED}|([0-9a-f]+)-([0-9]+)\.{FORMER})[0-9]*")


class SetAside(NamedTuple):
    """A database that has been set aside."""

    path: Path
    size: int  #: in bytes, with its log
    stays: bool  #: The node will probably not delete it.


def log_of(database: Path) -> Path:
    """Return the path at which SQLite looks for the log of a database."""
    return database.with_name(f"{database.name}-wal")


def set_aside(database: Path, copy: Path | None = None, kind: str = UNUSABLE) -> Path:
    """Rename a database or a ``copy`` of it, with its log, and return the new path. Raises ``OSError``.

    The log goes first. A repetition after a crash then chooses the same name, and so reunites the two.
    """
    source, target = copy or database, next(path for path in _names(database, kind) if not exists(path))
    with contextlib.suppress(FileNotFoundError):
        log_of(source).replace(log_of(target))
    return source.replace(target)


def keep_diverged(copy: Path, database: Path) -> Path:
    """Durably rename a copy of this database, which has no log, and return the new path. Raises ``OSError``."""
    target = copy.replace(next(path for path in _names(database, DIVERGED) if not exists(path)))
    sync_directory(target.parent)
    return target


def diverged_files(database: Path) -> list[Path]:
    """Return the copies of this database that ``keep_diverged`` has made. Raises ``OSError``."""
    prefix = f"{database.name}.{DIVERGED}"
    return [file.path for file in set_aside_files(database.parent) if file.path.name.startswith(prefix)]


def delete_database(database: Path) -> None:
    """Delete a database and its log. Raises ``OSError``."""
    log_of(database).unlink(missing_ok=True)
    database.unlink(missing_ok=True)


def set_aside_files(directory: Path) -> list[SetAside]:
    """Return the databases in this directory that have been set aside, by name. Raises ``OSError``."""
    found = []
    for name in sorted(filter(_NAME.fullmatch, os.listdir(directory))):
        with contextlib.suppress(FileNotFoundError):  # somebody has just deleted it
            path = directory / name
            status, log = path.stat(), log_of(path)
            size = status.st_size + (log.stat().st_size if exists(log) else 0)
            found.append(SetAside(path, size, DIVERGED in name or time.time() - status.st_ctime > FETCH_S))
    return found


def former_kind(cluster_id: int, lineage: int) -> str:
    """Return the ``kind`` for the file of a previous node."""
    return f"{cluster_id:x}-{lineage}.{FORMER}"


def former_files(directory: Path) -> list[tuple[Path, str, int, int]]:
    """Return the databases of previous nodes, with their stores, cluster ids and lineages. Raises ``OSError``."""
    names = map(_NAME.fullmatch, sorted(os.listdir(directory)))
    return [(directory / name[0], name[1], int(name[2], 16), int(name[3])) for name in names if name and name[2]]


def _names(database: Path, kind: str) -> Iterator[Path]:
    return (database.with_name(f"{database.name}.{kind}{number if number > 1 else ''}") for number in count(1))
