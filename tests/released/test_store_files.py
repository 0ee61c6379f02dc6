"""The last release and this one can take turns with the file of a store."""

import os
import sqlite3
import subprocess
import sys
from contextlib import closing

from tests.released.cluster import LAST, LIMIT_S
from vsync.runtime.storage.salvage import salvage
from vsync.runtime.storage.store_file import StoreFile
from vsync.store.copies import Copy

#: Changes the file that this release has written, and creates another one.
USE = """
import queue, sys
from pathlib import Path
import vsync
from vsync.runtime.storage.store_file import StoreFile
from vsync.store.copies import Copy
from vsync.store.store import WriteRows

assert vsync.__version__ == "0.7.0"
directory, results = Path(sys.argv[1]), queue.SimpleQueue()
StoreFile(directory, "states", "c", 1).create(Copy(None, {b"old": b"row"}))
file = StoreFile(directory, "facts", "c", 1)
assert file.read().rows == {b"kept": b"1", b"changed": b"2", b"deleted": b"3"}
file.put(WriteRows("facts", None, {b"changed": b"4", b"deleted": None, b"added": b"5"}, False), results.put)
assert results.get() == ""
file.close()
"""


def unchecked(path):
    with closing(sqlite3.connect(path)) as db:
        return {key for (key,) in db.execute("SELECT key FROM checked_rows WHERE checksum IS NULL")}


def test_the_last_release_uses_a_file_with_checksums_and_its_rows_get_theirs_later(tmp_path):
    StoreFile(tmp_path, "facts", "c", 1).create(Copy(None, {b"kept": b"1", b"changed": b"2", b"deleted": b"3"}))
    (wheel,) = LAST.glob("*.whl")
    command = [sys.executable, "-P", "-c", USE, tmp_path]
    subprocess.run(command, env={**os.environ, "PYTHONPATH": str(wheel)}, check=True, timeout=LIMIT_S)
    assert unchecked(tmp_path / "facts.db") == {b"", b"changed", b"added"}
    with closing(salvage(tmp_path / "states.db")) as found:
        assert (found.cluster, found.saved.gaps) == ("c", "")
    for store, rows in ("facts", {b"kept": b"1", b"changed": b"4", b"added": b"5"}), ("states", {b"old": b"row"}):
        assert StoreFile(tmp_path, store, "c", 1).read().rows == rows
        assert unchecked(tmp_path / f"{store}.db") == set()
