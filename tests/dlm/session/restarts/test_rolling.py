"""Five daemons are restarted in turn, three times, and fifty programs with default arguments notice nothing.

Each program is a client of its own in a thread, but for ``dlm run``. Half of them are remote.
"""

import asyncio
import itertools
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import dlm
from tests.dlm.session.restarts.site import LONG_S, Site, Watch
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.alone, pytest.mark.timeout(600)]
NODES = "abcde"
PAUSE_S = 0.1  #: between two steps of a program


class Programs:
    def __init__(self, site, pool):
        self.site, self.pool = site, pool
        self.over = threading.Event()
        pairs = [(site.cluster[name].url, site.url(*NODES[n:], *NODES[:n])) for n, name in enumerate(NODES)]
        self.urls = itertools.cycle(itertools.chain(*pairs))
        self.count = 0
        self.running = []
        self.handles = []
        self.numbers = []
        self.steps = {}  #: by program
        self.inside = threading.Lock()

    def url(self):
        self.count += 1
        return next(self.urls)

    def client(self):
        return self.site.connect(self.url())

    def start(self, program, *args):
        self.running.append(self.pool.submit(program, *args))

    def check(self):
        for each in self.running:
            if each.done():
                each.result()
        return True

    def goes_on(self, program):
        self.steps[program] = self.steps.get(program, 0) + 1
        return not self.over.wait(PAUSE_S)

    def all_take_a_step(self):
        before = dict(self.steps)
        until(lambda: self.check() and all(self.steps[each] > count for each, count in before.items()))

    def hold_in_a_task(self, url, name):
        async def hold():
            async with dlm.AsyncClient(url) as locks, locks.lock(name) as held:
                fence = held.fence
                while not self.over.is_set():
                    assert (held.valid, held.fence) == (True, fence)
                    await asyncio.sleep(0.01)

        asyncio.run(hold())

    def wait(self, locks, name):
        with locks.lock(name):
            assert self.over.is_set()

    def campaign(self, locks, name):
        with locks.election(name).campaign():
            assert self.over.is_set()

    def observe(self, locks, name, term):
        changes = locks.election(name).changes()
        assert next(changes).term == term.fence
        change = next(changes)
        assert self.over.is_set(), change

    def work(self, locks):
        while self.goes_on(locks):
            with locks.lock("work"):
                assert self.inside.acquire(blocking=False)
                self.inside.release()

    def draw(self, locks):
        with locks.counter("numbers") as counter:
            while self.goes_on(locks):
                self.numbers.append(counter.add())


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
