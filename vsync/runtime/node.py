"""A node of a cluster in this process: ``vsyncd`` runs one, and a program can embed one."""

from __future__ import annotations

import contextlib
import os
import threading
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self

from vsync.client.client import Client
from vsync.client.events import ClusterView
from vsync.client.group import Group
from vsync.client.session_groups import FINISH_S
from vsync.client.watch import GroupWatch
from vsync.config.file import load, names_state_dir
from vsync.errors import ConfigError, ForkedProcess, NotConnected, RequestFailed, StateDirectoryError, VsyncError
from vsync.helpers.timeouts import seconds_to_wait
from vsync.ipc.channel import Channel
from vsync.ipc.handshake import program_name
from vsync.ipc.portability import require_gil, require_linux
from vsync.runtime.process import NodeProcess, check_settings
from vsync.runtime.storage.state_directory import DirectoryInUse
from vsync.runtime.thread import LaunchSettings, NodeThread
from vsync.service import Service
from vsync.transport import Transport
from vsync.transport.config import TransportConfig
from vsync.types.views import ClusterConfig

if TYPE_CHECKING:
    from vsync.cluster.seeds.embedded import Seeded
    from vsync.cluster.seeds.supervisor import Supervisor
    from vsync.ipc.aio import LoopChannel


RECORDER_BYTES = 16 << 20
JOIN_S = 120.0
_ONE_PROCESS = (
    "only one process can run this node: stop the other one, or, if both are workers of one server, start the "
    "node with socket= in their parent process and connect the workers to that socket (see docs/embedding.md)"
)


