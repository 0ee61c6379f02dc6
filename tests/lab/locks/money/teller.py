"""A program that moves money until it is killed: ``python -m … URL NOTES ROLE guarded|unguarded SEED``.

A transfer locks two accounts, reads them, and writes both with one ``update``, which has no condition. Without the
guard, the program checks its locks immediately before that write, which is the best that it can do.

Unless its role is ``STEADY``, it stops itself with SIGSTOP during some transfers. It appends each event to the file
NOTES, as a line of JSON.
"""

from __future__ import annotations

import itertools
import json
import logging
import signal
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from random import Random
from typing import Any

import dlm
from vsync.replicas.driver.flows import Driver

NAME = "bank"
ACCOUNTS = [f"account/{number}" for number in range(20)]
STEADY, ORDINARY, KEPT = "steady", "ordinary", "kept"  #: the roles; the last two name the locks that it takes
REST_S = 0.08  #: between transfers
LOCK_S = 0.1  #: after which it tries other accounts, because a paused program may have these
CALL_S = 30

CHECKED, EARLY, QUEUED = "checked", "early", "queued"
#: Where it stops: on entering one of these functions of the library, or before it checks its locks. From
#: ``CHECKED`` on, no check of the handle follows, so only the dictionary can refuse the write.
PLACES = {CHECKED: (Driver.decide, Driver.call), EARLY: (), QUEUED: (Driver._await_answer,)}


class Teller:
    """``note`` takes the words of an event."""

    def __init__(self, url: str, role: str, is_guarded: bool, chance: Random, note: Callable[..., None]) -> None:
        self._locks = dlm.Client(url, keep=False if role == ORDINARY else None)
        self._bank = self._locks.dictionary(NAME)
        self._role, self._is_guarded, self._chance, self._note = role, is_guarded, chance, note
        self._has_stopped = False

    def work(self) -> None:
        """Never returns."""
        for place in itertools.cycle(PLACES):
            for _ in range(self._chance.randint(5, 20)):
                self._attempt(None)
            while self._role != STEADY and not self._has_stopped:
                self._attempt(place)
            self._has_stopped = False

    def _attempt(self, place: str | None) -> None:
        time.sleep(REST_S)
        try:
            self._transfer(place)
        except dlm.LockTimeout:
            return
        except dlm.LockLost:
            outcome = "refused"
        except (dlm.ResultLost, dlm.NotConnected):
            outcome = "unknown"
        else:
            outcome = "applied"
        self._note("outcome", outcome, place if self._has_stopped else None)

    def _transfer(self, place: str | None) -> None:
        source, target = pair = self._chance.sample(ACCOUNTS, 2)
        amount = self._chance.randint(1, 1000)
        held = self._locks.acquire_all(*pair, timeout=LOCK_S)
        try:  # a ``with`` block would raise at its end, and so hide what has become of the write
            block: Any = self._bank.guarded(held, timeout=CALL_S) if self._is_guarded else nullcontext(self._bank)
            with block as bank:
                old = {name: bank.get(name, timeout=CALL_S) for name in pair}
                with self._stopping(place, old):
                    if not self._is_guarded:
                        held.check()
                    bank.update({source: old[source] - amount, target: old[target] + amount}, timeout=CALL_S)
        finally:
            with suppress(dlm.LockLost):
                held.release()

    @contextmanager
    def _stopping(self, place: str | None, balances: dict[str, int]) -> Iterator[None]:
        def stop() -> None:
            sys.setprofile(None)
            self._has_stopped = True
            self._note("stopping", balances)
            signal.raise_signal(signal.SIGSTOP)

        if place == EARLY:
            stop()
        elif place is not None:
            codes = {function.__code__ for function in PLACES[place]}
            sys.setprofile(lambda frame, *_: stop() if frame.f_code in codes else None)
        try:
            yield
        finally:
            sys.setprofile(None)


def main() -> None:
    """Run the program. It ends only with a traceback."""
    logging.disable(logging.WARNING)  # each pause costs locks and connections
    url, path, role, way, seed = sys.argv[1:]
    with open(path, "a", buffering=1) as notes:
        Teller(
            url, role, way == "guarded", Random(seed), lambda *words: print(json.dumps(words), file=notes)
        ).work()


if __name__ == "__main__":
    main()
