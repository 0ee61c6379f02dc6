"""Clients that show the effect of many locks and of failures: they lock all the time, hold many locks, or wait."""

from __future__ import annotations

import contextlib
import itertools
import secrets
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future
from typing import Any, NamedTuple

import dlm
from tests.lab.ring_bench.worker_processes import Handler, Workers
from vsync.errors import VsyncError
from vsync.helpers.clock import boot_us
from vsync.ipc import socket_channel as ipc
from vsync.testing.local_cluster import LocalCluster, LocalNode

KINDS = ("private", "shared")
WAIT_S = 120.0
POLL_S = 0.01
PACE_S = 0.001  #: between two operations of a locker
REMEMBERED = 60_000  #: operations of each kind: those of two minutes at least
BATCH = 100  #: names that are locked together: loading takes long enough
UNDER_WAY = 8  #: such requests at once
PIN = "bench/pin"  #: a name known to all: what is locked together with it becomes shared


def until(condition: Callable[[], object], failure: str, poll_s: float = POLL_S) -> None:
    """Wait until a condition holds. Raises ``VsyncError`` after ``WAIT_S``."""
    limit = time.monotonic() + WAIT_S
    while not condition():
        if time.monotonic() > limit:
            raise VsyncError(f"{failure} after {WAIT_S:g} s")
        time.sleep(poll_s)


def connect_all(stack: contextlib.ExitStack, cluster: LocalCluster) -> dict[str, dlm.Client]:
    """Return a client of each node, when all nodes grant locks immediately.

    Their locks are not kept, because the benchmarks measure how soon a lock passes to the next client.
    """
    clients = {
        node.name: stack.enter_context(contextlib.closing(dlm.connect(node.url, name="bench", keep=False)))
        for node in cluster.nodes
    }
    for client in clients.values():
        client.acquire("bench/ready", timeout=WAIT_S).release(wait=True)
    return clients


def victims(cluster: LocalCluster, rounds: int, tell: Callable[[str], None]) -> Iterator[str]:
    """Give the name of the node to hurt in each round, another one each time."""
    for number in range(rounds):
        victim = cluster.names[number % len(cluster.names)]
        tell(f"round {number + 1} of {rounds}: node {victim}")
        yield victim


class Waiter:
    """A client that waits for a lock, in a thread."""

    def __init__(self, client: dlm.Client, name: str, behind: dlm.Client | None = None) -> None:
        """Request the lock. If ``behind`` is given that client takes it first, and ``held`` is its lock."""
        self.name = name
        self.held = None if behind is None else behind.acquire(name, timeout=WAIT_S)
        self._granted = 0  #: when, in boot-time µs
        self._thread = threading.Thread(target=self._wait, args=(client,), daemon=True)
        self._thread.start()
        if behind is not None:
            until(lambda: behind.contenders(name), f"nobody waits for {name}")

    @property
    def waits(self) -> bool:
        """True until the request has an outcome."""
        return not self._granted and self._thread.is_alive()

    def granted(self) -> int:
        """Return when the lock was granted, in boot-time µs. Raises ``VsyncError`` if it was not."""
        self._thread.join()
        if not self._granted:
            raise VsyncError(f"{self.name} was not granted within {WAIT_S:g} s")
        return self._granted

    def _wait(self, client: dlm.Client) -> None:
        held = client.acquire(self.name, timeout=WAIT_S)
        self._granted = boot_us()
        held.release(wait=True)


