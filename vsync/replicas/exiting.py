"""Finishes the submitted writes of the replicas that are still open when the program exits.

The replicas stay open, because further exit handlers may use them. A handler cannot change the exit code, so a
failure is logged as an error.
"""

from __future__ import annotations

import atexit
import time
from collections.abc import Callable

from vsync.helpers.at_exit import call_at_exit_of_child
from vsync.ipc.reply import Reply

EXIT_S = 30.0  #: for all replicas together, even if they make progress

Finish = Callable[[float], object]  #: takes a deadline of ``time.monotonic``

_open: dict[Reply, Finish] = {}
_deadline: list[float] = []  #: empty until the exit begins


def finish_at_exit(finish: Finish, ended: Reply) -> None:
    """Call ``finish`` at the exit, unless ``ended`` is settled by then."""
    _open[ended] = finish
    ended.then(lambda: _open.pop(ended, None))
    call_at_exit_of_child(_at_exit)


def finish_if_exiting(finish: Finish) -> None:
    """Call ``finish`` now if the exit has begun. Nothing else would wait for the write of a later handler."""
    if _deadline:
        finish(_deadline[0])


@atexit.register
def _at_exit() -> None:
    _deadline.append(time.monotonic() + EXIT_S)
    for finish in _open.copy().values():
        finish(_deadline[0])
