"""A program that runs while another release is installed."""

import subprocess
import sys

import pytest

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


SLOW_MODULE = """
import __main__
__main__.importing.set()
__main__.forking.wait()
is_complete = True
"""
FORKING_PROGRAM = """
import os, sys, threading
from vsync.helpers import late_import as module

sys.path.insert(0, sys.argv[1])
module.FORK_WAIT_S = float(sys.argv[2])
importing, forking = threading.Event(), threading.Event()
if module.FORK_WAIT_S:  # hooks run in reverse order, so the import can finish only after the fork has begun
    os.register_at_fork(before=forking.set)
threading.Thread(target=module.late_import, args=["slow"], daemon=True).start()
importing.wait()
if not (child := os.fork()):
    os._exit(0 if hasattr(sys.modules["slow"], "is_complete") else 3)
sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"""


@pytest.mark.parametrize(("wait_s", "code"), [(60, 0), (0, 3)], ids=["completes", "gives up"])
def test_a_fork_waits_for_the_import_of_another_thread(tmp_path, wait_s, code):
    (tmp_path / "slow.py").write_text(SLOW_MODULE)
    done = subprocess.run([sys.executable, "-c", FORKING_PROGRAM, tmp_path, str(wait_s)], capture_output=True)
    assert done.returncode == code, done.stderr
