"""A program that writes to a replicated dictionary until it is killed: ``python -m … URL NOTES NUMBER``.

Each write adds a key of its own, and sets the key ``last`` to that. So a write that is applied again after another
one shows as a repeated value. Every second write is a commit. A second thread counts in guarded blocks, where no
other program may change the count. The program appends what it learns to the file NOTES, one line at a time.
"""

from __future__ import annotations

import contextlib
import itertools
import logging
import os
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

import dlm
import vsync

NAME, LAST, COUNT = "power cuts", "last", "count"
PAUSE_S = 0.01
CALL_S = 5
#: What a guarded block may get while its node is down, or has no quorum.
FAILURES = (dlm.NotConnected, dlm.NoQuorum, dlm.LockLost, dlm.LockTimeout, dlm.ResultLost, TimeoutError)


def write_forever(url: str, notes: int, number: str) -> None:
    """``notes`` is a file descriptor."""
    values: set[str] = set()

    def on_change(key: Any, old: Any, new: Any) -> None:
        if new is vsync.MISSING:
            os.write(notes, f"violation the write {key} was taken back\n".encode())
        elif key == LAST:
            os.write(notes, f"violation {new} was applied twice\n".encode() * (new in values))
            os.write(notes, f"seen {new}\n".encode())
            values.add(new)

    shared = None
    while shared is None:
        time.sleep(PAUSE_S)
        with contextlib.suppress(vsync.NotConnected):
            shared = vsync.ReplicatedDict(vsync.connect(url), NAME, on_change=on_change)
    for count in itertools.count():
        key = f"{number}.{count}"
        with contextlib.suppress(vsync.NotConnected, vsync.ResultLost, TimeoutError):
            if count % 2:
                is_applied = shared.commit({key: count, LAST: key}, expect={key: vsync.MISSING}, timeout=CALL_S)
                os.write(notes, f"violation the commit {key} has met itself\n".encode() * (not is_applied))
            else:
                shared.update({key: count, LAST: key}, timeout=CALL_S)
            os.write(notes, f"confirmed {key}\n".encode())
        time.sleep(PAUSE_S)


def count_forever(url: str, notes: int, number: str) -> None:
    """Make one guarded write in each block."""
    locks, shared = dlm.Client(url, patience=CALL_S), None
    for count in itertools.count():
        key = f"{number}.guarded.{count}"
        time.sleep(5 * PAUSE_S)
        with contextlib.suppress(*FAILURES):
            shared = locks.dictionary(NAME) if shared is None else shared
            with locks.lock(COUNT, timeout=CALL_S) as held, shared.guarded(held, timeout=CALL_S) as mine:
                old = mine.get(COUNT, dlm.MISSING, timeout=CALL_S)
                new = 1 if old is dlm.MISSING else old + 1
                if mine.commit({key: new, COUNT: new}, expect={COUNT: old}, timeout=CALL_S):
                    os.write(notes, f"guarded {key}\n".encode())
                else:
                    os.write(notes, f"violation the count has changed in the guarded block of {key}\n".encode())


def _run(work: Callable[[str, int, str], None], url: str, notes: int, number: str) -> None:
    try:
        work(url, notes, number)
    except Exception as error:  # noqa: BLE001 - the verdict reports it
        os.write(notes, f"violation a program has failed: {error!r}\n".encode())


def main() -> int:
    """Run the program. It returns only after an error."""
    logging.disable(logging.WARNING)
    url, path, number = sys.argv[1:]
    notes = os.open(path, os.O_WRONLY | os.O_APPEND)
    threading.Thread(target=_run, args=(count_forever, url, notes, number), daemon=True).start()
    _run(write_forever, url, notes, number)
    return 1


if __name__ == "__main__":
    sys.exit(main())
