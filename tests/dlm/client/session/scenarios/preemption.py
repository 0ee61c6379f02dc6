"""Preemption for a simulated program: one of its threads pauses at a line while everything else continues.

Each task of the program stands for a thread: a call, the keeper, an attempt to connect. So does the reader of each
channel. The trace function of the paused one runs the simulator, so a trial is deterministic.
"""

import linecache
import math
import sys
from collections import Counter
from pathlib import Path
from typing import NamedTuple

import dlm
from dlm.client.session.keeping import verdicts
from vsync.helpers import at_exit

LONGEST_WAIT_S = 10  #: of virtual time
MOST_POLLS = 100  #: of a worker that does not sleep in between
_ROOT = Path(dlm.__file__).parents[1]
_OF_SESSION = "session handle handle_group any_handle requests connection conversion core/* keeping/*"
_MODULES = [f"dlm/client/session/{name}" for name in _OF_SESSION.split()]
_MODULES += ["dlm/libdlm/lockspace", "dlm/libdlm/lock", "vsync/flows/dialer"]
assert all(any(_ROOT.glob(f"{name}.py")) for name in _MODULES), "a module has moved"
#: The files with state that threads share. Between two of their lines it does not matter where a thread stands.
SHARED = {str(path) for name in _MODULES for path in _ROOT.glob(f"{name}.py")}


class Place(NamedTuple):
    """One visit of a line."""

    function: str
    line: int
    visit: int


class Threads:
    """Traces a program. Create it before the program connects."""

    def __init__(self, program):
        # The program begins like a new process. Otherwise earlier tests would decide which lines it reaches.
        at_exit._register.cache_clear()
        verdicts.UNATTENDED.clear()
        self._process = program.process
        self._running = set()
        self._visits = Counter()
        self._run = None  #: the places of the present thread since it last waited; None while nothing is traced
        self._runs = {}  #: by their lines, so that a repeated poll counts once
        self._target = self._meanwhile = None
        self._run_task, self._process._step = self._process._step, self._step
        self._add_worker, self._process.worker = self._process.worker, self._worker
        connection = program.client._connection
        self._connect, connection.new_channel = connection.new_channel, self._new_channel
        program.judge = lambda judge=program.judge: _with_trace(None, judge)
        program.got = lambda held, got=program.got: _with_trace(None, got, held)

    def trace(self, place=None, meanwhile=None):
        """Record the places from now on. The thread that reaches ``place`` pauses while ``meanwhile`` runs."""
        self._run, self._target, self._meanwhile = [], place, meanwhile

    def places(self):
        """Stop tracing, and return the places at which a pause may matter."""
        self._run = None
        return [place for run in self._runs.values() for place in run]

    def block_in_waits(self, untraced):
        """Let the calling task run the simulator while it waits, so that it can use the client for threads."""
        process, scheduler = self._process, self._process.scheduler
        caller, suspend = process.current, process.wait

        async def wait(ready, timeout, *signals):
            if process.current is not caller:
                return await suspend(ready, timeout, *signals)
            limit = scheduler.now + math.ceil(1e6 * (LONGEST_WAIT_S if timeout is None else timeout))
            with untraced():
                while not ready() and scheduler.step(limit):
                    pass
            assert timeout is not None or ready(), "the call never returns"
            return bool(ready())

        process.wait = wait

    def _worker(self, name, step):
        polls = Counter()  # by virtual time

        def counted():
            now = self._process.scheduler.now
            polls[now] += 1
            assert polls[now] < MOST_POLLS, f"{name} is in a busy loop"
            return step()

        return self._add_worker(name, counted)

    async def _new_channel(self):
        channel = await self._connect()
        channel._down._take = lambda frame: self._as_thread(channel._read, frame)
        return channel

    def _step(self, task):
        process = self._process
        if task in self._running or task not in process.tasks:
            return
        paused = process.current
        self._running.add(task)
        self._as_thread(self._run_task, task)
        self._running.remove(task)
        process.current = paused

    def _as_thread(self, function, argument):
        if self._run is None:
            function(argument)
            return
        run = self._run = []
        _with_trace(self._at_event, function, argument)
        self._runs.setdefault(tuple(place[:2] for place in run), run)

    def _at_event(self, frame, event, arg):
        if self._run is None or frame.f_globals.get("__file__") not in SHARED:  # a mutant's code has no file name
            return None
        if event == "line" and _may_use_shared_state(frame):
            line = frame.f_code.co_qualname, frame.f_lineno
            self._visits[line] += 1
            self._run.append(Place(*line, self._visits[line]))
            if self._run[-1] == self._target:
                self._run = None
                self._process._run_soon()  # the tasks that were ready together with this one
                self._meanwhile()
        return self._at_event


def _may_use_shared_state(frame):
    """A line without an attribute uses only local variables, so a pause at the next line has the same effect."""
    text = linecache.getline(frame.f_code.co_filename, frame.f_lineno)
    return not text or "." in text


def _with_trace(trace, function, *args):
    before = sys.gettrace()
    sys.settrace(trace)
    try:
        return function(*args)
    finally:
        sys.settrace(before)
