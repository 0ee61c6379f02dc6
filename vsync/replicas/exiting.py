"""Finishes the submitted writes of the replicas that are still open when the program exits, and reports failures.

The replicas stay open, because further exit handlers may use them. A handler cannot change the exit code, so a
failure is logged as an error. As in asyncio, that also happens when the program drops an unread future.
"""

from __future__ import annotations

import atexit
import threading
import time
from collections.abc import Callable
from weakref import ref

from vsync.helpers.at_exit import call_at_exit_of_child
from vsync.helpers.forked import call_in_child
from vsync.ipc.reply import Reply

EXIT_S = 30.0  #: for all replicas together, even if they make progress

Finish = Callable[[float], object]  #: takes a deadline of ``time.monotonic``

_open: dict[Reply, Finish] = {}
_unread: dict[ref[object], Callable[[], None]] = {}  #: the reports about futures that have failed
_deadline: list[float] = []  #: empty until the exit begins

call_in_child(_unread.clear)


def finish_at_exit(finish: Finish, ended: Reply) -> None:
    """Call ``finish`` at the exit, unless ``ended`` is settled by then."""
    _open[ended] = finish
    ended.then(lambda: _open.pop(ended, None))
    call_at_exit_of_child(_at_exit)


def finish_if_exiting(finish: Finish) -> None:
    """Call ``finish`` now if this is a later exit handler, because nothing else would wait for its write.

    Other threads must not wait, because they may hold a mutex that ``apply`` needs.
    """
    if _deadline and threading.current_thread() is threading.main_thread():
        _finish([finish])


def report_unless_read(future: object, report: Callable[[], None]) -> None:
    """Call ``report`` when ``future`` is dropped or the program exits, unless ``note_read`` comes first."""
    _unread[ref(future, _report)] = report
    call_at_exit_of_child(_at_exit)


def note_read(future: object) -> None:
    """The program has got the outcome of ``future``."""
    _unread.pop(ref(future), None)


def _report(future: ref[object]) -> None:
    if (report := _unread.pop(future, None)) is not None:
        report()


def _finish(replicas: list[Finish]) -> None:
    for finish in replicas:
        finish(_deadline[0])
    for future in _unread.copy():
        _report(future)


@atexit.register
def _at_exit() -> None:
    _deadline.append(time.monotonic() + EXIT_S)
    _finish(list(_open.copy().values()))
