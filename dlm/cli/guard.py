"""The guard of ``dlm run``: a second process that ends the command's process group if ``dlm run`` is killed.

The kernel can kill a child whose parent has died, but not the processes that the child has started. The guard is
connected to ``dlm run`` by a socket. If that closes without a message, by ``kill -9``, the out-of-memory killer or
a crash, the guard kills the group, and ends when no process of it is alive. Until then it keeps the connection to
the daemon open. So the session goes on, and nobody else gets the lock. Some processes cannot be killed at once: a
disk hangs, or they belong to another user. The guard waits for them.

A remote client renews its lease itself, so a stopped ``dlm run`` loses its lock. It tells the guard each deadline,
and the guard also kills the group when the last one has passed.

It has a session of its own, and blocks the signals that ``dlm run`` passes on. So neither Ctrl-C nor a signal for
the command ends it. It also has another name, so that a ``pkill`` for ``dlm run`` does not hit it.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import signal
import socket
import time
from pathlib import Path

from dlm.cli.processes import all_processes, close_all_but
from vsync.clock import boot_us

__all__ = ["FIRST_PAUSE_S", "LONGEST_PAUSE_S", "Guard", "outlives"]

NAME = b"job-guard"  #: what ``ps`` shows
FIRST_PAUSE_S, LONGEST_PAUSE_S = 0.001, 0.1  #: between checks of a group that has to end
_LIMIT = b"@"  #: begins a message with a time
_ARGUMENTS = slice(45, 47)  #: in /proc/PID/stat, after the name: where the command line begins and ends


class Guard:
    """Make it while there is only one thread: it forks, and the child goes on in Python. Raises ``OSError``."""

    def __init__(self) -> None:
        # Each message arrives as a whole. The socket closes when no process has our end open any more.
        self._line, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self.pid = os.fork()
        if self.pid == 0:
            try:
                _stand_by(theirs)
            finally:
                os._exit(0)
        theirs.close()

    def hold(self, connection: int) -> None:
        """Make the guard keep this connection open (-1: none). Raises ``OSError`` if the guard has ended."""
        try:
            socket.send_fds(self._line, [b"0"], [connection] if connection >= 0 else [])
        except BrokenPipeError as error:
            raise OSError(error.errno, f"not started, as its guard, process {self.pid}, has been killed") from None

    def watch_me(self) -> None:
        """Name the calling process group as the one to end. The command calls this; hardly allocates."""
        os.write(self._line.fileno(), b"%d" % os.getpid())

    def kill_at(self, limit: int) -> None:
        """Make the guard kill the group at this time of ``boot_us``, unless it is told another one before."""
        with contextlib.suppress(OSError):
            self._line.send(_LIMIT + b"%d" % min(limit, 1 << 62), socket.MSG_DONTWAIT)

    def end(self) -> None:
        """End the guard. Processes that the command has left behind go on. Doing it twice is not an error."""
        if self.pid:
            os.kill(self.pid, signal.SIGKILL)
            os.waitpid(self.pid, 0)
            self.pid = 0
            self._line.close()


def _stand_by(line: socket.socket) -> None:
    """Run the guard."""
    os.setsid()
    close_all_but(line.fileno())
    _rename()
    group = _listen(line)
    pause = FIRST_PAUSE_S
    while group and _signal(group, signal.SIGKILL):
        time.sleep(pause)
        pause = min(2 * pause, LONGEST_PAUSE_S)


def _listen(line: socket.socket) -> int:
    """Wait until ``dlm run`` has ended or is overdue. Return the process group, or 0."""
    group = limit = 0
    while True:
        if group and limit:  # a second at most, as this timer stands still during a suspend
            line.settimeout(min(max(limit - boot_us(), 0) / 1e6, 1))
        try:
            message = socket.recv_fds(line, 20, 1)[0]  # a descriptor in the message stays open
        except TimeoutError:
            continue
        except (BlockingIOError, ConnectionError):
            return group
        if not message:
            return group
        if message.startswith(_LIMIT):
            limit = int(message[1:])
        else:
            group = int(message) or group


def _rename() -> None:
    """Replace the command line of ``dlm run``, as the kernel shows it, by ``NAME``."""
    with contextlib.suppress(OSError, ValueError):
        Path("/proc/self/comm").write_bytes(NAME)
        begin, end = map(int, Path("/proc/self/stat").read_text().rpartition(")")[2].split()[_ARGUMENTS])
        if end - begin > len(NAME):
            ctypes.memmove(begin, NAME.ljust(end - begin, b"\0"), end - begin)


def outlives(group: int, seconds: float) -> bool:
    """True if a process group that was killed is still alive after so many seconds."""
    limit = time.monotonic() + seconds
    while _signal(group, 0):
        if time.monotonic() >= limit:
            return True
        time.sleep(FIRST_PAUSE_S)
    return False


def _signal(group: int, number: int) -> bool:
    """Send a signal to a process group. Return whether a process in it is alive.

    That is so if the group has more than zombies, or if its processes cannot be seen.
    """
    try:
        os.killpg(group, number)
    except ProcessLookupError:
        return False
    except PermissionError:  # the remaining processes belong to another user
        pass
    alive = [each.alive for each in all_processes() if each.group == group]
    return not alive or any(alive)
