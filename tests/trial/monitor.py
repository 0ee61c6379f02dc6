"""A thread that passes the records to the verdict, so that violations are printed while an operation runs."""

import threading
import time

from tests.trial.records import RECORDS, new_records
from tests.trial.verdict import Verdict

CHECK_S = 2
STALL_S = 0.25


def say(text):
    """Print a line with the time of the daemons' logs and the time of the records."""
    print(f"{time.strftime('%H:%M:%S')} {time.monotonic():.1f} {text}", flush=True)


class Monitor:
    def __init__(self, directory):
        self.verdict = Verdict(lambda text: say(f"VIOLATION {text}"))
        (directory / RECORDS).touch()
        self._file = (directory / RECORDS).open("rb")
        self._mutex, self._closing = threading.Lock(), threading.Event()
        self._thread = threading.Thread(target=self._run)

    def __enter__(self):
        self._thread.start()
        return self

    def __exit__(self, *error):
        self._closing.set()
        self._thread.join()
        with self._file:
            self._check()

    def idle_since(self, since):
        with self._mutex:
            self._read()
            return self.verdict.idle_since(since)

    def _read(self):
        for record in new_records(self._file):
            self.verdict.add(record)

    def _check(self):
        with self._mutex:
            now = time.monotonic()
            self._read()
            self.verdict.check(now)

    def _run(self):
        try:
            while not self._closing.is_set():
                self._check()
                self._sleep()
        except Exception as error:
            self.verdict.violation("trial failed", f"the records cannot be judged: {error!r}")
            raise

    def _sleep(self):
        """A stall of the whole machine excuses nothing, but helps to explain a violation."""
        for _ in range(int(CHECK_S / STALL_S)):
            due = time.monotonic() + STALL_S
            self._closing.wait(STALL_S)
            if (late := time.monotonic() - due) > STALL_S:
                say(f"note: the trial's own process has stalled for {late:.1f} s")
