"""Runs one program with the real clients. The seed chooses each step, so a failure replays from its seed."""

import asyncio
import linecache
import random
import threading
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager
from contextvars import Context, copy_context
from queue import Empty, SimpleQueue

from greenlet import getcurrent, greenlet

import dlm
from tests.dlm.client.session.owners.generator.hosts import DONE, PAUSED, REQUEST_CLASSES
from tests.dlm.client.session.owners.generator.oracle import HANG_S, Hold, Resource
from tests.dlm.client.session.owners.generator.programs import MAX_REQUESTS, compose
from tests.waiting import until

__all__ = ["check"]

CANCELLATIONS = 0.08  #: the share of steps that cancel a request
BREAKS = 0.1  #: the share of steps that break a lock


def check(node, seed):
    """Run the program of a seed. Raises ``AssertionError`` with the program and its steps if a rule is broken."""
    world = World(node, seed)
    world.run()
    if world.failures:
        steps = "\n".join(world.steps)
        command = f"python -m tests.sim callers --seed {seed}"
        raise AssertionError(f"{world.failures[0]}\n\n{world.source}\nSteps:\n{steps}\n\nRepeat it with: {command}")
    return world


class World:
    """The threads, clients and requests of one run."""

    runs = 0

    def __init__(self, node, seed):
        World.runs += 1
        self.node, self.seed, self.prefix = node, seed, f"run{World.runs}/"
        self.source = compose(seed)
        self.rng = self.rng_for("steps")
        self.resources, self.requests, self.steps, self.failures = [], [], [], []
        self.pools = [ThreadPoolExecutor(1) for _ in range(3)]
        self.spare_pool = ThreadPoolExecutor(MAX_REQUESTS)  #: eager tasks may start each other
        self.loop = asyncio.new_event_loop()
        self.loop.set_default_executor(self.pools[0])
        self.greenlet_thread = SimpleQueue()

    def rng_for(self, purpose):
        return random.Random(f"{self.seed} {purpose}")

    def fail(self, text, error=None):
        self.failures.append("".join([text, "\n", *traceback.format_exception(error)]) if error else text)

    def run(self):
        """The library treats the main thread specially, so that runs the event loop or the greenlets."""
        in_main, in_other = self.rng.sample([self.loop.run_forever, self.run_greenlets], 2)
        self.steps.append(f"the main thread calls {in_main.__name__}")
        threads = [threading.Thread(target=target, daemon=True) for target in (in_other, self.direct)]
        for thread in threads:
            thread.start()
        in_main()
        for thread in threads:
            thread.join()
        self.loop.close()
        for pool in (*self.pools, self.spare_pool):
            pool.shutdown(wait=False)

    def run_greenlets(self):
        for switch in iter(self.greenlet_thread.get, None):
            switch()

    def in_loop(self, coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, self.loop).result(2 * HANG_S)

    def direct(self):
        try:
            with dlm.Client(self.node) as self.observer, dlm.Client(self.node) as self.client:
                self.async_client = self.in_loop(_connected(self.node))
                try:
                    self.load()
                    self.schedule()
                finally:
                    self.in_loop(self.async_client.__aexit__(None, None, None))
        except BaseException as error:  # noqa: BLE001 - reported with the program
            self.fail(f"hang or leftover: {error}", error)
        finally:
            self.loop.call_soon_threadsafe(self.loop.stop)
            self.greenlet_thread.put(None)

    def load(self):
        path = f"<seed {self.seed}>"
        linecache.cache[path] = len(self.source), None, self.source.splitlines(keepends=True), path
        names = {"__name__": "program", "resource": self.resource, "start": self.start, **_LIBRARY}
        exec(compile(self.source, path, "exec"), names)

    def resource(self, name, kind, is_async, is_shared):
        client = self.async_client if is_async else self.client
        self.resources.append(Resource(client, self.prefix + name, kind, is_shared))
        return self.resources[-1]

    def start(self, function):
        self.requests.append(REQUEST_CLASSES[function.host](self, function))
        return self.requests[-1]

    def schedule(self):
        """Take steps until all requests are done. After a failure, each step is a cancellation."""
        while ready := [request for request in self.requests if _is_ready(request)]:
            breakable = [each for each in self.resources if each.inside() and not each.has_waiter()]
            if self.rng.random() < BREAKS and breakable and not self.failures:
                self.break_lock(self.rng.choice(breakable))
                continue
            request = self.rng.choice(ready)
            cancels = request.is_started and (self.rng.random() < CANCELLATIONS or bool(self.failures))
            if request.status == PAUSED or (cancels and _can_cancel_wait(request)):
                self.step(request, cancels)
            elif not any(each.status == PAUSED for each in ready):
                self.await_report(request)  # only a wrong release lets it wait for nobody
        if not self.failures:
            until(lambda: not [row for row in self.rows(self.prefix) if _is_used(row)], "leftover locks", HANG_S)

    def step(self, request, cancels):
        if not self.failures:
            self.steps.append(f"{'cancel' if cancels else 'continue'} {request.name}")
        request.advance(cancels)
        request.is_started = True
        self.await_report(request)
        if isinstance(hold := request.status, Hold):
            until(lambda: self.is_queued(hold.resource) or not request.reports.empty(), f"{hold} waits", HANG_S)
        for waiter in self.requests:
            hold = waiter.status
            if isinstance(hold, Hold) and not (hold.resource.is_full(without=hold) and waiter.reports.empty()):
                self.await_report(waiter)

    def await_report(self, request):
        try:
            request.status = request.reports.get(timeout=2 * HANG_S)
        except Empty:
            raise TimeoutError(f"{request.name} does not reach its next pause") from None

    def rows(self, prefix):
        return self.observer.ls(prefix)

    def is_queued(self, resource):
        return any(row.waiters for row in self.rows(resource.name))

    def break_lock(self, resource):
        holds = [hold for hold in resource.inside() if not hold.is_lost]
        if holds:
            name = _name_of(self.rng.choice(holds).held)
            self.steps.append(f"break {name.decode().removeprefix(self.prefix)}")
            self.observer.break_lock(name)
            for hold in holds:
                hold.is_lost = _name_of(hold.held) == name
            until(lambda: not any(hold.held.valid for hold in holds if hold.is_lost), "news of the break", HANG_S)


