"""A counter and a semaphore that the library of a release shares with today's."""

from __future__ import annotations

import subprocess
import sys
from contextlib import ExitStack

import pytest

import dlm
from tests.released.cluster import Cluster, Package

pytestmark = [pytest.mark.live, pytest.mark.long]

#: Draws a hundred numbers, each under the only permit, and prints them in pairs: nobody may draw in between.
PROGRAM = """
import dlm, sys
with dlm.connect(sys.argv[1]) as locks, locks.counter("shared") as counter:
    input("ready\\n")
    for _ in range(50):
        with locks.semaphore("turn", 1):
            print(counter.add(), counter.add())
"""


@pytest.mark.timeout(400)  # the 200 turns can take a minute on a busy machine
def test_they_exclude_each_other(mixed: Cluster, old: Package, today: Package) -> None:
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "cwd": mixed.folder}
    with dlm.connect(mixed.url("c")) as locks, locks.counter("shared"), ExitStack() as stack:
        programs = []
        for package in (old, today):
            for node in "ab":
                command = [sys.executable, "-c", PROGRAM, mixed.url(node)]
                programs.append(stack.enter_context(subprocess.Popen(command, env=package.env, **pipes)))
                stack.callback(programs[-1].kill)
        for program in programs:
            assert program.stdout.readline() == "ready\n"
        for program in programs:
            print(file=program.stdin, flush=True)
        lines = [line for program in programs for line in program.communicate()[0].splitlines()]
    assert sorted(tuple(map(int, line.split())) for line in lines) == [(n, n + 1) for n in range(1, 400, 2)]
