"""Starts and stops the daemon of a place, and waits until its node is ready."""

from __future__ import annotations

import contextlib
import fcntl
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

from vsync.client.client import connect
from vsync.cluster.install.system import run
from vsync.cluster.keystore.join_secret import VARIABLE
from vsync.cluster.seeds import disk
from vsync.cluster.setup.place import Place, writing
from vsync.config.file import load_daemon
from vsync.errors import NotConnected, VsyncError
from vsync.ipc.restart_note import why_waiting

STOP_S = 60.0  #: as in the unit
LOOK_S = 0.05
_HOST = ("root", "ns/net")  #: a container has others, and its paths mean other files

Status = Mapping[str, Any]


class NotReady(VsyncError):
    """The node did not become ready in time."""

    def __init__(self, why: str) -> None:
        super().__init__(f"the node is not ready: {why}; repeat the command to continue")
        self.why = why


class Daemon:
    """The methods raise ``VsyncError``."""

    def __init__(self, place: Place) -> None:
        self._place = place
        self._child: subprocess.Popen[bytes] | None = None

    def is_running(self) -> bool:
        return self._pid() is not None

    @property
    def process(self) -> int | None:
        """The id of the daemon's process, if it runs."""
        return self._pid()

    def is_enabled(self) -> bool:
        """True if the service starts at each boot."""
        if self._place.is_system:
            with contextlib.suppress(VsyncError):
                run(["systemctl", "is-enabled", "--quiet", "vsyncd"])
                return True
        return False

    def uses_seeds(self) -> bool:
        """True if the daemon runs, and was started after ``vsync up``."""
        return self._pid((disk.LOCK,)) is not None

    def start(self, enable: bool = True) -> None:
        """Do nothing if it runs. ``enable``: the service also starts at each boot."""
        place = self._place
        if place.log is None:
            run(["systemd-tmpfiles", "--create", "vsync.conf"])  # lets the service read its configuration
            verb = ["enable", "--now"] if enable else ["start"]
            run(["systemctl", *verb, "vsyncd"], remedy="; see journalctl -u vsyncd")
        elif self._pid() is None:
            self.stop_orphan()
            self._check_socket_is_free()
            command = [sys.executable, "-P", "-m", "vsync.daemon", "--config", str(place.config)]
            with writing(place.log), open(os.open(place.log, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o640)) as log:
                self._child = subprocess.Popen(
                    command,
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    cwd=load_daemon(str(place.config), None).base or "/",  # it must find the same files
                    env=daemon_environment(),
                    start_new_session=True,
                )

    def stop(self) -> bool:
        """Return when it has ended; false if it was not running."""
        was_running = self._pid() is not None or self._orphan() is not None
        if self._place.is_system:
            run(["systemctl", "stop", "vsyncd"])
        signalled, end = set(), time.monotonic() + STOP_S
        while (pid := self._pid()) is not None or (pid := self._orphan()) is not None:
            if pid and pid not in signalled:  # a second signal would cut the orderly stop short
                signalled.add(pid)
                self._terminate(pid)
            if time.monotonic() > end:
                raise VsyncError(f"a vsyncd still uses {self._place.state_dir}; stop it, and repeat the command")
            time.sleep(LOOK_S)
        return was_running

    def stop_orphan(self) -> None:
        """Stop a daemon whose state directory was deleted. It would answer in the place of a new node."""
        if self._pid() is None and self._orphan() is not None:
            self.stop()

    def disable(self) -> None:
        """Keep the service from starting at the next boot."""
        if self._place.is_system:
            run(["systemctl", "disable", "vsyncd"])

    def wait(self, lacks: Callable[[Status], str], seconds: float, futile: str = "") -> Status:
        """Return the status as soon as ``lacks`` finds nothing in it. A reason with ``futile`` in it is final."""
        end = time.monotonic() + seconds
        while True:
            try:
                with connect(self._place.socket, "vsync") as client:
                    while (why := lacks(status := client.status(brief=True))) and time.monotonic() < end:
                        time.sleep(LOOK_S)
                if not why:
                    return status
            except NotConnected:
                why = self._place.why_waiting()
                why = why or f"vsyncd does not respond; read {self._place.log or 'journalctl -u vsyncd'}"
                self._check_child()
            if time.monotonic() >= end or (futile and futile in why):
                raise NotReady(why)
            time.sleep(LOOK_S)

    def first_status(self, seconds: float) -> Status | None:
        """Return the status as soon as the daemon answers, or ``None`` if it is waiting for its cluster."""
        end = time.monotonic() + seconds
        while not why_waiting(self._place.socket):
            try:
                return self.wait(lambda status: "", LOOK_S)
            except NotReady:
                if time.monotonic() >= end:
                    raise
        return None

    @contextlib.contextmanager
    def search_paused(self) -> Iterator[None]:
        """Stop a daemon that is waiting for its cluster, and start it again if the block fails.

        It occupies the join port, and could become a node while the block writes another one.
        """
        was_searching = self.uses_seeds() and self._place.stored() is None and self.stop()
        try:
            yield
        except BaseException:
            if was_searching:
                with contextlib.suppress(VsyncError):
                    self.start(enable=False)
                    self.wait_for_process()
            raise

    def wait_for_process(self) -> None:
        """Return when the daemon that ``start`` has started has locked its state directory."""
        while self._child is not None and self._pid() is None:
            self._check_child()
            time.sleep(LOOK_S)

    def _check_child(self) -> None:
        """It may have ended because that of an earlier command was faster."""
        if self._child is not None and self._child.poll() is not None and self._pid() is None:
            assert self._place.log is not None
            said = last_line(self._place.log)
            why = said.removeprefix("vsyncd: ") if said.startswith("vsyncd: ") else f"read {self._place.log}"
            raise VsyncError(f"vsyncd exited: {why}; repeat the command to start it again")

    def _check_socket_is_free(self) -> None:
        """``wait`` would take any daemon that answers there for this one."""
        with socket.socket(socket.AF_UNIX) as probe:
            probe.setblocking(False)
            if probe.connect_ex(str(self._place.socket)) == 0 and self._pid() is None:
                raise VsyncError(
                    f"a vsyncd with a different state directory is listening on {self._place.socket}; "
                    "stop it in the way that it was started"
                )

    def _terminate(self, pid: int) -> None:
        """The number in the lock file may be of another process namespace, where it means another process."""
        if str(pid) not in _lock_holders():
            return
        try:
            os.kill(pid, signal.SIGTERM)
        except ProcessLookupError:
            pass
        except PermissionError:
            raise VsyncError(f"vsyncd (process {pid}) belongs to another user; run this as that user") from None

    def _orphan(self) -> int | None:
        """Return the process that runs this place's node although its state directory was deleted or renamed."""
        deleted = f"{os.path.realpath(self._place.state_dir)}/lock (deleted)"
        arguments = b"\0--config\0" + os.fsencode(self._place.config) + b"\0"
        endings = b"vsyncd" + arguments, b"vsync.daemon" + arguments  # further options may mean another node
        for pid in _lock_holders() - {str(os.getpid())}:
            with contextlib.suppress(OSError):
                process = Path("/proc", pid)
                is_on_this_host = all(os.path.samefile(process / each, f"/proc/self/{each}") for each in _HOST)
                has_same_file = (process / "cmdline").read_bytes().endswith(endings)
                if is_on_this_host and (has_same_file or deleted in _open_files(process)):
                    return int(pid)
        return None

    def _pid(self, locks: tuple[str, ...] = ("lock", disk.LOCK)) -> int | None:
        """Return that of the process that has the state directory; 0 if it has not written that yet."""
        for name in locks:
            with contextlib.suppress(OSError), open(self._place.state_dir / name, "rb") as file:
                try:
                    fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
                except BlockingIOError:
                    text = file.read(32).strip()
                    return int(text) if text.isdigit() else 0
        return None


def daemon_environment() -> dict[str, str]:
    """Return the environment without the join secret, which fence agents must not inherit."""
    return {name: value for name, value in os.environ.items() if name != VARIABLE}


def _lock_holders() -> set[str]:
    """Return the processes that have locked any file."""
    try:
        rows = [line.split() for line in Path("/proc/locks").read_text().splitlines()]
    except OSError:  # some sandboxes lack the file
        return {name for name in os.listdir("/proc") if name.isdigit()}
    return {row[4] for row in rows if row[1] == "FLOCK"}


def _open_files(process: Path) -> Iterator[str]:
    for descriptor in (process / "fd").iterdir():
        with contextlib.suppress(OSError):
            yield os.readlink(descriptor)


def last_line(path: Path) -> str:
    with contextlib.suppress(OSError), path.open("rb") as file:
        file.seek(max(path.stat().st_size - 4096, 0))
        return file.read().decode(errors="replace").strip().rpartition("\n")[2]
    return ""
