"""One process of a program that requests far more locks than the cluster can grant. It runs on both libraries.

It is calm at first. Each line of its input begins or finishes a burst, and it exits when its input is closed.

Calls arrive whether or not earlier ones have returned, and the excess times out. It also adds to counters and
writes to a dictionary. In a burst, it writes large values to a second one, of which it has many members.
"""

import asyncio
import contextlib
import gc
import json
import math
import os
import random
import sys
import time
import uuid
from collections import Counter
from pathlib import Path

import dlm
import vsync
from tests.trial.records import GREEDY, Recorder

TIMEOUT_S = 1
TICK_S = 0.05
BURST_CALLS = 200  #: per tick
TALLY_S = 1
NAMES = 2500  #: for each library. Its processes share them, so that requests pass through the ring
MULTI_NAMES = 20  #: in one multi-lock
CONTESTED_NAMES = 3  #: only their grants are recorded, because the verdict could not keep up with all grants
HOLD_S = 0.02
#: Percentages of the calls. Each word is the end of the name of a method of ``Greedy``.
CALLS = {"contested": 1, "shared": 44, "new": 40, "conversion": 10, "multi": 5}
STORES = ("addition", "write")  #: likewise, for the further calls that need the disks
BURST_STORES = 20  #: per tick. Otherwise there is one per second, which does not overload a slow daemon
LARGE_BYTES = 1_000_000
MEMBERS = 50  #: that each process has of the dictionary with large values
COUNTERS, KEYS = 100, 1000  #: for each library


class Greedy:
    def __init__(self, record, locks, dictionary, crowded, prefix):
        self._record, self._locks, self._dictionary, self._crowded = record, locks, dictionary, crowded
        self._prefix = prefix
        self._tally = Counter()
        self._confirmed = Counter()  # by kind of store
        self._is_bursting = self._must_exit = False

    async def run(self):
        asyncio.get_running_loop().add_reader(0, self._read_command)
        tallied = time.monotonic()
        async with asyncio.TaskGroup() as calls:
            calls.create_task(self._write_large_values())
            while not self._must_exit:
                for _ in range(BURST_CALLS if self._is_bursting else 1):
                    calls.create_task(self._call())
                stores = BURST_STORES if self._is_bursting else int(random.random() < TICK_S)
                for kind in random.choices(STORES, k=stores):
                    calls.create_task(self._store(kind))
                await asyncio.sleep(TICK_S)
                if time.monotonic() >= tallied + TALLY_S:
                    self._record(GREEDY, "tally", grants=self._tally["grants"], timeouts=self._tally["timeouts"])
                    self._record(GREEDY, "stored", confirmed=self._confirmed, timeouts=self._tally["late stores"])
                    self._tally, self._confirmed, tallied = Counter(), Counter(), time.monotonic()

    def _read_command(self):
        if os.read(0, 1):
            self._is_bursting = not self._is_bursting
        else:
            self._must_exit = True
            asyncio.get_running_loop().remove_reader(0)

    async def _call(self):
        (kind,) = random.choices(list(CALLS), list(CALLS.values()))
        try:
            await getattr(self, f"_lock_{kind}")()
            self._tally["grants"] += 1
        except dlm.LockTimeout:
            self._tally["timeouts"] += 1
        except dlm.DLMError as error:
            self._record(GREEDY, "error", kind=type(error).__name__, text=str(error))

    async def _store(self, kind):
        """A timeout raises ``NotConnected`` for an addition that was sent, and for a write during a restart."""
        began = time.monotonic()
        try:
            await getattr(self, f"_store_{kind}")()
            self._confirmed[kind] += 1
        except (dlm.DLMError, vsync.VsyncError, TimeoutError) as error:
            is_late = time.monotonic() >= began + TIMEOUT_S
            if isinstance(error, TimeoutError) or (is_late and isinstance(error, vsync.NotConnected)):
                self._tally["late stores"] += 1
            else:
                self._record(GREEDY, "error", kind=type(error).__name__, text=str(error))

    async def _store_addition(self):
        await self._locks.counter(f"{self._prefix}-{random.randrange(COUNTERS)}").add(timeout=TIMEOUT_S)

    async def _store_write(self):
        await self._dictionary.set(random.randrange(KEYS), os.urandom(100), timeout=TIMEOUT_S)

    async def _write_large_values(self):
        while not self._must_exit:
            if self._is_bursting:
                await self._store("large_write")
            await asyncio.sleep(TICK_S)

    async def _store_large_write(self):
        await self._crowded.set(0, os.urandom(LARGE_BYTES))

    async def _lock_contested(self):
        name = f"{self._prefix}-{random.randrange(CONTESTED_NAMES)}"
        async with self._locks.lock(name, timeout=TIMEOUT_S) as held:
            self._record_validity(name, held)
            await asyncio.sleep(HOLD_S)
            self._record_validity(name, held)

    async def _lock_shared(self):
        async with self._locks.lock(*self._shared_names(1), timeout=TIMEOUT_S):
            pass

    async def _lock_new(self):
        async with self._locks.lock(f"{self._prefix}-{uuid.uuid4().hex}", timeout=TIMEOUT_S):
            pass

    async def _lock_conversion(self):
        async with self._locks.lock(*self._shared_names(1), "CR", timeout=TIMEOUT_S) as held:
            await held.convert("CW", timeout=TIMEOUT_S)

    async def _lock_multi(self):
        async with self._locks.all(*self._shared_names(MULTI_NAMES), timeout=TIMEOUT_S):
            pass

    def _shared_names(self, count):
        return [f"{self._prefix}-{number}" for number in random.sample(range(CONTESTED_NAMES, NAMES), count)]

    def _record_validity(self, name, held):
        before = time.monotonic()
        held.check()
        self._record(name, "valid", fence=held.fence, before=before)


@contextlib.asynccontextmanager
async def _member(name):
    async with vsync.AsyncClient() as client, vsync.AsyncReplicatedDict(client, name) as dictionary:
        yield dictionary


async def main(directory, name, is_old, user):
    """``user`` is ``None`` for a remote client, whose key names its user."""
    assert Path(dlm.__file__).is_relative_to(directory) == is_old, f"the wrong library: {dlm.__file__}"
    record = Recorder(Path(directory), name)
    if user is not None:
        async with dlm.AsyncClient(patience=math.inf) as first, first.lock(name):
            # This loads the modules, which the user may be unable to read.
            await first.counter(GREEDY).add()
            async with _member(GREEDY) as dictionary:
                await dictionary.set(0, b"")
        os.setuid(user)
    gc.set_threshold(100_000)  # collections among thousands of waiting calls would limit the rate
    prefix = f"{GREEDY}-{'old' if is_old else 'new'}"
    async with dlm.AsyncClient(name=name, patience=math.inf) as locks, _member(prefix) as dictionary:
        async with locks.lock(name):
            await dictionary.size()  # connecting must not count towards a timeout
        crowded = f"{prefix}-{name.partition('-')[0]}"  # new for each burst, so that opening it is no overload
        async with contextlib.AsyncExitStack() as stack:
            members = [await stack.enter_async_context(_member(crowded)) for _ in range(MEMBERS)]
            await Greedy(record, locks, dictionary, members[0], prefix).run()


if __name__ == "__main__":
    asyncio.run(main(*json.loads(sys.argv[1])))
