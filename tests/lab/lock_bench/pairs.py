"""The operations that are measured: pairs of lock and unlock, in all the ways that a user has (``WAYS``).

A *pair* is a function without arguments. It is made in the process of its *caller*: a client of ``vsyncd``, a
program with a node in it, or a client of another lock service.
"""

from __future__ import annotations

import contextlib
import itertools
import random
import time
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple

import dlm
from dlm import Mode
from tests.lab.lock_bench.peers.certificate import Tls
from tests.lab.lock_bench.peers.services import Acquire, client_of
from tests.lab.ring_bench.ordering.embedded_ring import configs, joined
from vsync.errors import VsyncError
from vsync.transport.config import TransportConfig

MULTI = 10  #: names of a multi-lock, and of pipelined requests
PATIENCE_S = 10.0
TIMEOUT_S = 60.0  #: Every lock call has a timeout, as in most programs. It is not meant to expire.
PAUSES_S = (0.01, 0.05)  #: the shortest and the longest pause of the sparse load
ENTITIES = 10_000
HOLD_S = 0.001  #: an entity is held for a random time up to this
ENTITY, NEW_NAME, SPARSE = f"{ENTITIES} names", "new name", "every 30 ms"  #: ways that the peers have, too
BATCHES = {f"{size} of {ENTITY}": size for size in (4, 16)}  #: ways, and the names of their pairs

Pair = Callable[[], object]


def same_name(acquire: Acquire, name: str) -> Pair:
    """The same name again and again."""
    return lambda: acquire(name).release()


def new_name(acquire: Acquire, name: str) -> Pair:
    """A name that was never used before."""
    numbers = itertools.count()
    return lambda: acquire(f"{name}-new-{next(numbers)}").release()


def entity(acquire: Acquire, name: str) -> Pair:
    """A random one of the names that all callers use, held for a moment."""
    chance = random.Random(name)

    def pair() -> None:
        held = acquire(f"entity-{chance.randrange(ENTITIES)}")
        time.sleep(chance.random() * HOLD_S)
        held.release()

    return pair


class Sparse:
    """A new name after a pause of 30 ms on average. The figure of this load is the time of ``acquire`` alone."""

    def __init__(self, acquire: Acquire, name: str) -> None:
        self._acquire = acquire
        self._names = (f"{name}-sparse-{number}" for number in itertools.count())
        self._chance = random.Random(name)
        self._times_us: list[float] = []

    def __call__(self) -> None:
        time.sleep(self._chance.uniform(*PAUSES_S))
        name = next(self._names)
        began = time.perf_counter()
        held = self._acquire(name)
        self._times_us.append((time.perf_counter() - began) * 1e6)
        held.release()

    def take_times_us(self) -> list[float]:
        """Return the time of each ``acquire`` since the previous call."""
        times, self._times_us = self._times_us, []
        return times


def with_timeout(client: dlm.Client) -> Acquire:
    """Return the client's ``acquire``, in the form that the clients of the peers have."""
    return partial(client.acquire, timeout=TIMEOUT_S)


def entities(client: dlm.Client, name: str, size: int) -> Pair:
    """So many of them with one ``acquire_all``, held for a moment."""
    chance = random.Random(f"{name}/{size}")

    def pair() -> None:
        names = (f"entity-{number}" for number in chance.sample(range(ENTITIES), size))
        held = client.acquire_all(*names, timeout=TIMEOUT_S)
        time.sleep(chance.random() * HOLD_S)
        held.release()

    return pair


def handle(client: dlm.Client, name: str, cache: bool | None = False) -> Pair:
    """``acquire`` and ``release``, without a wait for the message of the release."""
    return lambda: client.acquire(name, timeout=TIMEOUT_S, cache=cache).release()


def awaited(client: dlm.Client, name: str) -> Pair:
    """``acquire`` and ``release(wait=True)``."""
    return lambda: client.acquire(name, timeout=TIMEOUT_S, cache=False).release(wait=True)


def with_block(client: dlm.Client, name: str, cache: bool | None = False) -> Pair:
    """``with lock:``."""
    lock = client.lock(name, timeout=TIMEOUT_S, cache=cache)

    def pair() -> None:
        with lock:
            pass

    return pair


def conversion(client: dlm.Client, name: str) -> Pair:
    """Conversions of a lock from NL to EX and back."""
    held = client.acquire(name, Mode.NL)

    def pair() -> None:
        held.convert(Mode.EX, timeout=TIMEOUT_S)
        held.convert(Mode.NL, timeout=TIMEOUT_S)

    return pair


