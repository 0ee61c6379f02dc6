"""Asks a daemon for its status within a limited time. If none comes, it finds out why."""

from __future__ import annotations

import contextlib
import errno
import os
import re
import socket
import struct
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, cast

from vsync.errors import DaemonTooOld, ProtocolError, VsyncError
from vsync.helpers.text import duration
from vsync.helpers.url import parse
from vsync.ipc.framing import PROTOCOL_VERSION, RECEIVE, Decoder, encode
from vsync.ipc.handshake import CONNECT_S, check_daemon_release
from vsync.ipc.portability import if_systemd
from vsync.ipc.restart_note import second_socket, why_waiting
from vsync.ipc.socket_channel import IS_IT_STOPPED, connect, socket_path, url_of
from vsync.types.status.node import Status

TIMEOUT_S = 0.5
SECOND_S = 0.1  #: for the answer at the second socket
HUNG_US = 400_000  #: a write that lasts this long is why the daemon does not answer
_CREDENTIALS = struct.Struct("iII")
_DISK = "repair the disk (see dmesg), or replace this node (docs/nodes.md)"


@dataclass(frozen=True, slots=True)
class Trouble:
    """Why there is no status."""

    kind: str  #: not_running, denied, stopped, disk_hung, no_descriptors, runtime_full, too_old, refused, no_answer
    text: str
    remedy: str
    pid: int | None = None
    command: str = ""  #: if the remedy is one

    def __str__(self) -> str:
        return f"{self.text}; {self.remedy}"


@dataclass(frozen=True, slots=True)
class Probe:
    """Exactly one of the two is set."""

    status: Status | None = None
    trouble: Trouble | None = None


def probe(
    url: str | os.PathLike[str] | None = None,
    *,
    name: str = "vsync",
    brief: bool = True,
    timeout: float = TIMEOUT_S,
    patience: float = 0,
    on_busy: Callable[[Trouble], None] | None = None,
) -> Probe:
    """Return the status of the daemon, or after ``timeout`` seconds why there is none.

    A daemon that seems only busy gets ``patience`` seconds more; ``on_busy`` is called before them.
    Raises ``NotConnected`` if ``url`` is no address.
    """
    if parse(url_of(url)).hosts:
        return _probe_remote(url_of(url), name, brief, max(timeout + patience, CONNECT_S))
    with contextlib.closing(_Question(url_of(url), name, brief)) as question:
        found = question.wait(timeout)
        if patience and found.trouble is not None and found.trouble.kind == "no_answer":
            if on_busy is not None:
                on_busy(found.trouble)
            found = question.wait(patience)
        return found


def _probe_remote(url: str, name: str, brief: bool, timeout: float) -> Probe:
    try:
        with contextlib.closing(connect(url, name)) as channel:
            return Probe(channel.call("node", "status", {"brief": bool(brief)}, timeout))
    except (VsyncError, TimeoutError) as error:
        return Probe(trouble=Trouble("refused", str(error), "run vsync status on the node's host for details"))


