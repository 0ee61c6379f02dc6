"""A program that writes to a replicated dictionary until it is killed: ``python -m … URL NOTES NUMBER``.

Each write adds a key of its own, and sets the key ``last`` to that. So a write that is applied again after another
one shows as a repeated value. The program appends what it learns to the file NOTES, one line at a time.
"""

from __future__ import annotations

import contextlib
import itertools
import logging
import os
import sys
import time
from typing import Any

import vsync

NAME, LAST = "power cuts", "last"
PAUSE_S = 0.01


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
        with contextlib.suppress(vsync.NotConnected, TimeoutError):
            with contextlib.suppress(vsync.ResultLost):  # it says that the write was applied
                shared.update({key: count, LAST: key}, timeout=5)
            os.write(notes, f"confirmed {key}\n".encode())
        time.sleep(PAUSE_S)


def main() -> int:
    """Run the program. It returns only after an error."""
    logging.disable(logging.WARNING)
    url, path, number = sys.argv[1:]
    notes = os.open(path, os.O_WRONLY | os.O_APPEND)
    try:
        write_forever(url, notes, number)
    except Exception as error:  # noqa: BLE001 - the verdict reports it
        os.write(notes, f"violation a program has failed: {error!r}\n".encode())
    return 1


if __name__ == "__main__":
    sys.exit(main())