def multi(client: dlm.Client, name: str) -> Pair:
    """Ten names with one multi-lock."""
    names = _names(name)
    return lambda: client.acquire_all(*names, timeout=TIMEOUT_S).release()


def pipelined(client: dlm.Client, name: str) -> Pair:
    """Ten requests under way all the time: the oldest is waited for, its lock released without a wait, and
    requested again.
    """
    space = dlm.Lockspace(client)
    asked = deque(space.lock(Mode.EX, each) for each in _names(name))

    def pair() -> None:
        first = asked.popleft()
        _wait(first)
        space.unlock(first.lkid)
        asked.append(space.lock(Mode.EX, first.name))

    return pair


def conversion_pipelined(client: dlm.Client, name: str) -> Pair:
    """The same with conversions of ten locks that are always there, on names of their own."""
    space = dlm.Lockspace(client)
    asked = deque(space.lock(Mode.NL, each) for each in _names(name, "converted"))

    def pair() -> None:
        for _ in (Mode.EX, Mode.NL):
            first = asked.popleft()
            _wait(first)
            asked.append(space.convert(first.lkid, Mode.EX if first.mode == Mode.NL else Mode.NL))

    return pair


def keep(client: dlm.Client, name: str) -> list[dlm.Held]:
    """Take NL locks on all names of a caller. While they last the names stay known to this node, and shared."""
    return [client.acquire(each, Mode.NL) for each in (name, *_names(name), *_names(name, "converted"))]


def kept(client: dlm.Client, name: str) -> Pair:
    """No pair, but ``keep`` in the caller's process."""
    held = keep(client, name)
    return lambda: held


def _names(name: str, kind: str = "") -> list[str]:
    """Return the names of a multi-lock or of pipelined requests."""
    return [f"{name}/{kind}{number}" for number in range(MULTI)]


def _wait(asked: dlm.Lksb) -> None:
    status = asked.wait(PATIENCE_S)
    if status is not dlm.Status.OK:
        raise VsyncError(f"{asked!r} was not granted: {status.name}")


WAYS: Mapping[str, Callable[[dlm.Client, str], Pair]] = {
    "handle": handle,
    "cached": partial(handle, cache=True),
    "cached with": partial(with_block, cache=True),
    "default with": partial(with_block, cache=None),
    ENTITY: lambda client, name: entity(with_timeout(client), name),
    **{way: partial(entities, size=size) for way, size in BATCHES.items()},
    NEW_NAME: lambda client, name: new_name(with_timeout(client), name),
    SPARSE: lambda client, name: Sparse(with_timeout(client), name),
    "awaited": awaited,
    "with": with_block,
    "conversion": conversion,
    "multi": multi,
    "pipelined": pipelined,
    "conversion, pipelined": conversion_pipelined,
    "keep": kept,
}


# -- callers


class Caller(NamedTuple):
    """What a caller does. ``pair`` makes the pair of a name in ``WAYS``.

    ``messages`` returns how many ordered messages its own node has sent, if it has one.
    """

    pair: Callable[[str], Pair]
    messages: Callable[[], int] = lambda: 0


def sent_by(status: Mapping[str, Any]) -> int:
    """Return how many ordered messages a node has sent, from its status."""
    return int(status["ring"]["counters"].get("messages_tx", 0))


@contextlib.contextmanager
def at_daemon(url: str, name: str) -> Iterator[Caller]:
    """A client of ``vsyncd``."""
    with contextlib.closing(dlm.connect(url, name="bench")) as client:
        yield Caller(lambda way: WAYS[way](client, name))


@contextlib.contextmanager
def embedded(
    transport: str, index: int, ports: Sequence[int], name: str, process: bool = False
) -> Iterator[Caller]:
    """A program with a node in it or in a child process. ``ports`` are those of all nodes."""
    config = configs(ports)[index]
    with (
        joined(config, TransportConfig(transport), process=process) as node,
        contextlib.closing(dlm.Client(node)) as client,
    ):
        yield Caller(lambda way: WAYS[way](client, name), lambda: sent_by(node.status()))


@contextlib.contextmanager
def at_peer(peer: str, ports: Sequence[int], name: str, tls: Tls | None = None) -> Iterator[Caller]:
    """A client of another lock service. It has only one way to lock the same name again."""
    acquire = client_of(peer, ports, tls)
    ways: dict[str, Callable[[Acquire, str], Pair]] = {ENTITY: entity, NEW_NAME: new_name, SPARSE: Sparse}
    yield Caller(lambda way: ways.get(way, same_name)(acquire, name))
