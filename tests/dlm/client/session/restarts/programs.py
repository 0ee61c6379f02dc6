"""Programs with default arguments, each in a thread with a client of its own. Every second one is remote."""

import asyncio
import itertools
import threading

import dlm
from tests.waiting import until

PAUSE_S = 0.1  #: between two steps of a program


class Programs:
    def __init__(self, site, pool):
        self.site, self.pool = site, pool
        self.over = threading.Event()
        nodes = site.cluster.names
        pairs = [(site.cluster[name].url, site.url(*nodes[n:], *nodes[:n])) for n, name in enumerate(nodes)]
        self.urls = itertools.cycle(itertools.chain(*pairs))
        # Local and remote programs are different users, who share a counter only in a private lockspace.
        site.remote(nodes).create_space("numbers", exclusive=False)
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
        with locks.space("numbers").counter("numbers") as counter:
            while self.goes_on(locks):
                self.numbers.append(counter.add())
