"""Five daemons are restarted in turn, three times, and fifty programs with default arguments notice nothing.

Each program is a client of its own in a thread, but for ``dlm run``. Half of them are remote.
"""

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.dlm.client.session.restarts.programs import Programs
from tests.dlm.client.session.restarts.site import LONG_S, Site, Watch

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.alone, pytest.mark.timeout(600)]
NODES = "abcde"


def start_all(programs):
    site, handles = programs.site, programs.handles
    handles += [programs.client().acquire(f"held/{n}") for n in range(10)]
    handles += [programs.client().acquire_all(f"pair/{n}/x", f"pair/{n}/y") for n in range(2)]
    handles += [programs.client().semaphore("permits", 2).acquire() for _ in range(2)]
    for n in range(2):
        programs.start(programs.hold_in_a_task, programs.url(), f"task/{n}")
    jobs = [site.job(f"job/{n}", programs.url()) for n in range(2)]
    for name in "held/9", "held/0", "held/3", "held/4", "pair/0/y", "pair/1/x", "job/0", "job/1":
        programs.start(programs.wait, programs.client(), name)
    for name in "chair", "desk":
        handles.append(programs.client().election(name).campaign())
        programs.start(programs.campaign, programs.client(), name)
        for _ in range(3):
            programs.start(programs.observe, programs.client(), name, handles[-1])
    for _ in range(7):
        programs.start(programs.work, programs.client())
    for _ in range(7):
        programs.start(programs.draw, programs.client())
    assert programs.count == 50
    return jobs


def test_no_program_notices_a_rolling_restart():
    site = Site(len(NODES))
    with site.cluster, ThreadPoolExecutor(50) as pool, site.stack:
        site.heal()
        programs = Programs(site, pool)
        site.stack.callback(programs.over.set)
        jobs = start_all(programs)
        with Watch(programs.handles):
            for node in 3 * NODES:
                programs.all_take_a_step()
                site.restart(node)
            programs.all_take_a_step()
        programs.over.set()
        for held in programs.handles:
            held.release()
        for job in jobs:
            job.communicate("\n", LONG_S)
            assert job.returncode == 0
        for each in programs.running:
            each.result(LONG_S)
    assert len(set(programs.numbers)) == len(programs.numbers) > 7 * 15
