"""The notes in a copy of the lock table (M23, M25) need no new format: both releases read each other's copies."""

import os
import subprocess
import sys

from dlm.replication.saved_table import SavedTable, table_pieces
from dlm.table.messages import key_of
from dlm.table.snapshot import StateCopy
from dlm.table.table import Table
from tests.released.cluster import FIFTH, for_releases
from vsync.core.saved_state import stamp_and_content

pytestmark = for_releases(FIFTH)  # it has saved tables, but no notes

LOAD = """
import sys
from dlm.replication import saved_table
from dlm.table.table import Table

assert ".whl" in saved_table.__file__
table = Table(3)
list(saved_table.SavedTable(sys.stdin.buffer.read()).load(table))
print(table.digest())
"""


def saved_by(release):
    table = Table(1)
    _, content = stamp_and_content((release / "managed/p/state/dlm.saved").read_bytes())
    list(SavedTable(content).load(table))
    return table


def test_the_watermarks_of_a_file_without_notes_cover_all_its_locks(release):
    table = saved_by(release)
    highest = max(lock.fence for lock in table.waits.kept)
    assert all(table.spaces.watermark(key_of(space, b"r")) >= highest for space in ("default", "vault"))


def test_the_release_reads_a_copy_with_notes(release):
    """Its loader of files and its joiner use the same reader."""
    table = saved_by(release)
    header, *saved = table_pieces(table, 0)
    transferred = StateCopy(table, lambda resource: [(1, 2, b"ticket", -3)], with_watermarks=True).pieces()
    (wheel,) = release.glob("*.whl")
    for pieces in (saved, list(transferred)):
        done = subprocess.run(
            [sys.executable, "-P", "-c", LOAD],
            input=header + b"".join(pieces),
            env=os.environ | {"PYTHONPATH": str(wheel)},
            capture_output=True,
            timeout=100,
            check=False,
        )
        assert done.stdout.decode().strip() == table.digest(), done.stderr.decode()
