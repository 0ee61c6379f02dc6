"""``dlm ctdb-mutex NAME``: the helper with which CTDB takes its cluster lock.

The protocol is that of CTDB's ``cluster_mutex_helper.txt``. The helper writes one character. After ``0`` it holds
the lock until it gets SIGTERM, and CTDB takes its end as the loss of the lock. CTDB logs its standard error.

CTDB starts a helper on every node in each election and recovery, so this module imports no other command.
"""

from __future__ import annotations

import contextlib
import os
import select
import signal
import sys
from collections.abc import Sequence

import click

import dlm
from dlm.client.session.loss_log import keep_off_stderr
from vsync.helpers.habits import url_option, with_habits
from vsync.helpers.text import one_line
from vsync.helpers.text_table import any_text

HELD, CONTENTION, ERROR = "0", "1", "3"
LOOK_S = 0.2  #: so often a holder looks whether CTDB is still there
STDOUT = 1
INIT = 1  #: the parent of a process whose own has ended


def main(arguments: Sequence[str]) -> int:
    """Run a command line of ``dlm`` that has this command, and return the exit code."""
    program = with_habits(click.Group("dlm", [ctdb_mutex]))
    try:
        with any_text(arguments):
            return int(program.main(list(arguments), prog_name="dlm", standalone_mode=False) or 0)
    except click.ClickException as error:
        error.show()
        return error.exit_code
    except click.Abort:
        return 130


@click.command("ctdb-mutex")
@click.argument("name")
@click.option(
    "--space", default="default", metavar="SPACE", help="The lockspace to use. It is created if it does not exist."
)
@url_option
def ctdb_mutex(url: str | None, name: str, space: str) -> int:
    """Hold the lock NAME as CTDB's cluster lock.

    CTDB runs this command itself. To configure it, add "cluster lock = !/opt/vsync/bin/dlm ctdb-mutex NAME" to the
    [cluster] section of ctdb.conf on every node.

    The command prints 0 if it has acquired the lock, 1 if the lock is already held or this node has no daemon or no
    quorum, and 3 after an error. Once it holds the lock, it runs until it receives SIGTERM, its parent exits, or
    the lock is lost or suspended.

    The exit code, which CTDB ignores, is 1 if the lock was not granted or was lost.
    """
    keep_off_stderr()
    parent = os.getppid()
    if parent == INIT:
        return _refuse(ERROR, "the parent process has exited")
    with contextlib.ExitStack() as stack:
        try:
            # CTDB waits for the answer, so a try does not wait for a daemon that restarts. The lock is kept only
            # across a planned restart: that spares an election, and a dead leader's lock is free after one lease.
            locks = stack.enter_context(contextlib.closing(dlm.Client(url, space=space, name="ctdb", patience=0)))
            locks._connection.confirms_breaks = False  # this process ends before the next holder begins
            held = locks.acquire(os.fsencode(name), timeout=0)
            held._end_at_suspension()
        except dlm.LockTimeout as error:
            return _refuse(CONTENTION, None if error.reason == "held" else str(error))
        except (dlm.NotConnected, dlm.LockLost) as error:
            # CTDB tests the lock on all nodes. An error at one of them would keep all in recovery.
            return _refuse(CONTENTION, str(error))
        except (dlm.DLMError, ValueError) as error:
            return _refuse(ERROR, str(error))
        if locks._latest_session.channel.remote:  # only a local lock is free as soon as its process has ended
            signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
        _hold(held, name, parent)
    return 0


def _hold(held: dlm.Held, name: str, parent: int) -> None:
    """Tell CTDB that it has the lock, and return when CTDB has gone. SIGTERM and a loss end the process."""
    reader_gone = select.poll()
    reader_gone.register(STDOUT, select.POLLERR | select.POLLHUP)
    _answer(HELD)
    while os.getppid() == parent and not reader_gone.poll(0):
        if held.wait_lost(LOOK_S):
            _log(f"lock {name!r} is lost ({held.lost.reason or 'lease'})")
            os._exit(1)  # CTDB must know now, and a goodbye would wait for a daemon that stands still


def _refuse(status: str, cause: str | None) -> int:
    if cause:
        _log(cause)  # first, as CTDB ends the helper when it has the answer
    _answer(status)
    return 1


def _answer(status: str) -> None:
    with contextlib.suppress(BrokenPipeError):
        os.write(STDOUT, status.encode())


def _log(text: str) -> None:
    with contextlib.suppress(OSError):
        print(f"dlm ctdb-mutex: {one_line(text)}", file=sys.stderr, flush=True)
