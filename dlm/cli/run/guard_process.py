"""What the guard of ``dlm run`` does in its own process (``dlm.cli.run.child_job``)."""

from __future__ import annotations

import contextlib
import ctypes
import errno
import json
import os
import select
import signal
import socket
import subprocess
from collections.abc import Iterable, Mapping, Sequence
from enum import IntEnum
from typing import Any, NamedTuple

from dlm.cli.run.job import OWN_FAILURE, kill_group, repeat_while
from dlm.cli.run.processes import (
    GUARD_NAME,
    adopt_orphans,
    close_all_but,
    inherited_descriptors,
    kill_descendants,
    ready_descriptors,
)
from dlm.cli.run.terminal import Terminal
from vsync.helpers.clock import boot_us
from vsync.ipc.lease_page import LeasePageError, LeasePageReader

MESSAGE_LIMIT = 1 << 16
CONNECTIONS = 2  #: the newest ones stay open; the others have ended
LOOK_US = 100_000  #: between looks at the lease: it may end early, and timers stand still during a suspend
_PR_SET_PDEATHSIG = 1
_CHANGED = os.WEXITED | os.WSTOPPED | os.WNOHANG
_ARGUMENTS = slice(45, 47)  #: in /proc/PID/stat, after the name: where the command line begins and ends


class Report(IntEnum):
    """What the guard tells ``dlm run``. A number comes with each."""

    STARTED = 1  #: the command's process id
    FAILED = 2  #: the ``errno`` of its start
    STOPPED = 3  #: the signal
    EXITED = 4  #: the exit code
    OVERDUE = 5  #: the lease or the hold limit has run out, and the guard kills
    GONE = 6  #: never sent: the guard has ended


class LocalLease(NamedTuple):
    """Where the guard reads the lease of a local client. Times are in µs."""

    path: str  #: of the lease page
    shift: int  #: between the daemon's clock and the client's
    generation: int  #: under which the lock was granted
    grace: int  #: the command is killed so long after the end of the lease
    life: int  #: the incarnation of the daemon: the next one may use the same path and generation