def _is_ready(request):
    return request.status != DONE and all(child.status == DONE for child in request.children)


def _can_cancel_wait(request):
    return isinstance(request.status.resource.client, dlm.AsyncClient)


def _is_used(row):
    """A cached lock is not a leftover: the next request takes it."""
    holders = [each for each in row.holders or () if each.mode is not dlm.Mode.NL and not each.cached]
    return bool(holders or row.waiters)


def _name_of(handle):
    return getattr(handle, "held", handle).name


async def _connected(node):
    return await dlm.AsyncClient(node).__aenter__()


# What the programs may use.


def run_by(host):
    def decorate(function):
        function.host = host
        return function

    return decorate


@contextmanager
def entered(lock):
    with lock as held:
        yield held


@asynccontextmanager
async def async_entered(lock):
    async with lock as held:
        yield held


@contextmanager
def acquired(lock):
    held = lock.acquire()
    try:
        yield held
    finally:
        lock.release()


@asynccontextmanager
async def async_acquired(lock):
    held = await lock.acquire()
    try:
        yield held
    finally:
        await lock.release()


async def in_task(function):
    async def call():
        return await function()

    return await asyncio.create_task(call())


def under_wait_for(call):
    return asyncio.wait_for(call, 2 * HANG_S)


def in_new_event_loop(function):
    async def call():
        function()

    asyncio.run(call())


def in_greenlet(function):
    child = greenlet(function)
    child.gr_context = getcurrent().gr_context
    child.switch()


_LIBRARY = {
    each.__name__: each
    for each in (
        asyncio, AsyncExitStack, Context, ExitStack, acquired, async_acquired, async_entered, copy_context, entered,
        in_greenlet, in_new_event_loop, in_task, run_by, dlm, under_wait_for,
    )
}  # fmt: skip
