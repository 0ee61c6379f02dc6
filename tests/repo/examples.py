"""Runs the examples of a manual beside ``vsync demo --keep``."""

import contextlib
import json
import os
import re
import select
import signal
import subprocess
import sys
from pathlib import Path

BIN = Path(sys.executable).parent
ENDLESS = "runs until Ctrl-C"


@contextlib.contextmanager
def running(*command, env, cwd=None):
    """Yield a process. ``line`` returns its next line."""
    options = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "bufsize": 0}
    with subprocess.Popen(command, env=env, cwd=cwd, **options) as process:

        def line():
            assert select.select([process.stdout], [], [], 90)[0]
            return process.stdout.readline().decode() or process.stderr.read().decode()

        process.line = line
        try:
            yield process
        finally:
            process.terminate()


@contextlib.contextmanager
def kept_demo():
    """Yield the nodes, and the environment of another terminal."""
    env = os.environ | {"PATH": f"{BIN}:{os.environ['PATH']}", "PYTHONUNBUFFERED": "1"}
    with running("vsync", "demo", "--keep", "--json", env=env) as demo:
        said = json.loads(demo.line())
        yield {node["name"]: node for node in said["nodes"]}, env | {"VSYNC_URL": said["VSYNC_URL"]}


def check_example(program, output, env, cwd):
    with running(sys.executable, "-c", program, env=env, cwd=cwd) as process:
        if ENDLESS in program:
            assert re.search(r"\d{15}$", process.line())
            process.send_signal(signal.SIGINT)
            assert process.wait(90) == -signal.SIGINT
        else:
            printed, errors = process.communicate(timeout=90)
            assert (process.returncode, errors) == (0, b"")
            assert not re.search(rb"not free|stopped|interrupted|another host", printed)
            assert output is None or printed.decode() == output


def check_docstring_example(program, env, cwd):
    with running(sys.executable, "-c", program, env=env, cwd=cwd) as process:
        _, errors = process.communicate(timeout=90)
        assert (process.returncode, errors) == (0, b"")
