"""``cache=True`` between the libraries and daemons of a release and today's."""

from __future__ import annotations

import subprocess
import sys

import pytest

import dlm
from tests.released.cluster import LIMIT_S, Cluster, Package
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long]

#: Uses a lock often, holds it, releases it. After each of these it prints its fence and waits for a line.
PROGRAM = """
import dlm, sys
with dlm.connect(sys.argv[1]) as locks:
    lock = locks.lock(sys.argv[2], cache=True)
    def often():
        for _ in range(20):
            with lock as held:
                held.check()
        return held.fence
    input(f"{often()}\\n")
    often()
    with lock as held:
        input(f"{held.fence}\\n")
    input(f"{held.fence}\\n")
"""


@pytest.mark.parametrize(
    ("client", "node", "rival"), [("old", *"bc"), ("today", *"ab"), ("old", *"ab"), ("today", *"ba")]
)
def test_a_rival_gets_the_lock_unless_it_is_in_use(
    mixed: Cluster, old: Package, today: Package, client: str, node: str, rival: str
) -> None:
    name, env = f"cached/{client}/{node}", (old if client == "old" else today).env
    command = [sys.executable, "-c", PROGRAM, mixed.url(node), name]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with (
        subprocess.Popen(command, env=env, cwd=mixed.folder, text=True, **pipes) as program,
        dlm.connect(mixed.url(rival)) as locks,
    ):
        for in_use in (False, True, False):
            fence = int(program.stdout.readline())
            if in_use:
                assert locks.try_lock(name) is None
            else:
                with until(lambda: locks.try_lock(name), "the lock") as held:
                    assert held.fence > fence
            print(file=program.stdin, flush=True)
        assert program.wait(LIMIT_S) == 0
