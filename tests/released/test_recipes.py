"""A counter and a semaphore that the library of a release shares with today's."""

from __future__ import annotations

import ast
import subprocess
import sys
from contextlib import ExitStack, suppress

import pytest

import dlm
from tests.released.cluster import LAST, Cluster, Package, for_releases, recent_releases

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


#: Tries to take a permit for each line that it reads, and keeps it. Prints its number, or ``None``.
HOLDER = """
import dlm, sys
semaphore, permits = dlm.connect(sys.argv[1]).semaphore(sys.argv[2], int(sys.argv[3])), []
for line in sys.stdin:
    try:
        permits.append(semaphore.acquire(float(line)))
        print(permits[-1].number, flush=True)
    except dlm.LockTimeout:
        print(None, flush=True)
"""


@recent_releases
@pytest.mark.parametrize(("before", "after"), [(2, 4), (4, 2)])
@pytest.mark.parametrize("first", ["old", "new"])
def test_a_rolling_deploy_changes_the_size(
    mixed: Cluster, old: Package, before: int, after: int, first: str
) -> None:
    def take_old(timeout: float = 60) -> int | None:
        print(timeout, file=worker.stdin, flush=True)
        return ast.literal_eval(worker.stdout.readline())

    def take_new(timeout: float = 60) -> int | None:
        with suppress(dlm.LockTimeout):
            permits.append(new.acquire(timeout))
            return permits[-1].number
        return None

    name, permits = f"resized/{before}/{first}", []
    command = [sys.executable, "-c", HOLDER, mixed.url("b"), name, str(before)]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "cwd": mixed.folder}
    with dlm.connect(mixed.url("c")) as locks:
        new = locks.semaphore(name, after, resizable=True)
        with subprocess.Popen(command, env=old.env, **pipes) as worker:
            turns = [take_old, take_new] if first == "old" else [take_new, take_old]
            larger = take_old if before > after else take_new
            assert sorted(take() for take in (*turns, larger, larger)) == [0, 1, 2, 3]
            assert (take_old(0.2), take_new(0.2), take_old(0), take_new(0)) == (None,) * 4
        while len(permits) < after:  # the old worker has exited
            assert take_new() is not None
        assert take_new(0) is None


@for_releases(LAST)
def test_a_paused_waiter_is_noticed_through_an_old_daemon(mixed: Cluster) -> None:
    with dlm.connect(mixed.url("b")) as paused, paused.lock("past/permits"), dlm.connect(mixed.url("a")) as locks:
        assert locks.semaphore("past", 2).acquire(60).valid


@for_releases(LAST)
def test_an_observer_notices_a_broken_term_through_an_old_daemon(mixed: Cluster) -> None:
    with dlm.connect(mixed.url("b")) as leader, dlm.connect(mixed.url("a")) as locks:
        term, changes = leader.election("watched").campaign(60), locks.election("watched").changes()
        assert next(changes).term == term.fence
        assert leader.break_lock("watched/leader", fence=term.fence)
        assert next(changes) is None
