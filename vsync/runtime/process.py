"""A running node in a child process of the program that uses it: ``vsync.Node(..., process=True)``.

So no thread of the program can keep the ring waiting for the interpreter. The child is a daemon for this program
alone. It serves a socket in a private folder, and gets its orders through a connection to its parent.

The child leaves the ring and ends when the parent does, however that ends. Then the connection breaks. A process
that the parent has forked may keep it open; but then the child has another parent. The child ignores signals that
end programs, as they are meant for the parent.
"""

from __future__ import annotations

import contextlib
import logging
import os
import pickle
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from dataclasses import replace
from multiprocessing.connection import Connection, Pipe, wait
from pathlib import Path
from typing import TYPE_CHECKING, Any

from vsync.errors import ConfigError, VsyncError
from vsync.helpers.logs import CLOSE_S, get_logger, receive_records, send_records
from vsync.ipc import socket_channel as ipc
from vsync.ipc.channel import Channel
from vsync.ipc.portability import without_sigpipe
from vsync.ipc.reply import Reply, wait_until
from vsync.runtime.process_setup import set_up_process
from vsync.runtime.thread import STOP_S, LaunchSettings, NodeThread, leave_limit_s
from vsync.transport.config import TransportConfig

if TYPE_CHECKING:
    from vsync.ipc.aio import LoopChannel


START_S = 30.0
LOOK_S = 0.2  #: between two looks whether the parent is there
PROGRAM = "import sys; sys.path[:] = sys.argv[2:]; from vsync.runtime.process import main; main(int(sys.argv[1]))"

_log = get_logger("vsync.node")


class NodeProcess:
    """Has the methods of ``NodeThread``, and raises the same; also ``ConfigError`` for what cannot be in another
    process.

    One thread waits for the child, and all others for that thread: ``Popen.wait`` holds a mutex, for which a signal
    handler that stops the node would wait for ever.
    """

    def __init__(self, settings: LaunchSettings) -> None:
        check_settings(settings)
        self._lock = threading.RLock()  # for ``_control``
        self._ended = Reply()  # with the failure
        self._killed = False
        self._folder = Path(tempfile.mkdtemp(prefix="vsync-node-"))
        path = settings.socket or self._folder / "node.sock"
        self._url = f"unix://{path.absolute()}"
        settings = replace(settings, socket=path, runtime_dir=settings.runtime_dir or self._folder)
        self._control, theirs = Pipe()
        with contextlib.ExitStack() as failed:
            failed.callback(self._clean)
            log, their_log = socket.socketpair()
            self._log_reader = threading.Thread(target=_read_log, args=(log,), name="vsync-child-log", daemon=True)
            with theirs, their_log:
                self._log_reader.start()
                self._process = _start(theirs.fileno(), their_log.fileno())
                self._their_log_fd = their_log.fileno()
            self.pid = self._process.pid
            failed.callback(self._log_reader.join, CLOSE_S)
            failed.callback(self._process.wait)
            failed.callback(self._process.kill)
            self.config = self._started(settings)
            threading.Thread(target=self._await_end, name="vsync-child", daemon=True).start()
            failed.pop_all()

    @property
    def failure(self) -> Exception | None:
        """The last message of the child, or how its process ended."""
        return self._ended.error

    def leave(self) -> None:
        self._order("leave")

    def stop(self, graceful: bool, spent_s: float = 0.0) -> None:
        if graceful:
            self.leave()
            limit = leave_limit_s(self.config) + STOP_S - spent_s
            if not self.wait(limit):
                _log.error("node_does_not_stop", after_s=limit)
        if not self._ended.settled:
            self._killed = True
            self._process.kill()
            self.wait(None)
        self._clean()

    def is_calling(self) -> bool:
        return False

    def record(self, reason: str) -> None:
        self._order("record", reason)

    def wait(self, timeout: float | None) -> bool:
        return wait_until(self._ended.done, timeout, self._ended)

    def channel(self, name: str) -> Channel:
        return ipc.connect(self._url, name)

    async def _async_channel(self, name: str) -> LoopChannel:
        from vsync.ipc.aio import connect

        return await connect(self._url, name)

    def _order(self, *words: str) -> None:
        with self._lock, contextlib.suppress(OSError):  # it has ended
            without_sigpipe(self._control.send, words)

    def _started(self, settings: LaunchSettings) -> Any:
        """Return the configuration that the child reports. Raises what the child failed with."""
        try:
            log = self._their_log_fd, _log_level()
            without_sigpipe(self._control.send, (settings, os.getpid(), str(self._folder), log))
            if not self._control.poll(START_S):
                raise VsyncError(f"the node's process did not start within {START_S:g} s")
            answer = self._control.recv()
        except (EOFError, OSError):
            code = self._process.wait()
            raise VsyncError(f"the node's process exited with code {code} during startup") from None
        if isinstance(answer, Exception):
            raise answer
        return answer

    def _await_end(self) -> None:
        """Wait for the child, and read its last message. Without one it has failed.

        Its exit code says less: in a program that ignores SIGCHLD it is always 0.
        """
        told: list[Exception | None] = []
        with contextlib.suppress(EOFError, OSError):
            told.append(self._control.recv())
        code = self._process.wait()
        self._log_reader.join(CLOSE_S)
        how = f"with code {code}" if code else "unexpectedly"
        failure = None if self._killed else VsyncError(f"the node's process exited {how}")
        if failure is not None and not told:  # otherwise the child has logged it
            _log.critical("node_failed", error=str(failure))
        self._ended.settle(None, told[0] if told else failure)
        with self._lock:
            self._control.close()

    def _clean(self) -> None:
        with self._lock:
            self._control.close()
        shutil.rmtree(self._folder, ignore_errors=True)


