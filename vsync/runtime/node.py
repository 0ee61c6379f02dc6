"""A node of a cluster in this process: ``vsyncd`` runs one, and a program can embed one."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self

from vsync.client.client import Client
from vsync.client.events import ClusterView
from vsync.client.group import Group
from vsync.client.session_groups import FINISH_S
from vsync.client.watch import GroupWatch
from vsync.config.file import load
from vsync.errors import ConfigError, ForkedProcess, NotConnected, RequestFailed, VsyncError
from vsync.helpers.timeouts import seconds_to_wait
from vsync.ipc.channel import Channel
from vsync.ipc.portability import require_linux
from vsync.ipc.socket_channel import program_name
from vsync.runtime.process import NodeProcess
from vsync.runtime.thread import LaunchSettings, NodeThread
from vsync.service import Service
from vsync.transport import Transport
from vsync.transport.config import TransportConfig
from vsync.types import ClusterConfig

if TYPE_CHECKING:
    from vsync.ipc.aio import LoopChannel

__all__ = ["Node", "post_to_ring"]

RECORDER_BYTES = 16 << 20


class Node:
    """A node inside this program. Its ring runs on a thread of its own; no user code runs there.

    * ``config``: a ``ClusterConfig`` or the path of a configuration file
    * ``name``: which of its nodes this is; default: the one that the configuration names
    * ``transport``: a ``TransportConfig`` (kind, key), or an open transport, which the node closes; default: what
      the file says, for a ``ClusterConfig`` ZeroMQ without a key
    * ``state_dir``: where ring ids and incarnations are kept. Without it they are lost at the end, which is for
      tests and for nodes that hold nothing
    * ``services``: default: those that are installed (``vsync.services`` entry points)
    * ``socket``: a path at which to serve other processes
    * ``recorder_bytes``: memory of the flight recorder, which needs a state directory to write to; 0 turns it off

    Threads of this program that compute keep the interpreter busy. The ring has to wait for it, and all nodes with
    it. With ``process=True`` the ring is in a child process (docs/embedding.md), which ends when this one does.
    Then ``transport`` cannot be an open one, and ``services`` cannot be given.

    Thread-safe. Usable once, as a context manager: ``with vsync.Node(config="cluster.toml", name="a") as node``.
    """

    def __init__(
        self,
        name: str | None = None,
        config: ClusterConfig | str | os.PathLike[str] | None = None,
        *,
        transport: Transport | TransportConfig | None = None,
        state_dir: str | os.PathLike[str] | None = None,
        services: Sequence[Service] | None = None,
        socket: str | os.PathLike[str] | None = None,
        runtime_dir: str | os.PathLike[str] | None = None,
        recorder_bytes: int = RECORDER_BYTES,
        process: bool = False,
    ) -> None:
        """Raises ``ConfigError``; opens nothing yet."""
        require_linux("a node")
        if config is None:
            raise ConfigError("a node needs a configuration: config=ClusterConfig(...) or the path of a file")
        if isinstance(config, ClusterConfig):
            self.config, chosen = _named(config, name), TransportConfig()
        else:
            settings = load(config, name, state_dir=state_dir)
            if state_dir is None and settings.managed:  # without its record it could begin a second cluster
                state_dir = settings.daemon.state_dir
            self.config, chosen = settings.cluster, settings.transport
        self._settings = LaunchSettings(
            self.config,
            transport if transport is not None else chosen,
            state_dir,
            services,
            Path(socket) if socket is not None else None,
            Path(runtime_dir) if runtime_dir is not None else None,
            recorder_bytes,
        )
        self._how = NodeProcess if process else NodeThread
        self._running: NodeThread | NodeProcess | None = None
        self._client: dict[None, Client] = {}  #: at most one. No mutex guards it, as a signal handler may use it
        self._joined: dict[Client, None] = {}  #: the open sessions of ``join``
        self._pid = os.getpid()  #: of the process that has started it

    @property
    def name(self) -> str:
        """The node's name in its cluster."""
        return self.config.name(self.config.node)

    @property
    def pid(self) -> int:
        """Of the process that its ring is in; 0 before the start."""
        return self._running.pid if self._running else 0

    @property
    def failure(self) -> Exception | None:
        """Why the node died, if it did."""
        return self._own.failure if self._own else None

    def start(self) -> Self:
        """Open state directory, transport and socket, and begin to look for the other nodes. Returns at once.

        Raises ``ConfigError``, ``StateDirectoryError``, ``TransportError``; nothing is left open then.
        """
        if self._running is not None:
            raise VsyncError("a Node can be started once; make another one")
        self._pid = os.getpid()
        self._running = self._how(self._settings)
        self.config = self._running.config
        return self

    def leave(self) -> None:
        """Begin to leave the ring, and return; ``stop`` waits for the end. Idempotent."""
        if self._own is not None:
            self._own.leave()

    def stop(self, graceful: bool = True) -> None:
        """Leave the ring and end all sessions. Idempotent.

        ``graceful``: tell the other nodes first, which takes milliseconds, or a lease if a holder of a lock is
        stopped. After two leases and 5 s the node ends without that. Messages that were sent to groups go to the
        other nodes first; if that fails, the node ends and this raises ``NotConnected``.
        """
        if (running := self._own) is None:
            return
        try:
            if graceful and not running.is_calling():
                self._finish_sending()
        finally:
            running.stop(graceful)

    def _finish_sending(self) -> None:
        senders = [client for client in self._joined.copy() if client.finish_sending()]
        try:
            for client in senders[:1]:
                client.channel.call("group", "flush", {}, FINISH_S)
        except (TimeoutError, RequestFailed):
            raise NotConnected(
                "the node has stopped before the others had all messages; some may be lost"
            ) from None
        except NotConnected:
            pass  # another thread has left that group, or stopped the node

    def record(self, reason: str) -> None:
        """Write what the flight recorder has into the state directory. The log names the file."""
        if self._own is not None:
            self._own.record(reason)

    def wait(self, timeout: float | None = None) -> bool:
        """Wait until the node has ended, for whatever reason. Return false after ``timeout`` seconds."""
        return self._own is None or self._own.wait(seconds_to_wait(timeout))

    def channel(self, name: str = "embedded") -> Channel:
        """Open a session with this node. Raises ``NotConnected`` when it is not running."""
        return self._started().channel(name)

    async def async_channel(self, name: str = "embedded") -> LoopChannel:
        """As ``channel``, for the running event loop. It needs no thread, and is used in that loop only."""
        return await self._started().async_channel(name)

    def status(self) -> dict[str, Any]:
        """Return the status, as ``vsync status --json`` shows it. Raises ``NotConnected``."""
        return self._own_client().status()

    def reload_keys(self, force: bool = False) -> None:
        """Use the cluster keys that the configuration file names now, as ``vsync keys reload`` does.

        Raises ``RequestFailed`` if they stay as they were, ``NotConnected``.
        """
        with Client(self.channel("node")) as client:
            client.channel.call("node", "reload_keys", {"force": bool(force)})

    def views(self) -> Iterator[ClusterView]:
        """Return the views of the cluster: the current one first, then every change. The end raises
        ``NotConnected``.
        """
        return self._own_client().views()

    def join(
        self,
        group: str,
        data: bytes | str | None = None,
        *,
        permissions: int | None = None,
        timeout: float | None = None,
    ) -> Group:
        """Join a named group as ``Client.join`` does, in a session of its own. Raises ``NotConnected``."""
        client = Client(self.channel(program_name()), owned=True)
        self._joined[client] = None
        client.channel.on_close(lambda _: self._forget(client))
        return client.join(group, data, permissions=permissions, timeout=timeout)

    def watch(self, group: str) -> GroupWatch:
        """Watch a named group as ``Client.watch`` does, in a session of its own. Raises ``NotConnected``."""
        return Client(self.channel(), owned=True).watch(group)

    def _forget(self, client: Client) -> None:
        self._joined.pop(client, None)

    @property
    def _own(self) -> NodeThread | NodeProcess | None:
        """The running node, if this process started it, and not one that has forked this one."""
        return self._running if os.getpid() == self._pid else None

    def _started(self) -> NodeThread | NodeProcess:
        if self._running is None:
            raise NotConnected("the node has not been started")
        if os.getpid() != self._pid:
            raise ForkedProcess(f"this node runs in process {self._pid}; start another one in the child")
        return self._running

    def _own_client(self) -> Client:
        self._started()
        if not self._client:
            new = Client(self.channel("node"))
            if self._client.setdefault(None, new) is not new:
                new.close()
        return self._client[None]

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, kind: object = None, *_: object) -> None:
        with contextlib.suppress(*([VsyncError] if kind else [])):
            self.stop()


def post_to_ring(node: Node, call: Callable[[], None]) -> None:
    """For ``vsyncd``: let the ring's thread call ``call``, which must not block. Raises ``NotConnected``."""
    running = node._started()
    assert isinstance(running, NodeThread)
    running.post(call)


def _named(config: ClusterConfig, name: str | None) -> ClusterConfig:
    if name is not None:
        peer = next((p for p in config.peers if p.name == name), None)
        if peer is None:
            raise ConfigError(f"node {name!r} is not among {', '.join(p.name for p in config.peers)}")
        config = replace(config, node=peer.node)
    if config.peer(config.node) is None:
        raise ConfigError(f"node {config.node} is not among the configured nodes")
    return config
