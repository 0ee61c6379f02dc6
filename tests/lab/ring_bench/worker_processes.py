"""Processes that a bench puts to work. Each of them does over and over again what it is asked over a pipe.

What one does is its *body*: a function of a module, made a context manager, that yields a handler. The handler is
called in that process with what it is asked, and returns the answer; when the block is left, or this process ends,
the process ends.
"""

from __future__ import annotations

import contextlib
import multiprocessing
import os
import signal
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager
from multiprocessing import resource_tracker
from multiprocessing.connection import Connection
from multiprocessing.process import BaseProcess
from typing import Any

from tests.lab.ring_bench.opened import Opened
from vsync.errors import VsyncError

Handler = Callable[..., Any]
Body = Callable[..., AbstractContextManager[Handler]]
Job = tuple[Body, tuple[Any, ...]]  #: and its arguments; both go to another process

ANSWER_S = 120.0  #: longer than the start and any command take
END_S = 5.0


class Workers(Opened):
    """A process for each job. ``with`` starts them, waits until all are ready, and ends them.

    Not thread-safe. Every failure, also one in such a process, is a ``VsyncError`` here.
    """

    def __init__(self, jobs: Iterable[Job], start_method: str = "spawn") -> None:
        self._jobs, self._start_method = list(jobs), start_method
        self._pipes: list[Connection] = []
        self.pids: list[int] = []

    def ask(self, which: int, *command: Any) -> Any:
        """Send a command to one process. Return its reply."""
        (answer,) = self.each(*command, which=[which])
        return answer

    def each(self, *command: Any, which: Sequence[int] | None = None) -> list[Any]:
        """Send a command to all processes, or to ``which``, at the same time. Return their replies."""
        pipes = self._pipes if which is None else [self._pipes[index] for index in which]
        for pipe in pipes:
            with contextlib.suppress(ConnectionError):  # a process that has ended does not reply
                pipe.send(command)
        return [_answer(pipe) for pipe in pipes]

    def cpu_s(self) -> float:
        """Return the CPU time of all of them so far."""
        return sum(map(cpu_s, self.pids))

    def _open(self, stack: contextlib.ExitStack) -> None:
        context: Any = multiprocessing.get_context(self._start_method)
        stack.callback(self._pipes.clear)
        stack.callback(self.pids.clear)
        for body, arguments in self._jobs:
            ours, theirs = context.Pipe()
            stack.enter_context(ours)
            with theirs, _safe_path(), _sigint_blocked():  # it notices our end only if its own end is closed here
                process = context.Process(target=_work, args=(theirs, body, arguments), daemon=True)
                process.start()
                stack.callback(_end, process)
            assert process.pid is not None
            self.pids.append(process.pid)
            self._pipes.append(ours)
        for pipe in self._pipes:
            _answer(pipe)


@contextlib.contextmanager
def _safe_path() -> Iterator[None]:
    """Give ``-P`` to a Python that ``multiprocessing`` starts: it must import no module of the current folder."""
    before = os.environ.get("PYTHONSAFEPATH")
    os.environ["PYTHONSAFEPATH"] = "1"
    try:
        yield
    finally:
        if before is None:
            del os.environ["PYTHONSAFEPATH"]
        else:
            os.environ["PYTHONSAFEPATH"] = before


@contextlib.contextmanager
def _sigint_blocked() -> Iterator[None]:
    """Let a new process inherit a blocked SIGINT, or Ctrl-C during its imports would print a traceback."""
    resource_tracker.ensure_running()  # starting the tracker unblocks the signal
    before = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def cpu_s(pid: int) -> float:
    """Return the CPU time of a process so far, of all its threads."""
    clock = ~pid << 3 | 2  # as from clock_getcpuclockid(3); the ticks in /proc are too coarse for a short turn
    return time.clock_gettime(clock)


def _answer(pipe: Connection) -> Any:
    try:
        if not pipe.poll(ANSWER_S):
            raise VsyncError(f"a benchmark process has not responded within {ANSWER_S:g} s")
        answer = pipe.recv()
    except (EOFError, ConnectionError):
        raise VsyncError("a benchmark process has exited") from None
    if isinstance(answer, Exception):
        raise answer
    return answer


def _end(process: BaseProcess) -> None:
    process.terminate()
    process.join(END_S)
    if process.is_alive():
        process.kill()
        process.join()
    process.close()


def _work(pipe: Connection, body: Body, arguments: tuple[Any, ...]) -> None:
    """The body of such a process, until the pipe is closed."""
    with pipe:
        try:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGINT])
            with body(*arguments) as handle:
                pipe.send(None)
                while True:
                    pipe.send(handle(*pipe.recv()))
        except (EOFError, KeyboardInterrupt):
            pass
        except Exception as e:  # noqa: BLE001 - the parent gets it
            with contextlib.suppress(OSError):
                pipe.send(VsyncError(f"a benchmark process failed: {e!r}"))
