"""The files of stores that a node has stopped using. Each may be the best copy, so none ever replaces another.

::

    NAME.db.unusable, NAME.db.unusable2, ...    the databases, each with its ``-wal`` if it had one
"""

from __future__ import annotations

import contextlib
import re
from itertools import count
from pathlib import Path

from vsync.helpers.files import exists


def log_of(database: Path) -> Path:
    """Return the path at which SQLite looks for the log of a database."""
    return database.with_name(f"{database.name}-wal")


def set_aside(database: Path) -> Path:
    """Rename a database and its log, and return the new path. Raises ``OSError``.

    The log goes first. A repetition after a crash then chooses the same name, and so reunites the two.
    """
    paths = (database.with_name(f"{database.name}.unusable{number if number > 1 else ''}") for number in count(1))
    target = next(path for path in paths if not exists(path))
    with contextlib.suppress(FileNotFoundError):
        log_of(database).replace(log_of(target))
    return database.replace(target)


def delete_database(database: Path) -> None:
    """Delete a database and its log. Raises ``OSError``."""
    log_of(database).unlink(missing_ok=True)
    database.unlink(missing_ok=True)


def set_aside_names(directory: Path, store: str) -> list[str]:
    """Return the names of the files that have been set aside, including the logs."""
    names = sorted(path.name for path in directory.glob(f"{store}.db.unusable*"))
    return [name for name in names if re.fullmatch(rf"{store}\.db\.unusable[0-9]*(-wal)?", name)]
