"""Closes the replicas that have a snapshot when the program exits. ``vsync/__init__.py`` registers the hook.

The replicas close together, so that a slow one does not keep the others from saving before a supervisor kills the
program. Python 3.12 starts no thread at this point, so their flows take turns in the exiting thread.
"""

from __future__ import annotations

import logging
import time
import types
from collections.abc import Callable, Coroutine, Generator
from functools import partial
from typing import Any

from vsync.helpers.forked import call_in_child
from vsync.replication.driver.snapshot import Snapshot

EXIT_S = 30.0  #: for all replicas together, because a callback or a disk may hang
TURN_S = 0.001

_Flow = Coroutine[Any, Any, None]

_open: dict[Snapshot, Callable[[float], _Flow]] = {}
call_in_child(_open.clear)  # the files are the parent's


def close_at_exit(snapshot: Snapshot, close: Callable[[float], _Flow]) -> None:
    """Run ``close(deadline)`` at the exit, unless the snapshot is closed by then. It waits with ``next_turn``."""
    _open[snapshot] = close
    snapshot.closed.then(partial(_open.pop, snapshot, None))


@types.coroutine
def next_turn() -> Generator[None, None, None]:
    """Let the other replicas continue to close."""
    yield


def close_all() -> None:
    """Return when all snapshots are saved, or after ``EXIT_S``."""
    deadline = time.monotonic() + EXIT_S
    flows = [_close(snapshot, close, deadline) for snapshot, close in _open.copy().items()]
    while flows := [flow for flow in flows if _advance(flow)]:
        time.sleep(TURN_S)


def _advance(flow: _Flow) -> bool:
    try:
        flow.send(None)
    except StopIteration:
        return False
    return True


async def _close(snapshot: Snapshot, close: Callable[[float], _Flow], deadline: float) -> None:
    try:
        await close(deadline)
    except Exception as error:  # noqa: BLE001 - no caller could get it, and the other replicas must still save
        snapshot.log(logging.WARNING, f"may lack writes that were not confirmed when the program exited: {error}")
    while not snapshot.closed.settled and time.monotonic() < deadline:
        await next_turn()
    if not snapshot.closed.settled:
        snapshot.log(
            logging.ERROR,
            f"is not saved {EXIT_S:g} s after the program began to exit, because a callback or the disk is too "
            "slow. Call close() before the exit to wait longer",
        )
