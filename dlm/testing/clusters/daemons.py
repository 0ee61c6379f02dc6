"""``DaemonCluster``: the verbs of a test, carried out on real daemons."""

from __future__ import annotations

import contextlib
import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, cast

from dlm.testing.clusters.cluster import LOG_LINES, Cluster
from vsync.helpers.clock import boot_us
from vsync.ipc import socket_channel
from vsync.ipc.portability import require_linux
from vsync.ring.state_record import StateRecord
from vsync.runtime.loop.leases import STEP_US
from vsync.runtime.storage.state_directory import StateReader
from vsync.testing.local_cluster import LocalCluster, LocalNode


class DaemonCluster(Cluster):
    """A test cluster of real ``vsyncd`` processes, which run on the loopback interface in real time.

    The daemons never outlive this process. See :class:`~dlm.testing.clusters.Cluster` for the arguments.
    """

    @property
    def now(self) -> float:
        """The number of real seconds since the cluster started."""
        return time.monotonic() - self._began

    def _files(self, folder: Path) -> LocalCluster:
        return _Cuttable(len(self.nodes), folder=folder, name="test")

    def _start(self, stack: contextlib.ExitStack, start_seq: int) -> None:
        cast(_Cuttable, self._local).start_seq = start_seq
        require_linux("a cluster of real daemons")
        self._began = time.monotonic()
        self._sessions: dict[str, socket_channel.SocketChannel] = {}  # they show the lease of a paused node, too
        self._parent = stack.enter_context(ThreadPoolExecutor(1))  # a daemon dies with the thread that started it
        stack.callback(self._close)
        self._cut()
        self._launch(*self.nodes)

    def _close(self) -> None:
        for session in self._sessions.values():
            session.close()
        for node in self._local.running:
            self._local.kill(node)

    def _last_ring(self) -> int:
        local = self._local
        records = [StateReader(local.folder / node.name, local.name, node.id).read_record() for node in local.nodes]
        return max((StateRecord.decode(record).ring_seq for record in records if record), default=0)

    def _launch(self, *nodes: str) -> None:
        for node in nodes:
            self._parent.submit(self._local.restart, node).result()
        self._local.wait(lambda: all(map(self._status, nodes)), f"no reply from {', '.join(nodes)}")
        self._sessions |= {node: socket_channel.connect(self.url(node), "test") for node in nodes}

    def _cut(self) -> None:
        for side in self._sides:
            for node in side:
                path = _cuts(self._local[node])
                path.touch()
                with path.open("r+b") as file:  # never shorter, as the daemon has mapped it
                    file.write(bytes([0, *(other not in side for other in self.nodes)]))

    def _kill(self, *nodes: str) -> None:
        for node in nodes:
            self._local.stop(node)
        for node in nodes:
            self._local.kill(node)

    def _stop(self, node: str) -> None:
        self._local.leave(node)

    def _restart(self, node: str) -> None:
        self._launch(node)

    def _pause(self, node: str) -> None:
        self._local.stop(node)
        os.waitid(os.P_PID, self._local[node].pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    def _resume(self, node: str) -> None:
        self._local.cont(node)

    def _advance(self, seconds: float) -> None:
        time.sleep(seconds)

    def _up(self, node: str) -> bool:
        return self._local[node].running

    def _may_have_lease(self, node: str) -> bool:
        return boot_us() < self._sessions[node].lease_deadline()[1] + STEP_US  # other pages may be a step ahead

    def _status(self, node: str) -> dict[str, Any] | None:
        return self._local.status(node)

    def _log(self, node: str) -> list[str]:
        return self._local[node].log.read_text(errors="replace").splitlines()[-LOG_LINES:]


class _Cuttable(LocalCluster):
    start_seq = 0

    def _command(self, node: LocalNode) -> list[str]:
        arguments = str(_cuts(node)), str(self.start_seq), "--config", str(node.config)
        return [sys.executable, "-P", "-m", "dlm.testing.cuttable_daemon", *arguments]


def _cuts(node: LocalNode) -> Path:
    return node.config.with_suffix(".cuts")
