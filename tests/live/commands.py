"""Runs ``vsync`` for a test."""

from __future__ import annotations

from contextlib import redirect_stderr, redirect_stdout
from io import StringIO
from subprocess import CompletedProcess

from vsync.cli import run


def vsync(cluster, at, *words):
    """Run the command in this process, which is faster."""
    with redirect_stdout(StringIO()) as out, redirect_stderr(StringIO()) as err:
        code = run([*words, "--url", cluster[at].url])
    return CompletedProcess(words, code, out.getvalue(), err.getvalue())