class _Question:
    """One connection. It is no ``Channel``: it needs neither a thread nor the lease page."""

    def __init__(self, url: str, name: str, brief: bool) -> None:
        self._url, self._path, self._name, self._brief = url, socket_path(url), name, brief
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self._decoder = Decoder()
        self._connected = False
        self._command = ""
        self._pid: int | None = None

    def close(self) -> None:
        self._socket.close()

    def wait(self, seconds: float) -> Probe:
        """Go on for this time at most."""
        try:
            return Probe(self._status(time.monotonic() + seconds))
        except TimeoutError:
            self._pid = self._pid or holder_of(f"{self._path}.lock")
            kind, text, remedy = self._why_silent()
        except (OSError, ProtocolError) as error:
            kind, text, remedy = self._why_refused(error)
        return Probe(trouble=Trouble(kind, f"the daemon at {self._url} {text}", remedy, self._pid, self._command))

    def _status(self, deadline: float) -> Status:
        if not self._connected:
            self._connect(deadline)
        while True:
            match _next_frame(self._socket, self._decoder, deadline):
                case ["welcome", int(), dict(welcome)]:
                    check_daemon_release(welcome)
                    self._send([1, "node", "status", {"brief": bool(self._brief)}])
                case [1, True, dict(status)]:
                    return cast(Status, status)
                case ["error", str(code), str(text)] | [1, False, {"code": str(code), "message": str(text)}]:
                    raise ProtocolError(f"{text} ({code})")
                case [0, *_]:
                    pass  # a push
                case _:
                    raise ProtocolError("the reply is not a status: is this a vsyncd socket?")

    def _connect(self, deadline: float) -> None:
        self._socket.setblocking(False)
        while not self._connected:
            try:
                self._socket.connect(self._path)
                self._connected = True
            except BlockingIOError:  # too many others wait to be accepted
                if time.monotonic() >= deadline:
                    raise TimeoutError from None
                time.sleep(0.01)
        peer = self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
        self._pid = _CREDENTIALS.unpack(peer)[0] or None  # 0: it is in another namespace
        self._send(["vsync", PROTOCOL_VERSION, {"name": self._name, "pid": os.getpid(), "strict": True}])

    def _send(self, frame: list[Any]) -> None:
        with contextlib.suppress(BrokenPipeError):  # the daemon may have said why
            self._socket.sendall(encode(frame), socket.MSG_NOSIGNAL)

    def _why_silent(self) -> tuple[str, str, str]:
        pid, states = self._pid, thread_states(self._pid)
        process = f"does not answer: process {pid}"
        if "T" in states:
            self._command = f"kill -CONT {pid}"
            return "stopped", f"{process} is stopped (SIGSTOP or Ctrl-Z)", f"continue it: {self._command}"
        if states == {"t"}:
            return "stopped", f"{process} is stopped by a debugger", "detach the debugger"
        if is_frozen(pid):
            thaw = if_systemd("systemctl thaw vsyncd, or ") + "docker unpause"
            return "stopped", f"{process} is frozen", f"thaw it: {thaw}"
        match self._ask_second_socket():
            case [int(writing), str(folder)] if writing >= HUNG_US:
                write = f"a write to the state directory {folder} has not returned for {duration(writing)}"
                return "disk_hung", f"does not answer: its disk hangs, {write}", _DISK
            case None if "D" in states and "D" in thread_states(pid):
                return "disk_hung", f"{process} is waiting for a hung disk (state D)", _DISK
        if lacks_descriptors(pid):
            return self._no_descriptors()
        if not states:
            return "no_answer", "does not answer", IS_IT_STOPPED
        return "no_answer", f"{process} is busy or stuck", f"check its log and its CPU load: top -H -p {pid}"

    def _ask_second_socket(self) -> Any:
        with contextlib.suppress(OSError, ProtocolError), socket.socket(socket.AF_UNIX) as second:
            second.setblocking(False)
            second.connect(second_socket(self._path))
            return _next_frame(second, Decoder(), time.monotonic() + SECOND_S)
        return None

    def _why_refused(self, error: OSError | ProtocolError) -> tuple[str, str, str]:
        if isinstance(error, DaemonTooOld):
            return "too_old", str(error), error.remedy
        if isinstance(error, PermissionError):
            return "denied", "is not accessible to this user", "ask for access to the socket's directory"
        if isinstance(error, FileNotFoundError | ConnectionRefusedError):
            if why := why_waiting(self._path):
                return "waiting", f"is waiting for its cluster: {why}", "it keeps trying"
            return "not_running", "is not running", "start vsyncd, or set VSYNC_URL or --url to its socket"
        said = getattr(error, "strerror", None) or str(error)
        says_so = "file descriptors" in said or os.strerror(errno.EMFILE) in said
        if says_so or lacks_descriptors(self._pid):
            return self._no_descriptors()
        if any(os.strerror(number) in said for number in (errno.ENOSPC, errno.EDQUOT)):
            remedy = "delete unneeded files from the file system of that directory (df -h, df -i)"
            return "runtime_full", f"refuses new clients, because a file system is full: {said}", remedy
        return "refused", f"cannot be used: {said}", "check the daemon's log"

    def _no_descriptors(self) -> tuple[str, str, str]:
        now = f"prlimit --pid {self._pid or 'PID'} --nofile=65536"
        later = if_systemd("LimitNOFILE or ") + "ulimit -n"
        remedy = f"stop some clients, or raise the limit: now with {now}, permanently with {later}"
        return "no_descriptors", "has too few file descriptors for more clients", remedy


def _next_frame(connection: socket.socket, decoder: Decoder, deadline: float) -> Any:
    while (frame := decoder.next()) is None:
        connection.settimeout(max(deadline - time.monotonic(), 0.001))
        data = connection.recv(RECEIVE)
        if not data:
            raise ProtocolError("it has closed the connection")
        decoder.feed(data)
    return frame


# -- process state ---------------------------------------------------------------------------------------------
# What Linux shows of a daemon that does not answer. What cannot be read counts as nothing unusual.


def holder_of(lock_file: str) -> int | None:
    """Return the process that has locked this file."""
    try:
        file = os.stat(lock_file)
    except OSError:
        return None
    name = f"{os.major(file.st_dev):02x}:{os.minor(file.st_dev):02x}:{file.st_ino}"
    found = re.search(rf" ([1-9]\d*) {name} ", _read("/proc/locks"))
    return int(found[1]) if found else None


def thread_states(pid: int | None) -> set[str]:
    """Return the letters that ``ps`` shows: T is stopped, t is traced, D waits for a device."""
    tasks = f"/proc/{pid}/task"
    return {_read(f"{tasks}/{task}/stat").rpartition(") ")[2][:1] for task in _names(tasks)}


def is_frozen(pid: int | None) -> bool:
    """True if its control group is frozen, as by ``systemctl freeze`` or ``docker pause``."""
    group = re.search(r"^0::(.*)$", _read(f"/proc/{pid}/cgroup"), re.MULTILINE)
    return group is not None and "frozen 1" in _read(f"/sys/fs/cgroup{group[1]}/cgroup.events")


def lacks_descriptors(pid: int | None) -> bool:
    """True if it has too few for one more session."""
    limit = re.search(r"Max open files +(\d+)", _read(f"/proc/{pid}/limits"))
    return limit is not None and len(_names(f"/proc/{pid}/fd")) + 3 > int(limit[1])


def _names(folder: str) -> list[str]:
    try:
        return os.listdir(folder)
    except OSError:
        return []


def _read(path: str) -> str:
    try:
        with open(path, errors="replace") as file:
            return file.read()
    except OSError:
        return ""
