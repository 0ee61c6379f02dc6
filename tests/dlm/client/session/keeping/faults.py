"""Faults at node 1 that suspend a lock, and the programs that hold it. Each fault returns what ends it."""

import inspect

import dlm
from tests.dlm.keeping import KEEP_S, LEASE_S, KeepStage

TICKET_S = 2  #: by then a default local lock has its ticket
LONG_S = 2 * KEEP_S + 2 * LEASE_S


def crash(stage):
    stage.crash(1)
    stage.cluster.advance(LONG_S)
    return lambda: stage.start(1)


def stall(stage):
    stage.cluster[1].pause()
    stage.cluster.advance(LONG_S)
    return stage.cluster[1].resume


def partition(stage):
    stage.cluster.partition({1}, {2, 3})
    stage.cluster.advance(LONG_S)
    return stage.cluster.heal


def outage(stage):
    stage.stop_together(1, 2, 3)
    stage.cluster.advance(LONG_S)
    return lambda: stage.start(1, 2, 3)


def blip(stage):
    """All daemons stall, so none is excluded, and the session survives."""
    for node in stage.cluster:
        node.pause()
    stage.cluster.advance(1.1 * LEASE_S)
    return lambda: [node.resume() for node in stage.cluster]


FAULTS = [crash, stall, partition, outage]


def holding(keep=None, **options):
    """A local program has held ``r`` for long enough, without a ``with`` block."""
    stage = KeepStage(stable=True)
    program = stage.program(1)
    held = stage.call(program, lambda: program.client.acquire("r", keep=keep, **options))
    stage.cluster.advance(TICKET_S)
    return stage, program, held


class InBlock:
    """A local program is in ``async with``. When it is told to, it runs ``last_step`` and leaves the block."""

    def __init__(self, last_step=None, lock=lambda client: client.lock("r")):
        self.stage = stage = KeepStage(stable=True)
        self.program = program = stage.program(1)
        self.held, self._may_leave = None, False

        async def work():
            async with lock(program.client) as held:
                self.held = held
                for part in held._parts:
                    program.got(part)
                while not self._may_leave:
                    await program.process.wait(lambda: False, LEASE_S / 20)
                if last_step is not None:
                    await last_step(program.client, held)

        self.call = stage.begin(program, work)
        stage.cluster.advance(TICKET_S)

    def leave(self):
        self._may_leave = True
        self.stage.cluster.advance(LEASE_S / 10)


def takes_and_releases(stage, name="r"):
    rival = stage.program(3)
    stage.call(rival, stage.call(rival, lambda: rival.client.acquire(name)).release)


def is_free(stage, name="r"):
    rival = stage.program(3)
    return isinstance(stage.call(rival, lambda: rival.client.acquire(name, timeout=2 * LEASE_S)), dlm.AsyncHeld)


class Steps:
    """One task of a program, which makes the calls that a test gives it. It retains no handle by itself."""

    def __init__(self, stage, program):
        self._stage, self._due, self._results = stage, [], []

        async def serve():
            while True:
                await program.process.wait(lambda: self._due, LEASE_S / 20)
                if self._due:
                    self._results.append(await _outcome(self._due.pop()))

        program.process.spawn(serve)

    def __call__(self, step):
        """Return the result of ``step()``, or its exception."""
        self._due.append(step)
        self._stage.until(lambda: self._results, 4 * KEEP_S)
        return self._results.pop()


async def _outcome(step):
    try:
        result = step()
        return await result if inspect.iscoroutine(result) else result
    except dlm.DLMError as error:
        return error.with_traceback(None)