def _read_log(log: socket.socket) -> None:
    with log, log.makefile("rb") as lines:
        receive_records(lines)


def _start(control_fd: int, log_fd: int) -> subprocess.Popen[bytes]:
    """Start a Python that finds the same modules."""
    command = [sys.executable, "-P", "-c", PROGRAM, str(control_fd), *sys.path]
    quiet, fds = subprocess.DEVNULL, [control_fd, log_fd]
    try:
        return subprocess.Popen(command, stdin=quiet, stdout=quiet, pass_fds=fds, start_new_session=True)
    except OSError as e:
        raise VsyncError(f"the node's process ({sys.executable}) cannot be started: {e}") from e


def check_settings(settings: LaunchSettings) -> None:
    """Raise ``ConfigError`` for settings that cannot be passed to another process."""
    if settings.services is not None:
        raise ConfigError("process=True: services= cannot be given, because the node loads the installed services")
    if not isinstance(settings.transport, TransportConfig):
        raise ConfigError("process=True: transport= must be a TransportConfig, not an open transport")


def _log_level() -> int:
    """Return what the child sends. This process filters it, so the program may lower its level to INFO later."""
    names = [name for name in logging.root.manager.loggerDict.copy() if name.partition(".")[0] == "vsync"]
    return min(logging.INFO, *(logging.getLogger(name).getEffectiveLevel() for name in names))


# -- in the child


def main(control_fd: int) -> None:
    """The child's program."""
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    os.set_inheritable(control_fd, False)
    with Connection(control_fd) as control:
        settings, parent, folder, (log_fd, level) = control.recv()
        os.set_inheritable(log_fd, False)
        os.set_blocking(log_fd, True)  # gevent creates sockets that are not
        send_records(log_fd, level)
        set_up_process()
        try:
            try:
                node = NodeThread(settings)
            except Exception as e:  # noqa: BLE001 - raised again at the other end
                _tell(control, _sendable(e))
                return
            _tell(control, node.config)
            _obey(node, control, parent)
            node.stop(graceful=True)
            _tell(control, _sendable(node.failure))
        finally:
            shutil.rmtree(folder, ignore_errors=True)


def _obey(node: NodeThread, control: Connection, parent: int) -> None:
    """Carry out orders until the node or the parent has ended."""
    over, ending = os.pipe()

    def watch() -> None:
        node.wait(None)
        os.close(ending)

    threading.Thread(target=watch, name="vsync-watch", daemon=True).start()
    while os.getppid() == parent:
        ready = wait([control, over], LOOK_S)
        if over in ready:
            return
        if not ready:
            continue
        try:
            order, *how = control.recv()
        except (EOFError, OSError):
            return
        if order == "leave":
            node.leave()
        elif order == "record":
            node.record(*how)


def _tell(control: Connection, what: object) -> None:
    with contextlib.suppress(OSError):  # the parent has ended
        control.send(what)


def _sendable(error: Exception | None) -> Exception | None:
    """Return the exception itself if it can be pickled, otherwise one with its text."""
    try:
        pickle.loads(pickle.dumps(error))
        return error
    except Exception:  # noqa: BLE001 - whatever pickling may raise
        return VsyncError(repr(error))
