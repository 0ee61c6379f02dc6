"""Starts a Python program for a test."""

from __future__ import annotations

import contextlib
import subprocess
import sys


@contextlib.contextmanager
def python(*words, **more):
    with subprocess.Popen([sys.executable, *words], stdout=subprocess.PIPE, text=True, **more) as process:
        try:
            yield process
        finally:
            process.kill()
