"""Our programs as process 1 of a real pid namespace, which gets only the signals that it handles or blocks."""

import os
import secrets
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.vsync.own_network import needs_namespaces

pytestmark = [pytest.mark.live, needs_namespaces]

BIN = Path(sys.executable).parent
CONTAINER = [
    "unshare",
    "--net",
    "--pid",
    "--mount-proc",
    "--kill-child",
    "sh",
    "-ec",
    'ip link set lo up; exec "$@"',
    "sh",
]
TERMINATED = 128 + signal.SIGTERM
#: Sends the signal when the first module is imported that takes time.
WHILE_IMPORTING = """
import os, sys

def on_event(event, arguments):
    if event == "import" and arguments[0] in ("vsync.errors", "dlm.client.client"):
        os.kill(1, 15)

sys.addaudithook(on_event)
"""
#: Sends it while the second interpreter of ``vsync up`` is starting, which has no handler yet.
AFTER_EXEC = """
import os, sys

if "vsync.daemon" in sys.orig_argv:
    os.kill(1, 15)
"""


@pytest.fixture
def as_first_process(tmp_path):
    def run(site, *command):
        (tmp_path / "sitecustomize.py").write_text(site)
        variables = {"PYTHONPATH": tmp_path, "VSYNC_URL": tmp_path / "none", "VSYNC_SECRET": secrets.token_hex(32)}
        options = {"env": os.environ | variables, "cwd": tmp_path, "stdout": subprocess.PIPE, "text": True}
        return subprocess.run([*CONTAINER, *command], timeout=60, check=False, **options)

    return run


@pytest.mark.parametrize(
    "line",
    ["vsyncd -c none", "vsync metrics", "vsync web", "vsync watch", "dlm run --wait 0 x -- true", "dlm ls",
     "python -m vsync metrics", "python -mdlm ls", "python -P -m vsync.daemon -c none"],
)  # fmt: skip
def test_process_1_obeys_sigterm_during_its_imports(as_first_process, line):
    program, *words = line.split()
    assert as_first_process(WHILE_IMPORTING, BIN / program, *words).returncode == TERMINATED


@pytest.mark.long
def test_vsync_up_loses_no_sigterm_while_it_becomes_the_daemon(as_first_process):
    options = "--foreground --dir=node --address=127.0.0.1 --name=a --seeds=127.0.0.1 --expect=1"
    assert as_first_process(AFTER_EXEC, BIN / "vsync", "up", *options.split()).returncode == TERMINATED


def test_children_inherit_neither_the_block_nor_the_handler(as_first_process, tmp_path):
    (tmp_path / "vsyncd").write_text("""
import os, signal
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
import vsync
if not os.fork():
    os.kill(os.getpid(), signal.SIGTERM)
    os._exit(0)
print(os.waitstatus_to_exitcode(os.wait()[1]))
""")
    assert int(as_first_process("", sys.executable, "vsyncd").stdout) == -signal.SIGTERM


def test_a_program_that_uses_the_libraries_keeps_its_signals(as_first_process):
    program = "import signal, sys, dlm; sys.exit(signal.getsignal(signal.SIGTERM) != signal.SIG_DFL)"
    assert as_first_process("", sys.executable, "-c", program).returncode == 0
