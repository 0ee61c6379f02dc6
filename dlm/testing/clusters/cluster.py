"""What a test can do to a cluster, in memory or of daemons."""

from __future__ import annotations

import contextlib
import math
import os
import tempfile
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path
from typing import Any, Self, TypeVar, Unpack

import dlm
from dlm.client.client import ClientOptions
from dlm.recipes.by_name import everything_named, with_fence
from dlm.types.names import name_bytes
from vsync.config.file import load
from vsync.config.plugins import load_services
from vsync.flows.flow import run
from vsync.runtime.storage.ring_note import RingNote
from vsync.testing.local_cluster import ClusterError, LocalCluster

MAX_NODES = 16
LOG_LINES = 10  #: of each node in a report
WAIT_S = 30.0
SETTLE_S = 90.0  #: by the cluster's clock, and some leases more
STEP_S = 0.05
POLL_S = 0.002
CONFIRM_S = 0.2  #: of real time for a holder to confirm a break; then its lease is made to pass
_LONGEST_FOLDER = 70  #: bytes; the path of a socket may have 107, and 103 on macOS
_PASSING = ("catch-up", "transfer", "lease", "horizon")  #: why grants may wait after a view change
_T = TypeVar("_T")


class Cluster(ABC):
    """The base class of the test clusters, with methods for connecting clients and injecting faults.

    Entering the ``with`` block starts the nodes and points ``$VSYNC_URL`` at node ``a``. Methods that inject a
    fault do not wait for its consequences; call ``settle`` for that. Only one thread at a time may inject
    faults, but any thread may use the clients.

    The cluster has the defaults of a real one. So a lock that has been held for two seconds continues after a
    crash, a stall or a partition, unless somebody has requested it. Fencing tokens exceed those of the test
    clusters that this user has run before on this host.

    A ``node`` argument is the name of a node, and an unknown name raises ``ValueError``. Using the cluster outside
    its ``with`` block raises ``ClusterError``.

    Args:
        nodes: The number of nodes, from 1 to 16. They are named ``a``, ``b``, ``c`` and so on.
        config: TOML text to append to the configuration file of each node.

    Raises:
        ValueError: ``nodes`` is not an integer from 1 to 16.
        TypeError: ``config`` is not a string.
    """

    def __init__(self, nodes: int = 3, *, config: str = "") -> None:
        if type(nodes) is not int or not 1 <= nodes <= MAX_NODES:
            raise ValueError(f"nodes must be a number from 1 to {MAX_NODES}, not {nodes!r}")
        if not isinstance(config, str):
            raise TypeError(f"config must be a string of TOML tables, not {type(config).__name__}")
        #: The names of the nodes.
        self.nodes: tuple[str, ...] = tuple(chr(ord("a") + index) for index in range(nodes))
        self._config = config
        self._sides = [set(self.nodes)]
        self._paused: set[str] = set()
        self._clients: list[tuple[str, dlm.Client]] = []
        self._faults: list[str] = []
        self._used = self._open = False
        self._was_killed = False  #: the node that went down last

    def __enter__(self) -> Self:
        if self._used:
            raise ClusterError("a cluster can be started only once; create a new one")
        self._used = self._open = True
        with contextlib.ExitStack() as stack:
            stack.callback(setattr, self, "_open", False)
            short = None if len(tempfile.gettempdirb()) <= _LONGEST_FOLDER else "/tmp"
            self._configure(Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="dlm-", dir=short))))
            stack.enter_context(self.on("a"))
            # Tokens begin with the ring number, and tests often share a database that remembers the highest token.
            note = RingNote(self._configs["a"])
            self._start(stack, note.start_seq())
            stack.callback(lambda: note.write(self._last_ring()))
            stack.callback(self._close_clients)
            self.settle()
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    # -- clients

    def url(self, node: str = "a") -> str:
        """Return the URL of ``node``, which any client or command on this host can use."""
        self._check(node)
        return self._local[node].url

    def connect(self, node: str = "a", **options: Unpack[ClientOptions]) -> dlm.Client:
        """Return a client that is connected to ``node``, and is closed when the cluster stops.

        ``options`` are the keyword arguments of :class:`dlm.Client`.
        """
        client = dlm.connect(self.url(node), **options)
        self._clients.append((node, client))
        self._check()  # a cluster that has failed meanwhile has not closed this client, which would wait forever
        return client

    def async_client(self, node: str = "a", **options: Unpack[ClientOptions]) -> dlm.AsyncClient:
        """Return an asyncio client for ``node``. Open it with ``async with``.

        ``options`` are the keyword arguments of :class:`dlm.AsyncClient`.
        """
        return dlm.AsyncClient(self.url(node), **options)

    @contextlib.contextmanager
    def on(self, node: str) -> Iterator[None]:
        """Point ``$VSYNC_URL`` at ``node`` during a ``with`` block, for all threads and for new processes."""
        with environment("VSYNC_URL", self.url(node)):
            yield

    # -- faults

    def partition(self, *sides: str | Iterable[str]) -> None:
        """Partition the network, replacing any previous partition. Clients can still reach their own nodes.

        Args:
            *sides: Each side is a node name or a collection of names. Any remaining nodes form one more side.

        Raises:
            ValueError: A node is on more than one side, or all nodes are on the same side.
        """
        groups = [{side} if isinstance(side, str) else set(side) for side in sides]
        named = [node for group in groups for node in group]
        self._check(*named)
        if len(named) != len(set(named)):
            raise ValueError("a node can be on one side only")
        groups = [group for group in (*groups, set(self.nodes).difference(named)) if group]
        if len(groups) < 2:
            raise ValueError("all nodes are on one side; use heal() to remove a partition")
        self._note("partition " + " | ".join(" ".join(sorted(group)) for group in groups))
        self._sides = groups
        self._cut()

    def heal(self) -> None:
        """Remove the network partition."""
        self._note("heal")
        self._sides = [set(self.nodes)]
        self._cut()

    def kill(self, node: str) -> None:
        """Kill ``node``, as ``kill -9`` does. The contents of its disk are preserved.

        Raises:
            ClusterError: The node is already down.
        """
        self._begin("kill", node, "running", "paused")
        self._was_killed = True
        self._end(self._kill, node)

    def stop(self, node: str) -> None:
        """Stop ``node`` gracefully, as ``systemctl stop`` does.

        Raises:
            ClusterError: The node is down or paused.
        """
        self._begin("stop", node, "running")
        self._was_killed = False
        self._end(self._stop, node)

    def cut_power(self) -> None:
        """Crash all nodes simultaneously. Each disk keeps only the writes that it has finished.

        The nodes stay down until you ``restart`` them. Held locks are lost, whereas the job records, counters,
        lockspaces and replicated states that a client has been told about survive.

        Raises:
            ClusterError: All nodes are already down.
        """
        self._check()
        if not (nodes := [node for node in self.nodes if self._up(node)]):
            raise ClusterError("cannot cut the power: all nodes are down")
        self._note("cut_power")
        self._was_killed = True
        self._end(self._kill, *nodes)

    def restart(self, node: str) -> None:
        """Restart ``node``, killing it first unless it is down, and wait until clients can connect.

        If the only node of a cluster was killed, the call also lets the keep time pass, during which that node
        grants no locks.
        """
        self._check(node)
        if self._up(node):
            self.kill(node)
        self._note(f"restart {node}")
        self._restart(node)
        keep_s = self._configs[node].timing.keep / 1e6
        if keep_s and self._was_killed and len(self.nodes) == 1:  # until then the node grants no lock
            self._advance(keep_s)

    def pause(self, node: str) -> None:
        """Pause ``node``, as SIGSTOP does, so that it responds to neither nodes nor clients.

        Raises:
            ClusterError: The node is down or already paused.
        """
        self._begin("pause", node, "running")
        self._paused.add(node)
        self._pause(node)

    def resume(self, node: str) -> None:
        """Let a paused ``node`` continue, as SIGCONT does.

        Raises:
            ClusterError: The node is not paused.
        """
        self._begin("resume", node, "paused")
        self._paused.discard(node)
        self._resume(node)

    def break_lock(
        self, name: str | bytes, *, space: str = "default", fence: int | None = None
    ) -> tuple[dlm.Holder, ...]:
        """Let the cluster settle, and then do what :meth:`dlm.Client.break_lock` does.

        Args:
            name: The name of a lock or a recipe.
            space: Its lockspace.
            fence: Break only the lock with this fencing token.

        Returns:
            The holders that lost the lock.

        Raises:
            ClusterError: The lock is not held, or no node has quorum.
            ~dlm.InvalidRequest: The name is ambiguous.
        """
        self.settle()
        self._note(f"break_lock {name!r}")
        with ThreadPoolExecutor(1) as thread, self._observer(space) as locks:
            breaking = thread.submit(_break, locks, name, fence)
            wait([breaking], CONFIRM_S)
            while wait([breaking], POLL_S).not_done:  # the caller may be the event loop of the holder
                self._advance(STEP_S)
        if not (holders := breaking.result()):
            raise ClusterError(f"nobody holds lock {name!r} in lockspace {space!r}")
        return holders

    # -- time

    @property
    @abstractmethod
    def now(self) -> float:
        """The number of seconds since the cluster started, by the cluster's clock."""

    def advance(self, seconds: float) -> None:
        """Let ``seconds`` pass on the cluster's clock. With real daemons, this call sleeps.

        The periods of :meth:`dlm.Client.once_per` move by the same time. Registrations and shards last, unless
        their event loop is blocked for ``max_pause``.

        Raises:
            ValueError: ``seconds`` is negative or not finite.
        """
        if not 0 <= seconds < math.inf:
            raise ValueError(f"seconds must be a finite number of at least 0, not {seconds!r}")
        self._note(f"advance {seconds:g} s")
        self._advance(seconds)

    def settle(self) -> None:
        """Let time pass until the cluster has reacted to all faults.

        Afterwards, each side of the network has agreed on one view, a side with quorum grants locks, and the leases
        of all other nodes have expired. The call does not wait for a lock delay, recovery or STONITH.

        Raises:
            ClusterError: The cluster did not settle within 90 seconds plus four leases, by its own clock.
        """
        self._check()
        self._advance(0)
        limit = self.now + SETTLE_S + 4 * self._configs["a"].timing.lease / 1e6
        while missing := next(filter(None, map(self._unsettled, self._sides)), ""):
            if self.now > limit:
                raise ClusterError(f"the cluster did not settle: {missing}\n{self.report()}")
            self._advance(STEP_S)

    def wait_until(self, condition: Callable[[], _T], timeout: float = WAIT_S) -> _T:
        """Poll a function until it returns a true value, and return that value.

        Args:
            condition: The function, which is called without arguments.
            timeout: How many seconds of real time to wait.

        Raises:
            ClusterError: The timeout expired.
        """
        return self._wait(condition, timeout, "the condition did not become true")

    def wait_for_waiters(
        self, name: str | bytes, count: int = 1, *, space: str = "default", timeout: float = WAIT_S
    ) -> None:
        """Wait until requests are queued for a lock, as seen by a node that has quorum.

        Args:
            name: The name of a lock or a recipe.
            count: The minimum number of waiting requests and conversions, standby candidates or awaited shards.
            space: The lockspace of the lock.
            timeout: How many seconds of real time to wait.

        Raises:
            ClusterError: The timeout expired, or no node has quorum.
        """
        failure = f"the number of waiters for lock {name!r} did not reach {count}"
        with self._observer(space) as locks:
            self._wait(lambda: _count_waiters(locks, name) >= count, timeout, failure)

    def report(self) -> str:
        """Return a text that lists the most recent faults and the last lines of each node's log."""
        lines = self._faults[-5 * LOG_LINES :]
        for node in self.nodes:
            lines += [f"node {node} is {self._state(node)}:", *(f"  {line}" for line in self._log(node))]
        return "\n".join(lines)

    # -- details

    def _configure(self, folder: Path) -> None:
        """Write the files of the nodes. Raises ``ConfigError`` before any node starts."""
        self._local = self._files(folder)
        for node in self._local.nodes:
            node.config.write_text(f"{node.config.read_text()}\n{self._config}\n", encoding="utf-8")
        self._configs = {node.name: load(node.config).cluster for node in self._local.nodes}
        load_services(self._configs["a"])

    def _check(self, *nodes: str) -> None:
        if not self._open:
            raise ClusterError("the cluster is not running: use it inside its `with` block or its test")
        for node in nodes:
            if node not in self.nodes:
                raise ValueError(f"there is no node {node!r}; the nodes are {', '.join(self.nodes)}")

    def _state(self, node: str) -> str:
        return "down" if not self._up(node) else "paused" if node in self._paused else "running"

    def _begin(self, verb: str, node: str, *states: str) -> None:
        self._check(node)
        if (state := self._state(node)) not in states:
            raise ClusterError(f"cannot {verb} node {node}: it is {state}")
        self._note(f"{verb} {node}")

    def _note(self, text: str) -> None:
        self._check()
        self._faults.append(f"{self.now:.3f} s  {text}")

    def _end(self, end: Callable[..., None], *nodes: str) -> None:
        sessions = [client._connection.session for at, client in self._clients if at in nodes]
        end(*nodes)
        self._paused.difference_update(nodes)
        failure = f"the sessions of {', '.join(nodes)} did not close"
        self._wait(lambda: all(s.closed for s in sessions if s), WAIT_S, failure)

    def _close_clients(self) -> None:
        for _, client in self._clients:
            client.close()

    def _wait(self, condition: Callable[[], _T], timeout: float, failure: str) -> _T:
        limit = time.monotonic() + timeout
        while not (result := condition()):
            if not time.monotonic() < limit:
                raise ClusterError(f"{failure} within {timeout:g} s")
            time.sleep(POLL_S)
        return result

    def _running(self, side: set[str]) -> list[str]:
        return sorted(node for node in side if self._state(node) == "running")

    def _observer(self, space: str) -> dlm.Client:
        """Return a client in the quorum. Larger sides go first, as a node may not know yet that it is cut off."""
        self._check()
        for side in sorted(map(self._running, self._sides), key=len, reverse=True):
            if side and (status := self._status(side[0])) and status["view"] and status["view"]["primary"]:
                return dlm.connect(self.url(side[0]), space=space, create=False, name="test")
        raise ClusterError("no node has a quorum")

    def _unsettled(self, side: set[str]) -> str:
        """Return what is still to happen on this side; else empty."""
        running, views = self._running(side), set()
        for node in sorted(side & self._paused):
            if self._may_have_lease(node):
                return f"node {node} is paused, and still has a lease"
        for node in running:
            if (status := self._status(node)) is None:
                return f"node {node} does not respond"
            if [row["name"] for row in status["nodes"] if row["state"] == "member"] != running:
                return f"node {node} has no view of {', '.join(running)}"
            locks = status["services"]["dlm"]
            if not status["view"]["primary"]:
                if self._may_have_lease(node):
                    return f"node {node} has no quorum, and still has a lease"
            elif passing := [row["text"] for row in locks["waiting"] if row["for"] in _PASSING]:
                return f"node {node}: {passing[0]}"
            views.add(status["view"]["id"])
        return f"{', '.join(running)} have different views" if len(views) > 1 else ""

    # -- what each kind does in its own way

    @abstractmethod
    def _files(self, folder: Path) -> LocalCluster:
        """Write the usual configuration files, and start nothing."""

    @abstractmethod
    def _start(self, stack: contextlib.ExitStack, start_seq: int) -> None:
        """Start all nodes with ring numbers above ``start_seq``, and put their end on the stack."""

    @abstractmethod
    def _last_ring(self) -> int:
        """Return the highest ring number that a node has stored."""

    @abstractmethod
    def _cut(self) -> None:
        """Let frames pass only within each of ``_sides``."""

    @abstractmethod
    def _kill(self, *nodes: str) -> None:
        """Kill the nodes so that none of them notices the death of another."""

    @abstractmethod
    def _stop(self, node: str) -> None: ...

    @abstractmethod
    def _restart(self, node: str) -> None: ...

    @abstractmethod
    def _pause(self, node: str) -> None: ...

    @abstractmethod
    def _resume(self, node: str) -> None: ...

    @abstractmethod
    def _advance(self, seconds: float) -> None: ...

    @abstractmethod
    def _up(self, node: str) -> bool: ...

    @abstractmethod
    def _may_have_lease(self, node: str) -> bool: ...

    @abstractmethod
    def _status(self, node: str) -> dict[str, Any] | None: ...

    @abstractmethod
    def _log(self, node: str) -> list[str]: ...


@contextlib.contextmanager
def environment(variable: str, value: str) -> Iterator[None]:
    """Set an environment variable during a ``with`` block."""
    before = os.environ.get(variable)
    os.environ[variable] = value
    try:
        yield
    finally:
        os.environ.pop(variable, None)
        if before is not None:
            os.environ[variable] = before


def _count_waiters(locks: dlm.Client, name: str | bytes) -> int:
    """A lock and a recipe with the same name have separate queues, so the longest one counts."""
    return max((len(each.waiters) for each in run(everything_named(locks, name_bytes(name), False))), default=0)


def _break(locks: dlm.Client, name: str | bytes, fence: int | None) -> tuple[dlm.Holder, ...]:
    """Return the holders that lose the lock. A break waits until a parked lock expires, but does not list it."""
    found = with_fence(run(everything_named(locks, name_bytes(name), True)), fence)
    kept = [one for each in found for _, one in each.holders if one.kept]
    return tuple({one.fence: one for one in (*kept, *locks.break_lock(name, fence=fence))}.values())