class Holder:
    """A session that holds many locks, without an object for each of them."""

    def __init__(self, url: str, space: str = "default") -> None:
        self._channel = ipc.connect(url, "bench")
        self._channel.call("dlm", "space_open", {"space": space}, WAIT_S)
        self._space = space
        self._h = 1
        self.lock([PIN], dlm.Mode.NL.value)

    def lock(self, names: Sequence[str], mode: int, shared: bool = False) -> None:
        """Lock all these names. ``shared``: new names become shared at once, if there is another ``Holder``."""
        under_way: deque[tuple[int, Future[Any]]] = deque()
        for start in range(0, len(names), BATCH):
            rows = [(PIN, dlm.Mode.NL.value)] * shared + [(name, mode) for name in names[start : start + BATCH]]
            request = self._channel.start("dlm", "lock_all", {"h": self._h, "locks": rows, "space": self._space})
            under_way.append((self._h, request))
            self._h += len(rows)
            if len(under_way) == UNDER_WAY:
                self._granted(*under_way.popleft(), shared)
        for each in under_way:
            self._granted(*each, shared)

    def lock_persistent(self, names: Iterable[str]) -> None:
        """Lock these names so that the locks outlast the session."""
        under_way: deque[Future[Any]] = deque()
        for name in names:
            args = {"h": self._h, "name": name, "mode": dlm.Mode.EX.value, "persistent": True, "space": self._space}
            under_way.append(self._channel.start("dlm", "lock", args))
            self._h += 1
            if len(under_way) == BATCH:
                under_way.popleft().result(WAIT_S)
        for request in under_way:
            request.result(WAIT_S)

    def lock_kept(self, names: Sequence[str]) -> None:
        """Lock these names, and have the locks kept. Nobody will resume them."""
        first = self._h
        self.lock(names, dlm.Mode.EX.value, shared=True)  # which is cheaper than a handover of each name
        pins = range(first, self._h, BATCH + 1)
        under_way: deque[Future[Any]] = deque()
        for h in (h for h in range(first, self._h) if h not in pins):
            under_way.append(self._channel.start("dlm", "keep", {"h": h, "secret": secrets.token_bytes(16)}))
            if len(under_way) == BATCH * UNDER_WAY:
                under_way.popleft().result(WAIT_S)
        for request in under_way:
            request.result(WAIT_S)

    def fill(self, prefix: str, count: int) -> list[str]:
        """Lock so many names. Return the second half of them, which are shared."""
        self.lock([f"{prefix}private/{n}" for n in range(count // 2)], dlm.Mode.EX.value)
        shared = [f"{prefix}shared/{n}" for n in range(count - count // 2)]
        self.lock(shared, dlm.Mode.EX.value, shared=True)
        return shared

    def _granted(self, h: int, request: Future[Any], shared: bool) -> None:
        request.result(WAIT_S)
        if shared:  # there is a limit to how many locks one name has
            self._channel.call("dlm", "unlock", {"h": h}, WAIT_S)

    def __enter__(self) -> Holder:
        return self

    def __exit__(self, *error: object) -> None:
        self._channel.close()


class Pauses(NamedTuple):
    """The longest lock and unlock in some time, and what 99 % of them took at most, in µs."""

    longest: int
    p99: int


class Locker(Workers):
    """A process that locks and unlocks all the time at one node, to show pauses. ``with`` starts and ends it.

    It has two names. One is private to its node, as nobody else uses it. The other is ``shared_name``: sessions at
    other nodes have an NL lock on it, so that every operation is an ordered message.
    """

    def __init__(self, node: LocalNode) -> None:
        super().__init__([(_lock_all_the_time, (node.url, node.name))])
        self._name = node.name

    def pauses(self, kind: str, start: int, end: int) -> Pauses:
        """Return the pauses on the name of this kind between two times (boot-time µs) of the last two minutes.

        Raises ``VsyncError`` if there was no operation.
        """
        times = self.ask(0, kind, start, end)
        if times is None:
            raise VsyncError(f"the locker at node {self._name} did not respond")
        return Pauses(*times)


def shared_name(node: str) -> str:
    """Return the name that the locker at this node uses and other nodes know."""
    return f"bench/shared/{node}"


@contextlib.contextmanager
def _lock_all_the_time(url: str, node: str) -> Iterator[Handler]:
    """The body of a locker's process."""
    names = {"private": f"bench/private/{node}", "shared": shared_name(node)}
    done: dict[str, deque[tuple[int, int]]] = {kind: deque(maxlen=REMEMBERED) for kind in KINDS}

    def work(locks: dlm.Client) -> None:
        for kind in itertools.cycle(KINDS):
            start = boot_us()
            locks.acquire(names[kind], timeout=WAIT_S, cache=False).release(wait=True)
            done[kind].append((start, boot_us()))
            time.sleep(PACE_S)

    def pauses(kind: str, start: int, end: int) -> tuple[int, int] | None:
        times = sorted(last - first for first, last in done[kind].copy() if last >= start and first <= end)
        return (times[-1], times[len(times) * 99 // 100]) if times else None

    with contextlib.closing(dlm.connect(url, name="locker")) as locks:
        for name in names.values():
            locks.acquire(name, timeout=WAIT_S, cache=False).release(wait=True)
        threading.Thread(target=work, args=(locks,), daemon=True).start()
        yield pauses
