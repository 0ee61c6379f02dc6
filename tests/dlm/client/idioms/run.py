"""One run of one idiom, inside the process of ``program.py``.

The work of an idiom has two steps: one during the fault, and one after the library has recovered from it. Cues from
``faults.py`` release the steps, so no outcome depends on the speed of the machine.
"""

from __future__ import annotations

import asyncio
import enum
import inspect
import math
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import dlm
from tests.waiting import until

PERIOD_S = 366 * 86_400  #: of periodic jobs; the longest one, so that a test hardly ever crosses its boundary
LIMIT_S = 90
BUSY_S = 2  #: how long a request waits if its name may stay blocked

#: They are set in this order, but ``outage`` only if the fault makes the locks invalid.

CUES = {cue: threading.Event() for cue in ("outage", "fault", "recovery")}


class Kind(enum.StrEnum):
    """What a program does when its lock becomes invalid. ``expectations.py`` says what its user must then see."""

    STOPS = "stops"  #: it abandons its work inside a block or a job
    GIVES_UP = "gives up"  #: it abandons its work, and tells the library in one of the documented ways
    FORGETS = "forgets"  #: it abandons its work, and keeps the handle
    WATCHES = "watches"  #: likewise, but another part of the program sees the handle valid again
    RETRIES = "retries"  #: it starts over
    WAITS = "waits"  #: it waits for the lock, or notices nothing
    FINISHES = "finishes"  #: it does all its work, but cannot know that this was exclusive


class Idiom(NamedTuple):
    function: Callable
    kind: Kind
    is_covered: bool  #: whether the guarantee *No loss without a rival* covers its lock


IDIOMS: dict[str, Idiom] = {}


def idiom(kind, is_covered=True):
    """Register a program. Its name says whether it holds a permit, a term or a job, for the rival's sake."""

    def register(function):
        IDIOMS[function.__name__] = Idiom(function, kind, is_covered)
        return function

    return register


class Run:
    """What an idiom gets as its argument."""

    def __init__(self, title):
        self.idiom, self.name = IDIOMS[title], title
        self.locks = None
        self.held = None  #: the program stores its handle, so the garbage collector releases nothing
        self.attempts = 0
        self.is_finished = False
        self.error = ""
        self.has_ended = False
        self.awaits_repair = False

    # -- for idioms

    def connect(self):
        return dlm.Client(patience=math.inf).open()

    def steps(self, held):
        """Before each step of the work, yield how long it lasts unless a loss interrupts it."""
        if self._begin(held):
            yield self._first_step()
            self.rest()
        yield 0
        self.is_finished = True

    async def async_steps(self, held):
        if self._begin(held):
            yield await _in_thread(self._first_step)
            await self.async_rest()
        yield 0
        self.is_finished = True

    def rest(self):
        """Stands for a clean-up or a sleep that outlasts the fault."""
        self.awaits_repair = True
        CUES["recovery"].wait()

    async def async_rest(self):
        await _in_thread(self.rest)

    def elsewhere(self, function):
        """Call a function in another thread, and return its result."""
        with ThreadPoolExecutor(1) as pool:
            return pool.submit(function).result()

    def _begin(self, held):
        self.attempts += 1
        if self.attempts == 1:
            self.held = held
        return self.attempts == 1

    def _first_step(self):
        CUES["fault"].wait()
        if is_outage := CUES["outage"].is_set():
            until(self._losses, f"the suspension of {self.name}", LIMIT_S)
        if self.idiom.kind == Kind.WAITS:
            self.awaits_repair = True
        return LIMIT_S if is_outage else 0

    # -- for the process; none of these counts as a look at the lock

    def _parts(self):
        held = getattr(self.held, "held", self.held)  # of a permit or a term
        return [] if held is None else list(held) if isinstance(held, Sequence) else [held]

    def _losses(self):
        return [part for part in self._parts() if part._loss_now()]

    def is_ready(self):
        """The library covers a lock only when it has been held for a while."""
        young = [part for part in self._parts() if not part._record.may_resume_late()]
        return self.has_ended or (self.attempts and not (young and self.idiom.is_covered))

    def has_reacted(self):
        return self.has_ended or self.awaits_repair

    def has_recovered(self):
        """True if each of its locks is valid again, lost or released."""
        return all(part._lost_reason or part.released for part in self._losses())

    def __call__(self):
        if inspect.iscoroutinefunction(self.idiom.function):
            asyncio.run(self._in_loop())
        try:
            self.locks = self.connect()
            self.idiom.function(self)
        except Exception as error:  # noqa: BLE001 - it is part of the outcome
            self.error = type(error).__name__
        self.has_ended = True
        threading.Event().wait()  # the program has other duties

    async def _in_loop(self):
        try:
            self.locks = await dlm.AsyncClient(patience=math.inf).__aenter__()
            await self.idiom.function(self)
        except Exception as error:  # noqa: BLE001 - it is part of the outcome
            self.error = type(error).__name__
        self.has_ended = True
        await asyncio.Event().wait()


def _in_thread(function):
    return asyncio.get_running_loop().run_in_executor(None, function)
