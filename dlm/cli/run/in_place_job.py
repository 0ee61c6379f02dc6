"""``dlm run --no-fork``: the command takes the place of the process that the user has started.

Somebody has to end the command if the lock is lost. So ``dlm run`` goes on in a second process, which takes the
lock. A socket connects the two. The first process gets one message there: the variables of the command, or an exit
code. The command and its children inherit that socket, and the lock is held until all have closed it, as with
flock(1). They also inherit the connection to the daemon, so the lock stays if the second process is killed.
"""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import signal
import socket
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial

from dlm.cli.run.guard_process import LOOK_US, MESSAGE_LIMIT, take_guard_name
from dlm.cli.run.job import FIRST_PAUSE_S, OWN_FAILURE, SIGNALS, not_ignored, not_started, repeat_while, say
from dlm.cli.run.processes import Process, all_processes, close_all_but, has_open, process
from vsync.helpers.clock import boot_us

FIRST_DESCRIPTOR = 10  #: scripts use the lower ones as they like
_MESSAGE_BYTES = 1 << 16


class InPlaceJob:
    """A ``Job``. Making it returns only in the second process. ``is_limited``: ``kill_at`` will be called.

    Raises ``OSError``.
    """

    def __init__(self, command: Sequence[str], is_limited: bool) -> None:
        self._line, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._inherited = os.readlink(f"/proc/self/fd/{theirs.fileno()}")
        self._pid = os.getpid()
        self._known = {me.pid: me.began for me in [process(self._pid)] if me}  #: the processes of the job
        self._started = False
        if not_ignored([signal.SIGINT]):
            signal.signal(signal.SIGINT, signal.SIG_DFL)
        if between := os.fork():
            self._line.close()
            os.waitpid(between, 0)
            raise SystemExit(_become(command, theirs))
        os.setsid()
        if os.fork():  # the command may wait for all of its children, so this must be none
            os._exit(0)
        theirs.close()
        close_all_but(2, self._line.fileno())
        self.signals = not_ignored(SIGNALS)
        signal.pthread_sigmask(signal.SIG_BLOCK, self.signals)
        kill = partial(self.send, signal.SIGKILL)
        self._timer = HoldTimer(kill, lambda: self._runs(self._pid) or bool(self._find())) if is_limited else None
        self._listener = threading.Thread(target=self._listen, name="line", daemon=True)
        self._listener.start()

    def start(self, variables: Mapping[str, str], connection: int) -> None:
        self._started = True
        socket.send_fds(self._line, [json.dumps(variables).encode()], [connection] if connection >= 0 else [])

    def kill_at(self, deadline: int) -> None:
        assert self._timer is not None
        self._timer.set(deadline)

    def pass_on(self, number: int) -> None:
        if self._runs(self._pid):
            _kill(self._pid, number)

    def send(self, number: int) -> None:
        told: set[int] = set()
        while new := self._find() - told:
            reached = [_kill(pid, number) for pid in sorted(new)]
            if number != signal.SIGKILL or not any(reached):  # else look for those that were forked meanwhile
                return
            told |= new

    def wait(self) -> int:
        """The exit code goes to the parent of the command, and is not known here."""
        self._listener.join()
        repeat_while(lambda: self._runs(self._pid))  # some programs close all that they inherit
        return 0

    def collect(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._line.close()

    def outlives(self, seconds: float) -> bool:
        limit = time.monotonic() + seconds
        while (alive := any(map(self._runs, self._known))) and time.monotonic() < limit:
            time.sleep(FIRST_PAUSE_S)
        return alive

    def cancel(self, code: int) -> None:
        with contextlib.suppress(ConnectionError):
            self._line.send(b"%d" % code)

    def _listen(self) -> None:
        """Wait until nobody has the other end open. Before the start that withdraws the request."""
        with contextlib.suppress(ConnectionError):
            while self._line.recv(1):
                pass
        if not self._started:
            os._exit(0)

    def _runs(self, pid: int) -> bool:
        found = process(pid)
        return found is not None and found.alive and self._is_known(found)

    def _is_known(self, found: Process) -> bool:
        return self._known.get(found.pid) == found.began

    def _find(self) -> set[int]:
        """Return the command, the processes that have inherited the socket, and the descendants of them all."""
        since, me = self._known.get(self._pid, 0), os.getpid()
        others = [each for each in all_processes() if each.alive and each.began >= since and each.pid != me]
        found = {each.pid for each in others if self._is_known(each) or has_open(each.pid, self._inherited)}
        while children := {each.pid for each in others if each.parent in found} - found:
            found |= children
        self._known |= {each.pid: each.began for each in others if each.pid in found}
        return found


def _become(command: Sequence[str], line: socket.socket) -> int:
    """Wait for the lock and execute the command. If that fails return the exit code."""
    message, connections, _, _ = socket.recv_fds(line, _MESSAGE_BYTES, 1)
    if not message:
        say("the process that waited for the lock has been killed")
        return OWN_FAILURE
    if message.isdigit():
        return int(message)
    for descriptor in (line.detach(), *connections):
        fcntl.fcntl(descriptor, fcntl.F_DUPFD, FIRST_DESCRIPTOR)
        os.close(descriptor)
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them
        signal.signal(number, signal.SIG_DFL)
    try:
        os.execvpe(command[0], list(command), {**os.environ, **json.loads(message)})
    except OSError as error:
        return not_started(command[0], error)
    except ValueError:  # its name is empty
        return not_started(command[0], FileNotFoundError())


def _kill(pid: int, number: int) -> bool:
    """Send a signal. Return false if that is not permitted."""
    try:
        os.kill(pid, number)
    except OSError as error:
        return not isinstance(error, PermissionError)
    return True


# -- hold timer ------------------------------------------------------------------------------------------------
# The process that enforces ``--max-hold`` under ``--no-fork``, where there is no guard.
#
# The node frees the lock after the limit, whatever has become of ``dlm run``. So another process must kill the
# command in time, even if ``dlm run`` is paused or has been killed.


class HoldTimer:
    """Make it while there is only one thread, because it forks. Raises ``OSError``.

    The new process calls ``kill`` at the deadline. ``job_runs`` lets it exit earlier once it is an orphan.
    """

    def __init__(self, kill: Callable[[], None], job_runs: Callable[[], bool]) -> None:
        reader, self._writer = os.pipe()
        parent, self._pid = os.getpid(), os.fork()
        if self._pid == 0:
            try:
                os.setpgid(0, 0)
                take_guard_name()
                close_all_but(reader)
                if deadline := int(os.read(reader, MESSAGE_LIMIT) or 0):
                    _wait_until(deadline, lambda: os.getppid() == parent or job_runs())
                    kill()
            finally:
                os._exit(0)
        os.close(reader)

    def set(self, deadline: int) -> None:
        """Set the deadline, by ``boot_us``. Call it once."""
        os.write(self._writer, b"%d" % deadline)

    def cancel(self) -> None:
        """Kill the timer's process."""
        with contextlib.suppress(ProcessLookupError):
            os.kill(self._pid, signal.SIGKILL)
        os.waitpid(self._pid, 0)


def _wait_until(deadline: int, is_needed: Callable[[], bool]) -> None:
    while (rest := deadline - boot_us()) > 0 and is_needed():
        time.sleep(min(rest, LOOK_US) / 1e6)
