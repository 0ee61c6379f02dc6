"""A program that runs while another release is installed."""

import subprocess
import sys

PROGRAM = """
import pytest, dlm, vsync
loaded = vsync.Timing
vsync.__version__ = "0.0.1"  # the files on the disk are of another release now
assert vsync.Timing is loaded
for use in (lambda: vsync.Node, lambda: dlm.AsyncClient, lambda: dlm.connect("vsync://127.0.0.1?key=/dev/null")):
    with pytest.raises(ImportError, match="was running 0.0.1; restart the program"):
        use()
"""


def test_a_part_that_is_first_used_after_an_upgrade_asks_for_a_restart():
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