class GuardProcess:
    """The guard. It has one thread."""

    def __init__(
        self, line: socket.socket, command: Sequence[str], terminal: Terminal, mask: Iterable[int]
    ) -> None:
        self._line = line
        self._command = command
        self._terminal = terminal
        self._mask = mask
        self._inherited = inherited_descriptors()  #: the command gets them, as under flock(1)
        self._child: subprocess.Popen[bytes] | None = None
        self._exited = False
        self._told = 0  #: when ``dlm run`` wants the command killed, by ``boot_us``; 0: it names no time
        self._by_lease = 0  #: the same by the lease page; the later of both counts
        self._deadline = 0  #: of ``--max-hold``, which no lease extends; 0: none
        self._overdue = False
        self._connections: list[int] = []
        self._lease: tuple[LocalLease, LeasePageReader] | None = None

    def run(self) -> None:
        """Return when ``dlm run`` has closed the line and all descendants have ended."""
        os.setpgid(0, 0)  # not a session: the command needs the terminal
        adopt_orphans()
        take_guard_name()
        close_all_but(0, 1, 2, *self._inherited, self._line.fileno(), self._terminal.fileno())
        try:
            if self._wait_for_start():
                self._watch()
        finally:
            _end_all()

    def _wait_for_start(self) -> bool:
        """Start the command when ``dlm run`` says so. Return whether it runs."""
        while isinstance(message := self._receive(), dict):
            self._take(message)
        if message is None:
            return False
        if 0 < self._deadline <= boot_us():  # ``dlm run`` was paused just before it gave the order
            self._tell(Report.FAILED, errno.ETIME)
            return False
        variables, foreground = message
        try:
            self._child = self._start(variables, foreground)
        except OSError as error:
            self._tell(Report.FAILED, error.errno or errno.EIO)
            return False
        # A pipe's reader waits for all writers.
        for passed_on in {0, 1, 2, *self._inherited} - {self._line.fileno(), *self._connections}:
            with contextlib.suppress(OSError):
                os.close(passed_on)
        self._tell(Report.STARTED, self._child.pid)
        return True

    def _receive(self) -> Any:
        """Return the next message, ``None`` at the end. A connection that comes with it stays open."""
        message, connections, _, _ = socket.recv_fds(self._line, MESSAGE_LIMIT, 1)
        for connection in connections:
            os.set_inheritable(connection, False)
            self._connections.append(connection)
        while len(self._connections) > CONNECTIONS:
            os.close(self._connections.pop(0))
        return json.loads(message) if message else None

    def _take(self, news: Mapping[str, Any]) -> None:
        """Go by another ``limit`` and ``lease``, or by a ``deadline``, unless the command has been killed."""
        self._deadline = news.get("deadline", self._deadline)
        if "limit" not in news or self._overdue:
            return
        self._told, lease = news["limit"], news["lease"] and LocalLease(*news["lease"])
        if not lease or (self._lease is not None and self._lease[0] == lease):
            return
        try:
            self._lease, self._by_lease = (lease, LeasePageReader(lease.path, shift=lease.shift)), 0
        except LeasePageError:  # the daemon has just ended the session
            self._lease, self._by_lease = None, boot_us() + lease.grace

    def _start(self, variables: Mapping[str, str], foreground: bool) -> subprocess.Popen[bytes]:
        prctl, guard = ctypes.CDLL(None).prctl, os.getpid()

        def in_child() -> None:
            prctl(_PR_SET_PDEATHSIG, int(signal.SIGKILL), 0, 0, 0)
            if os.getppid() != guard:
                os._exit(OWN_FAILURE)
            if foreground:
                self._terminal.give(os.getpid())
            signal.pthread_sigmask(signal.SIG_SETMASK, self._mask)

        environment = {**os.environ, **variables}
        return subprocess.Popen(
            self._command, env=environment, process_group=0, preexec_fn=in_child, pass_fds=self._inherited
        )

    def _watch(self) -> None:
        """Report on the command and watch the lease, until the line closes."""
        assert self._child is not None
        woken, wake = os.pipe2(os.O_NONBLOCK)
        signal.set_wakeup_fd(wake, warn_on_full_buffer=False)
        signal.signal(signal.SIGCHLD, lambda number, frame: None)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGCHLD])
        line = self._line.fileno()
        while True:
            self._look_at_children(self._child.pid)
            self._look_at_lease()
            limit = min(filter(None, (max(self._told, self._by_lease), self._deadline)), default=0)
            rest = min(limit - boot_us(), LOOK_US) / 1e6 if limit else None
            ready = ready_descriptors([line, woken], rest)
            if woken in ready:
                os.read(woken, MESSAGE_LIMIT)
            if line in ready:
                if (message := self._receive()) is None:
                    break
                self._take(message)
            elif rest is not None and rest <= 0:
                self._overdue, self._lease = True, None
                self._told = self._by_lease = self._deadline = 0
                self._tell(Report.OVERDUE, 0)
                kill_group(self._child.pid, signal.SIGKILL)
                repeat_while(lambda: kill_descendants(os.getpid()))
        kill_group(self._child.pid, signal.SIGKILL)  # at once, as the search for the others takes a moment

    def _look_at_lease(self) -> None:
        if self._lease is None:
            return
        lease, page = self._lease
        now, generation, deadline = boot_us(), 0, 0
        with contextlib.suppress(LeasePageError):
            generation, deadline = page.read()
        if deadline and generation == lease.generation:
            self._by_lease = deadline + lease.grace
        else:
            self._by_lease = min(self._by_lease or now + lease.grace, now + lease.grace)

    def _look_at_children(self, command: int) -> None:
        """Reap orphans and report on the command. That is not reaped, so its group keeps its number."""
        while not self._exited and (event := os.waitid(os.P_ALL, 0, _CHANGED | os.WNOWAIT)):
            if event.si_code == os.CLD_STOPPED:
                with contextlib.suppress(ChildProcessError):  # it has ended since
                    still = os.waitid(os.P_PID, event.si_pid, os.WSTOPPED | os.WNOHANG)
                    if still is not None and event.si_pid == command:
                        self._tell(Report.STOPPED, still.si_status)
            elif event.si_pid == command:
                self._exited = True
                self._tell(Report.EXITED, event.si_status + (0 if event.si_code == os.CLD_EXITED else 128))
            else:
                os.waitpid(event.si_pid, 0)

    def _tell(self, report: Report, number: int) -> None:
        """A stopped ``dlm run`` reads nothing, and must not hold the guard up. So stops may go unreported."""
        if report is Report.STOPPED and not ready_descriptors([self._line.fileno()], 0, select.POLLOUT):
            return
        with contextlib.suppress(ConnectionError):
            self._line.send(json.dumps([report, number]).encode())


def _end_all() -> None:
    """Kill all descendants, and wait until the kernel says that no child is left."""

    def any_left() -> bool:
        kill_descendants(os.getpid())
        try:
            while os.waitpid(-1, os.WNOHANG)[0]:
                pass
        except ChildProcessError:
            return False
        return True

    repeat_while(any_left)


def take_guard_name() -> None:
    """Replace the command line of ``dlm run``, as the kernel shows it, by ``GUARD_NAME``."""
    with contextlib.suppress(OSError, ValueError):
        with open("/proc/self/comm", "wb") as name:
            name.write(GUARD_NAME)
        with open("/proc/self/stat") as stat:
            begin, end = map(int, stat.read().rpartition(")")[2].split()[_ARGUMENTS])
        if end - begin > len(GUARD_NAME):
            ctypes.memmove(begin, GUARD_NAME.ljust(end - begin, b"\0"), end - begin)
