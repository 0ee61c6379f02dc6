"""Programs that services start (``Host.spawn``). A thread waits for each of them.

A program gets a session and a process group of its own, its input on stdin, and a time limit, after which the whole
group is killed. Its output, on stdout or stderr, is kept up to ``OUTPUT_LIMIT`` bytes; the rest is read and
dropped, so that the program never waits for a reader. Errors are results, not exceptions: a program that cannot be
started or is killed has no exit code, and the last line of its output says why.

An exit code may be lost. The kernel does not report it to a process that ignores SIGCHLD, and reports it only once,
so another part of the process may have taken it. Then the result has no exit code either: ``Popen.returncode``
would be 0, as if the program had succeeded.
"""

from __future__ import annotations

import contextlib
import os
import select
import signal
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Sequence
from typing import IO

from vsync.service import Spawn

OUTPUT_LIMIT = 64 << 10  #: bytes
PIECE = 16 << 10
LOOK_MS = 20  #: between two looks whether a program has ended
MEMORY = "/dev/shm"  #: for the input of programs, in which there may be a password
CLOSE_S = 1.0  #: how long ``close`` waits for programs to be gone
#: Where programs for administrators lie; the PATH of a daemon that a user started may lack them.
MORE_PATH = ("/usr/sbin", "/sbin", "/usr/local/sbin")

Result = tuple[int | None, bytes]  #: exit code, output
Done = Callable[[Spawn, int | None, bytes], None]


class Subprocesses:
    """The running programs of one node. Its methods are called by the node's thread, ``done`` by others."""

    def __init__(self, done: Done) -> None:
        self._done = done
        self._lock = threading.Lock()
        #: by service and ticket: the thread that waits, and an event that makes it kill the program
        self._running: dict[tuple[str, int], tuple[threading.Thread, threading.Event]] = {}

    def start(self, wanted: Spawn) -> None:
        """Start a program. ``done(wanted, exit code, output)`` is called once, mostly by another thread."""
        stop = threading.Event()
        thread = threading.Thread(target=self._work, args=(wanted, stop), name="vsync-program", daemon=True)
        with self._lock:
            self._running[wanted.service, wanted.ticket] = thread, stop
        try:
            thread.start()
        except RuntimeError as error:  # this process may have no more threads
            self._ended(wanted, None, f"{wanted.argv[0]} cannot be started: {error}".encode())

    def kill(self, service: str, ticket: int) -> None:
        """Kill a program and its children. ``done`` is called as always, without an exit code."""
        with self._lock:
            if (service, ticket) in self._running:
                self._running[service, ticket][1].set()

    def close(self) -> None:
        """Kill all programs, and wait a moment for their ends. ``done`` is still called."""
        with self._lock:
            running = list(self._running.values())
        for _, stop in running:
            stop.set()
        for thread, _ in running:
            thread.join(CLOSE_S)

    def _work(self, wanted: Spawn, stop: threading.Event) -> None:
        self._ended(wanted, *run(wanted.argv, wanted.stdin, wanted.timeout, stop))

    def _ended(self, wanted: Spawn, code: int | None, output: bytes) -> None:
        with self._lock:
            del self._running[wanted.service, wanted.ticket]
        self._done(wanted, code, output)


def run(argv: Sequence[str], stdin: bytes, timeout: int, stop: threading.Event) -> Result:
    """Run a program to its end, for at most ``timeout`` µs, and until ``stop`` is set."""
    limit = time.monotonic() + timeout / 1_000_000
    try:
        with tempfile.TemporaryFile(dir=MEMORY if os.path.isdir(MEMORY) else None) as file:
            file.write(stdin)
            file.seek(0)
            process = subprocess.Popen(
                argv,
                stdin=file,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                bufsize=0,
                start_new_session=True,
                env=_environment(),
            )
    except OSError as error:
        return None, f"{argv[0]} cannot be started: {error.strerror}".encode()
    except (ValueError, subprocess.SubprocessError) as error:
        return None, f"{argv[0]} cannot be started: {error}".encode()
    output = bytearray()
    with process:  # closes the pipe and waits
        assert process.stdout is not None
        os.set_blocking(process.stdout.fileno(), False)
        code, why = _until_end(process.pid, process.stdout, output, limit, stop)
        for _ in range(OUTPUT_LIMIT // PIECE):  # what is left; other processes may still write to the pipe
            if not _read(process.stdout, output):
                break
    if code is not None:
        return code, bytes(output)
    return None, bytes(output[: OUTPUT_LIMIT - 1000]) + f"\n{argv[0]}: {why}".encode()


def _until_end(
    pid: int, pipe: IO[bytes], output: bytearray, limit: float, stop: threading.Event
) -> tuple[int | None, str]:
    """Collect the output of a program until it ends or is killed. Return its exit code, or why there is none.

    ``limit`` is on the monotonic clock. What the program's children do later does not matter. Some builds of Python
    and some kernels cannot wait for a process and a pipe at once (``pidfd_open``), so this looks again and again.
    """
    poll = select.poll()
    poll.register(pipe, select.POLLIN)
    while (end := _exit_code(pid)) is None:
        if stop.is_set() or time.monotonic() >= limit:
            with contextlib.suppress(ProcessLookupError):  # it has ended just now, and its exit code was taken
                os.killpg(pid, signal.SIGKILL)  # no one has waited for it, so the number is still that of the group
            return None, "killed because it is no longer needed" if stop.is_set() else "timed out and was killed"
        if poll.poll(LOOK_MS) and not _read(pipe, output):
            poll.unregister(pipe)  # the program has closed it
    return end


def _read(pipe: IO[bytes], output: bytearray) -> bool:
    """Take a piece of output. Return false if there was none."""
    piece = pipe.read(PIECE) or b""
    output += piece[: OUTPUT_LIMIT - len(output)]
    return bool(piece)


def _exit_code(pid: int) -> tuple[int | None, str] | None:
    """Return the exit code of a child that has ended, or why there is none; ``None`` while it runs."""
    try:
        end = os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT | os.WNOHANG)  # ``Popen`` waits once more
    except ChildProcessError:
        if signal.getsignal(signal.SIGCHLD) == signal.SIG_IGN:
            return None, "its exit code is lost because this process ignores SIGCHLD; set the handler to SIG_DFL"
        return None, (
            "its exit code is lost because other code in this process reaps all child processes; "
            "change that code to wait only for its own children"
        )
    if end is None:
        return None
    if end.si_code == os.CLD_EXITED:
        return end.si_status, ""
    return None, f"killed by signal {end.si_status}"


def _environment() -> dict[str, str]:
    path = os.environ.get("PATH", os.defpath).split(os.pathsep)
    return {**os.environ, "PATH": os.pathsep.join([*path, *(place for place in MORE_PATH if place not in path)])}