class Node:
    """A cluster node that is embedded in this program, in place of a separate daemon.

    The constructor does not start the node. Use it as a context manager, as in
    ``with vsync.Node(config="cluster.toml", name="a") as node``, or call :meth:`~vsync.Node.start`. ``async with``
    does the same without blocking the event loop. A node can be started only once. Its methods are thread-safe.

    With ``seeds``, the node finds its cluster by itself, as ``vsync up`` does:
    ``vsync.Node(seeds="shop.internal", expect=3, state_dir="state")``. See ``docs/embedding.md``. If the
    cluster has removed such a node, it joins again, and lock clients and replicas continue in new sessions.

    The ring runs in a dedicated thread, which never runs user code. CPU-bound threads of this program compete with
    that thread for the GIL, and so delay all nodes of the cluster. ``process=True`` avoids this; see
    ``docs/embedding.md``.

    Args:
        name: Which of the configured nodes this is. The default is the node that the configuration specifies.
            With ``seeds``, it is the name of a new node, and the default is the host name.
        config: A :class:`~vsync.ClusterConfig`, or the path of a configuration file. It is required unless you
            pass ``seeds``. With ``seeds``, it can only be a file without ``[[nodes]]``.
        transport: A :class:`~vsync.TransportConfig`, or an open transport, which the node will close. The default
            comes from the configuration file. With a ``ClusterConfig``, the default is ZeroMQ without a key,
            which is accepted only for a single node.
        state_dir: The directory for ring IDs, job records, counters, lockspaces and replicated states. The default
            is the one that the configuration file names. Without either, the node stores nothing. Unless most nodes
            have one, locks work, but job records, counters and replicated states are refused (``no_state_dir``).
        temporary: Let the only node of a cluster keep such data in memory, and lose it when it stops, as in a test.
            You cannot combine this with a state directory. It has no effect in a cluster of several nodes.
        services: The services to run. The default is all services installed as ``vsync.services`` entry points.
        socket: The path of a Unix socket on which to serve other processes, if any.
        runtime_dir: The directory for the files through which those processes read their lease. The default is the
            directory of ``socket``, or a temporary directory with ``process=True``.
        recorder_bytes: The memory for the flight recorder, 16 MiB by default. 0 disables the recorder. Writing a
            recording requires a state directory.
        process: Run the ring in a child process, which exits when this process does. In that case, you cannot pass
            ``services`` or an open transport.
        seeds: The addresses of the other hosts, or a DNS name that has them all, as ``HOST[:PORT]``. This requires
            ``state_dir``. The following arguments apply only together with it.
        expect: The number of hosts that may found a new cluster, and the fewest voters that automatic changes
            leave. By default, the node only joins an existing cluster.
        voters: How many nodes have a vote; further members stand by. It is set when the cluster is founded, and
            by default every node votes.
        no_vote: Never give this node a vote. Three other nodes must be able to vote.
        secret: The join secret that all hosts share. The default is the environment variable ``VSYNC_SECRET``.
        address: The address at which other nodes reach this one, or one for each network. The default is the
            address from which this host reaches its seeds.
        remove_after: After how many seconds of absence the cluster removes a node. It is set when the cluster is
            founded, and the default is never.
        leave_on_stop: Leave the cluster for good in :meth:`~vsync.Node.stop`, if ``expect`` voters remain.
        join_timeout: How many seconds :meth:`~vsync.Node.start` waits for the seeds. ``None`` waits forever.

    Raises:
        ConfigError: The configuration is missing or invalid.
    """

    def __init__(
        self,
        name: str | None = None,
        config: ClusterConfig | str | os.PathLike[str] | None = None,
        *,
        transport: Transport | TransportConfig | None = None,
        state_dir: str | os.PathLike[str] | None = None,
        temporary: bool = False,
        services: Sequence[Service] | None = None,
        socket: str | os.PathLike[str] | None = None,
        runtime_dir: str | os.PathLike[str] | None = None,
        recorder_bytes: int = RECORDER_BYTES,
        process: bool = False,
        seeds: str | Sequence[str] | None = None,
        expect: int | None = None,
        voters: int | None = None,
        no_vote: bool = False,
        secret: str | None = None,
        address: str | Sequence[str] | None = None,
        remove_after: float | None = None,
        leave_on_stop: bool = False,
        join_timeout: float | None = JOIN_S,
    ) -> None:
        require_linux("a node")
        require_gil()
        self._seeded: Seeded | None = None
        if seeds is not None:
            from vsync.cluster.seeds.embedded import Seeded, wishes_of

            wishes = wishes_of(seeds, expect, secret, name, address, remove_after, leave_on_stop, voters, no_vote)
            self._seeded = Seeded(wishes, config, transport, state_dir, seconds_to_wait(join_timeout))
            config, transport, state_dir = self._seeded.provisional, None, self._seeded.state_dir
        elif (
            leave_on_stop
            or no_vote
            or any(each is not None for each in (expect, voters, secret, address, remove_after))
        ):
            raise ConfigError(
                "expect, voters, no_vote, secret, address, remove_after and leave_on_stop apply only with seeds="
            )
        if config is None:
            raise ConfigError("a node needs a configuration: config=ClusterConfig(...) or the path of a file")
        if isinstance(config, ClusterConfig):
            #: The cluster configuration that this node uses. With ``seeds``, it is provisional until the start.
            self.config, chosen = _named(config, name), TransportConfig()
        else:
            settings = load(config, name, state_dir=state_dir)
            if state_dir is None and (settings.managed or names_state_dir(config)):
                state_dir = settings.daemon.state_dir
            self.config, chosen = settings.cluster, settings.transport
        if temporary and state_dir is not None:
            raise ConfigError(f"a temporary node stores nothing: omit temporary=True, or the state_dir {state_dir}")
        self._settings = LaunchSettings(
            self.config,
            transport if transport is not None else chosen,
            state_dir,
            services,
            Path(socket) if socket is not None else None,
            Path(runtime_dir) if runtime_dir is not None else None,
            recorder_bytes,
            temporary,
        )
        if process and seeds is not None:  # the node is launched only after the host has joined
            check_settings(self._settings)
        self._how = NodeProcess if process else NodeThread
        self._running: NodeThread | NodeProcess | Supervisor | None = None
        self._client: dict[None, Client] = {}  #: at most one. No mutex guards it, as a signal handler may use it
        self._joined: dict[Client, None] = {}  #: the open sessions of ``join``
        self._pid = os.getpid()  #: of the process that has started it
        self._stopping = False  #: the program has called ``leave`` or ``stop`` since the start began

    @property
    def name(self) -> str:
        """The node's name in its cluster."""
        return self.config.name(self.config.node)

    @property
    def pid(self) -> int:
        """The ID of the process in which the ring runs, or 0 before the node is started."""
        return self._running.pid if self._running else 0

    @property
    def failure(self) -> Exception | None:
        """The exception that made the node fail, or ``None`` if it has not failed."""
        return self._own.failure if self._own else None

    def start(self) -> Self:
        """Open the state directory, the transport and the socket, and start looking for the other nodes.

        The call does not wait for a view. With ``seeds``, it waits until this host has founded or joined a cluster.
        If it fails, nothing is left open, and you may call it again.

        Returns:
            This node.

        Raises:
            ConfigError: The configuration is invalid.
            StateDirectoryError: The state directory cannot be used.
            TransportError: The transport or the socket cannot be opened.
            TimeoutError: The seeds have not admitted this host within ``join_timeout``. The message says why.
            NotConnected: The node was stopped, or uvicorn was told to exit, during the wait for the seeds.
            VsyncError: The node has been started before.
        """
        if self._running is not None:
            raise VsyncError("a Node can be started only once; create a new one")
        self._pid, self._stopping = os.getpid(), False
        try:
            self._start()
        except DirectoryInUse as e:
            raise StateDirectoryError(f"{e.fact}; {_ONE_PROCESS}") from None
        return self

    def _start(self) -> None:
        if self._seeded is None:
            self._running = self._launch(self._settings)
            self._catch_up_with_stop()
            return
        self._running = supervisor = self._seeded.supervise(self._settings, self._launch)
        try:
            self._catch_up_with_stop()
            self._seeded.wait_for_node(supervisor)
        except BaseException:
            supervisor.stop(graceful=True)
            self._running = None  # as after any failed start, the program may try again
            raise

    def _catch_up_with_stop(self) -> None:
        """A signal handler or another thread may have called ``stop`` before there was anything to stop."""
        if self._stopping:
            self.stop()

    def _launch(self, settings: LaunchSettings) -> NodeThread | NodeProcess:
        running = self._how(settings)
        self.config = running.config
        return running

    def leave(self) -> None:
        """Start leaving the ring, and return immediately. Calling this method again has no effect.

        Call :meth:`~vsync.Node.stop` to wait until the node has left.
        """
        self._stopping = True
        if self._own is not None:
            self._own.leave()

    def stop(self, graceful: bool = True) -> None:
        """Leave the ring and close all sessions. Calling this method again has no effect.

        Args:
            graceful: First pass pending group messages to the other nodes, and tell them that this node is leaving.
                This takes milliseconds, or one lease if a lock holder is paused. After two leases plus 5 seconds,
                the node stops regardless.

        Raises:
            NotConnected: Pending messages could not be passed to the other nodes. The node stops nevertheless.
        """
        self._stopping = True
        if (running := self._own) is None:
            return
        try:
            if graceful and not running.is_calling():
                self._finish_sending()
        finally:
            running.stop(graceful)

    def _finish_sending(self) -> None:
        senders = [client for client in self._joined.copy() if client._finish_sending()]
        try:
            for client in senders[:1]:
                client.channel.call("group", "flush", {}, FINISH_S)
        except (TimeoutError, RequestFailed):
            raise NotConnected(
                "the node stopped before the other nodes received all messages; some may be lost"
            ) from None
        except NotConnected:
            pass  # another thread has left that group, or stopped the node

    def record(self, reason: str) -> None:
        """Write the flight recording to the state directory. The name of the file is logged.

        Args:
            reason: Why the recording is being written.
        """
        if self._own is not None:
            self._own.record(reason)

    def wait(self, timeout: float | None = None) -> bool:
        """Wait until the node has stopped, for any reason.

        Args:
            timeout: How many seconds to wait. ``None`` waits forever.

        Returns:
            ``True`` if the node is not running, or ``False`` if the timeout expired.
        """
        return self._own is None or self._own.wait(seconds_to_wait(timeout))

    def _is_running(self) -> bool:
        """For clients: true if the node has been started, has not failed, and is not stopping."""
        running = self._own
        return running is not None and not (self._stopping or running.failure or running.wait(0))

    def _rejoins(self) -> bool:
        """For clients: true if the node is running, and joins its cluster again after a removal."""
        return self._seeded is not None and self._is_running()

    def channel(self, name: str = "embedded") -> Channel:
        """Open a session with this node, for calls to a service of your own.

        Args:
            name: The name of the session.

        Returns:
            A channel with ``call(service, verb, args)``, ``on_push(service, handler)`` and ``close()``.

        Raises:
            NotConnected: The node is not running.
        """
        return self._started().channel(name)

    async def _async_channel(self, name: str = "embedded") -> LoopChannel:
        """As ``channel``, for the running event loop. It needs no thread, and is used in that loop only."""
        return await self._started()._async_channel(name)

    def status(self) -> dict[str, Any]:
        """Return the node's status, in the format of ``vsync status --json``.

        Raises:
            NotConnected: The node is not running.
        """
        return self._own_client().status()

    def reload_keys(self, force: bool = False) -> None:
        """Load the cluster keys that the configuration file currently names, like ``vsync keys reload``.

        Args:
            force: Reload even if this node would lose contact with other nodes, and possibly lose its locks.

        Raises:
            RequestFailed: The reload was refused, and the node keeps its previous keys.
            NotConnected: The node is not running.
        """
        with Client(self.channel("node")) as client:
            client.channel.call("node", "reload_keys", {"force": bool(force)})

    def views(self) -> Iterator[ClusterView]:
        """Return a blocking iterator that yields the current view of the cluster, and then every new view.

        Raises:
            NotConnected: The node is not running. The iterator also raises this when the node stops.
        """
        return self._own_client().views()

    def join(
        self,
        group: str,
        data: bytes | str | None = None,
        *,
        permissions: int | None = None,
        receive: bool = True,
        timeout: float | None = None,
    ) -> Group:
        """Join a process group in a new session. See :meth:`vsync.Client.join` for the arguments and exceptions."""
        client = Client._for_one_group(self.channel(program_name()))
        self._joined[client] = None
        client.channel.on_close(lambda _: self._forget(client))
        try:
            return client.join(group, data, permissions=permissions, receive=receive, timeout=timeout)
        except BaseException:
            client.close()  # which undoes the join immediately
            raise

    def watch(self, group: str) -> GroupWatch:
        """Watch a process group in a new session. See :meth:`vsync.Client.watch` for the result and exceptions."""
        return Client._for_one_group(self.channel()).watch(group)

    def _forget(self, client: Client) -> None:
        self._joined.pop(client, None)

    @property
    def _own(self) -> NodeThread | NodeProcess | Supervisor | None:
        """The running node, if this process started it, and not one that has forked this one."""
        return self._running if os.getpid() == self._pid else None

    def _started(self) -> NodeThread | NodeProcess | Supervisor:
        if self._running is None:
            raise NotConnected("the node has not been started")
        if os.getpid() != self._pid:
            raise ForkedProcess(f"this node runs in process {self._pid}; start a new node in the child process")
        return self._running

    def _own_client(self) -> Client:
        self._started()
        if not self._client:
            new = Client(self.channel("node"))
            if self._client.setdefault(None, new) is not new:
                new.close()
            elif self._seeded is not None:  # the host may join again as a different node
                new.channel.on_close(lambda _: self._client.clear())
        return self._client.get(None) or self._own_client()

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, kind: object = None, *_: object) -> None:
        with contextlib.suppress(*([VsyncError] if kind else [])):
            self.stop()

    async def __aenter__(self) -> Self:
        """Start the node without blocking the event loop. A cancelled start leaves no node running."""
        import asyncio  # a node does not need it

        loop, has_returned = asyncio.get_running_loop(), threading.Event()

        def start() -> None:
            try:
                self.start()
            finally:
                has_returned.set()

        def undo() -> None:  # in a thread, because the task may be cancelled again
            while not has_returned.wait(0.05):  # ``start`` may not have begun yet, and would forget a ``stop``
                self.__exit__(True)
            self.__exit__(True)

        try:
            await asyncio.shield(loop.run_in_executor(None, start))
        except asyncio.CancelledError:
            await asyncio.shield(loop.run_in_executor(None, undo))
            raise
        return self

    async def __aexit__(self, kind: object = None, *_: object) -> None:
        import asyncio

        await asyncio.shield(asyncio.get_running_loop().run_in_executor(None, self.__exit__, kind))


def post_to_ring(node: Node, call: Callable[[], None]) -> None:
    """Let the ring's thread call ``call``, which must not block. Raises ``NotConnected``."""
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
