"""Programs that use locks on a machine of the rig, and record when ``held.valid`` was true.

All machines share the monotonic clock, so the records of different programs can be compared.
"""

import contextlib
import itertools
import json
import os
import shlex
import sys
import threading
import time
import uuid
from dataclasses import dataclass
from typing import NamedTuple

import dlm

SAMPLE_S = 0.1
RETRY_S = 0.5


class Use(NamedTuple):
    """A thread that takes one exclusive lock again and again."""

    name: str
    url: str | None = None  #: by default the machine's own daemon
    seconds: float = float("inf")  #: how long it keeps each grant


@dataclass
class Span:
    """A time in which each look at one grant found it valid. The true time is a little longer at both ends."""

    holder: str
    name: str
    fence: int
    first: float
    last: float


class Program:
    """The test's side of a program. It runs until its machine loses power.

    ``command`` replaces the usual program with another one that calls ``record`` for these ``uses``.
    """

    def __init__(self, machine, uses, command=None):
        self.machine, self.uses = machine, uses
        self._path = machine.rig.folder / f"program-{uuid.uuid4().hex}"
        self._path.touch()
        self._offset, self._spans, self._open, self._losses = 0, [], {}, []
        command = command or shlex.join([sys.executable, "-m", __name__, json.dumps(uses)])
        self._process = machine.spawn(f"exec {command} >> {self._path} 2> {self._path}.err")

    def is_running(self):
        return self._process.poll() is None

    def valid(self, name=None):
        """Return whether it runs, and its last look found the lock valid."""
        self._read()
        return self.is_running() and any(name in (None, span.name) for span in self._open.values())

    def fence(self, name):
        """Return the fencing token of a lock that is valid, and 0 otherwise."""
        return next(span.fence for span in self._open.values() if span.name == name) if self.valid(name) else 0

    def spans(self):
        self._read()
        return self._spans

    def fences(self):
        """Return the fencing token of each grant so far."""
        return list(dict.fromkeys(span.fence for span in self.spans()))

    def losses(self):
        """Return the name and the time of each lock that was lost."""
        self._read()
        return self._losses

    def errors(self):
        path = self._path.with_suffix(".err")
        return path.read_text() if path.exists() else ""

    def _read(self):
        with self._path.open("rb") as file:
            file.seek(self._offset)
            lines = [line for line in file if line.endswith(b"\n")]
        self._offset += sum(map(len, lines))
        for number, event, fence, before, after in map(json.loads, lines):
            use = self.uses[number]
            if event != "valid":
                self._open.pop(number, None)
            elif number in self._open:
                self._open[number].last = before
            else:
                holder = f"session {number} of process {self._process.pid} on machine {self.machine.number}"
                self._open[number] = Span(holder, use.name, fence, after, before)
                self._spans.append(self._open[number])
            if event == "lost":
                self._losses.append((use.name, after))


def spans_by_name(programs):
    """Return for each lock its spans, in the order in which they began."""
    spans = sorted((span for each in programs for span in each.spans()), key=lambda span: (span.name, span.first))
    return [list(group) for _, group in itertools.groupby(spans, lambda span: span.name)]


def two_holders(programs):
    """Return the pairs of spans in which one lock was valid twice."""
    pairs = []
    for longest, *later in spans_by_name(programs):
        for span in later:
            if span.first < longest.last:
                pairs.append((longest, span))
            if span.last > longest.last:
                longest = span
    return pairs


def record(number, event, fence, before):
    """In the program: report a look at the lock of a ``Use``, which began at the time ``before``."""
    os.write(1, json.dumps([number, event, fence, before, time.monotonic()]).encode() + b"\n")


def _watch(number, held, seconds):
    end = time.monotonic() + seconds
    while True:
        now, is_valid = time.monotonic(), held.valid
        if not is_valid and held.lost.reason not in (None, "lease"):
            return record(number, "lost", held.fence, now)
        record(number, "valid" if is_valid else "suspended", held.fence, now)
        if now >= end:
            return record(number, "released", held.fence, now)
        time.sleep(SAMPLE_S)


class _Sessions:
    """One session for each URL, because each remote session costs both sides CPU time."""

    def __init__(self):
        self._open, self._failed_at, self._lock = {}, 0, threading.Lock()

    @contextlib.contextmanager
    def at(self, url):
        """A session that fails is replaced but not closed: other threads may still have valid locks in it."""
        with self._lock:
            if url not in self._open:
                time.sleep(max(self._failed_at + RETRY_S - time.monotonic(), 0))
                self._failed_at = time.monotonic()
                self._open[url], self._failed_at = dlm.connect(url), 0
            session = self._open[url]
        try:
            yield session
        except dlm.NotConnected:
            with self._lock:
                if self._open.get(url) is session:
                    del self._open[url]
            raise


def _work(number, use, sessions):
    while True:
        try:
            with sessions.at(use.url) as locks, locks.lock(use.name) as held:
                _watch(number, held, use.seconds)
        except dlm.DLMError as error:
            print(f"{time.monotonic():.1f} {use.name}: {error!r}", file=sys.stderr)
            time.sleep(RETRY_S)


if __name__ == "__main__":
    sessions = _Sessions()
    threads = [
        threading.Thread(target=_work, args=(number, Use(*use), sessions))
        for number, use in enumerate(json.loads(sys.argv[1]))
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
