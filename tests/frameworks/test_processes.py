"""Pools of multiprocessing, and workers that an event loop forks."""

import json

import pytest

from tests.frameworks.pages import PATIENCE_S, Page, lines, needs
from tests.waiting import until

pytestmark = [pytest.mark.long, pytest.mark.live]

TOO_LATE = """
import multiprocessing, dlm
locks = dlm.Client()

def take():
    locks.acquire("parent", timeout=0.1)

with locks.lock("parent"), multiprocessing.get_context("fork").Pool(1) as pool:
    try:
        pool.apply(take)
    except dlm.LockTimeout as late:
        print(late.name, late.timeout)
"""

FORKS_A_WORKER = """
import asyncio, os, time, dlm, {loop}

async def main():
    async with dlm.AsyncClient() as locks, locks.lock("job") as held:
        if os.fork() == 0:
            print("worker", held.valid, flush=True)
            while not os.path.exists("end"):
                time.sleep(0.05)
            print("worker has lived on", flush=True)
            os._exit(0)
        while True:
            async with locks.lock("other"):
                open("parent-works", "w").close()
            await asyncio.sleep(0.05)

{loop}.run(main())
"""


@pytest.mark.parametrize("method", ["fork", "forkserver", "spawn"])
def test_a_pool_gives_no_number_twice(method, programs):
    page = Page("multiprocessing", {"py forkserver": f"py {method}"})
    page.write_files()
    assert json.loads(programs.run(*page.command("python")).splitlines()[-1]) == list(range(1, 101))


def test_a_child_waits_for_its_parent_and_the_error_keeps_its_fields(programs):
    assert programs.run("python", "-c", TOO_LATE).splitlines()[-1] == "b'parent' 0.1"


@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_a_forked_worker_does_not_keep_the_lock_of_a_dead_program(loop, locks, programs, tmp_path):
    needs(loop)
    parent = programs.start("python", "-c", FORKS_A_WORKER.format(loop=loop))
    until(lambda: "worker False" in lines(parent.log), "the worker")
    for _ in range(2):
        (tmp_path / "parent-works").unlink(missing_ok=True)
        until((tmp_path / "parent-works").exists, "the parent's session after the fork")
    assert locks.try_lock("job") is None
    parent.kill()
    with locks.lock("job", timeout=PATIENCE_S):
        (tmp_path / "end").touch()
        until(lambda: "worker has lived on" in lines(parent.log), "the worker's end")
