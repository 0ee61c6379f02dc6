"""Runs the function of a request from one pause to the next: in a thread, greenlet, task or pool.

``advance`` returns immediately. The request then puts one report into its queue: ``PAUSED``, ``DONE``, or the hold
for which it waits.
"""

import asyncio
import sys
import threading
from concurrent.futures import Future, ThreadPoolExecutor
from contextvars import copy_context
from queue import SimpleQueue

from greenlet import greenlet

from tests.dlm.client.session.owners.generator.oracle import Cancelled, Hold

__all__ = ["DONE", "PAUSED", "REQUEST_CLASSES"]

PAUSED, DONE = "paused", "done"


class Request:
    """The ``me`` of a program's function."""

    def __init__(self, world, function):
        self.world, self.function, self.name = world, function, function.__name__
        self.context = copy_context()
        self.rng = world.rng_for(self.name)
        self.reports = SimpleQueue()
        self.report = self.reports.put
        self.status = PAUSED  #: the last report that the scheduler has read
        self.place = 0  #: changes when the request moves to another thread, job or task
        self.children = ()  #: it cannot continue before these are done
        self.can_wait = True
        self.is_started = False
        self.helper = self.rng.choice(world.pools[1:])  # ``to_thread`` uses the first

    def attempt(self, resource, style, waits=False):
        return Hold(self, resource, style, waits and self.can_wait)

    def in_plain_job(self, function):
        return self.helper.submit(function).result()

    def in_job_with_context(self, function):
        return self.helper.submit(copy_context().run, function).result()

    def finish(self, error=None):
        if error is not None and not isinstance(error, Cancelled | asyncio.CancelledError):
            self.world.fail(f"crash: {self.name} raised {error!r}", error)
        self.report(DONE)


class InThread(Request):
    def __init__(self, world, function):
        super().__init__(world, function)
        self.commands = SimpleQueue()

    def advance(self, cancels):
        if self.is_started:
            self.commands.put(cancels)
        else:
            self.start()

    def start(self):
        threading.Thread(target=self.rng.choice((self.run, self.run_in_context)), daemon=True).start()

    def run_in_context(self):
        self.context.run(self.run)

    def run(self):
        try:
            self.function(self)
        except BaseException as error:  # noqa: BLE001 - judged
            self.finish(error)
        else:
            self.finish()

    def pause(self):
        self.report(PAUSED)
        if self.commands.get():
            raise Cancelled


class InPoolJob(InThread):
    def start(self):
        pool = ThreadPoolExecutor(1)
        pool.submit(self.rng.choice((self.run, self.run_in_context)))
        pool.shutdown(wait=False)


class InGreenlet(InThread):
    """All greenlets of a program share one thread, which gevent has not patched."""

    def advance(self, cancels):
        self.world.greenlet_thread.put(lambda: self.switch(cancels))

    def switch(self, cancels):
        if not hasattr(self, "greenlet"):
            run = self.rng.choice((self.run, self.run_in_context))
            self.greenlet = greenlet(lambda _: run())
        self.greenlet.switch(cancels)
        if not self.greenlet.dead:
            self.report(PAUSED)

    def pause(self):
        if self.greenlet.parent.switch():
            raise Cancelled


class InTask(Request):
    def __init__(self, world, function):
        super().__init__(world, function)
        self.resumed = asyncio.Event()
        self.task = None

    def advance(self, cancels):
        self.world.loop.call_soon_threadsafe(self.resume, cancels)

    def resume(self, cancels):
        if self.task is None:
            self.watch(self.world.loop.create_task(self.run(), context=self.context))
        if cancels:
            self.task.cancel()
        else:
            self.resumed.set()

    def watch(self, task):
        self.task = task
        task.add_done_callback(lambda _: self.finish(None if task.cancelled() else task.exception()))
        return task

    async def run(self):
        await self.wait_for_turn()
        await self.function(self)

    async def wait_for_turn(self):
        await self.resumed.wait()
        self.resumed.clear()

    async def pause(self):
        self.report(PAUSED)
        await self.wait_for_turn()

    async def gather(self, *functions):
        self.children = [self.world.start(function) for function in functions]
        for child in self.children:
            child.can_wait = False  # this request may hold the lock until they are done
        tasks = [child.watch(asyncio.ensure_future(child.run())) for child in self.children]
        gathered = asyncio.gather(*tasks, return_exceptions=True)
        await self.pause()
        await gathered

    async def start_eagerly(self, function):
        """Run the first step of a new task on this one's stack, if Python can."""
        child = self.world.start(function)
        child.can_wait, child.is_started = False, True
        eagerly = {"eager_start": True} if sys.version_info >= (3, 12) else {}
        child.watch(asyncio.Task(function(child), loop=self.world.loop, **eagerly))
        await self.world.loop.run_in_executor(self.world.spare_pool, self.world.await_report, child)


class InSteps(Request):
    """A generator. Each step, and the call that closes it, runs wherever ``submit`` chooses."""

    def advance(self, cancels):
        if not self.is_started:
            self.generator = self.function(self)
        self.place += 1
        self.submit(self.close if cancels else self.step).add_done_callback(self.stepped)

    def step(self):
        return next(self.generator, DONE)

    def close(self):
        self.generator.close()
        return DONE

    def stepped(self, future):
        if future.cancelled() or future.exception() is not None:
            self.finish(None if future.cancelled() else future.exception())
        else:
            self.report(future.result() or PAUSED)

    def pool(self):
        return self.rng.choice([pool for pool in self.world.pools if pool is not self.helper])

    def in_new_task(self, coroutine):
        return self.context.run(asyncio.run_coroutine_threadsafe, coroutine, self.world.loop)


class InPlainJobs(InSteps):
    def submit(self, step):
        return self.pool().submit(step)


class InJobsWithContext(InSteps):
    def submit(self, step):
        return self.pool().submit(self.context.copy().run, step)


class InToThread(InSteps):
    def submit(self, step):
        return self.in_new_task(asyncio.to_thread(step))


class InNewThreads(InSteps):
    def submit(self, step):
        future = Future()

        def run():
            try:
                future.set_result(step())
            except BaseException as error:  # noqa: BLE001 - judged
                future.set_exception(error)

        threading.Thread(target=run, daemon=True).start()
        return future


class InNewTasks(InSteps):
    def submit(self, step):
        async def run():
            return step()

        return self.in_new_task(run())


class InAsyncSteps(InSteps):
    def advance(self, cancels):
        if isinstance(self.status, Hold):
            self.world.loop.call_soon_threadsafe(self.task.cancel)
        else:
            super().advance(cancels)

    def submit(self, step):
        return self.in_new_task(step())

    async def step(self):
        self.task = asyncio.current_task()
        return await anext(self.generator, DONE)

    async def close(self):
        await self.generator.aclose()
        return DONE


class InAsyncFor(InTask):
    """One task iterates. If it leaves the loop early, another task closes the generator, as in asyncio."""

    async def run(self):
        await self.wait_for_turn()
        generator = self.function(self)
        try:
            async for _ in generator:
                await self.pause()
        finally:
            self.place += 1
            await asyncio.ensure_future(generator.aclose())


REQUEST_CLASSES = {
    "thread": InThread,
    "pool job": InPoolJob,
    "greenlet": InGreenlet,
    "task": InTask,
    "a plain job for each step": InPlainJobs,
    "a job with a context for each step": InJobsWithContext,
    "to_thread for each step": InToThread,
    "a thread for each step": InNewThreads,
    "a task for each step": InNewTasks,
    "async for": InAsyncFor,
    "a task for each async step": InAsyncSteps,
}
