"""Fixtures for the tests of the clients: a scripted channel, and one or three nodes in this process."""

from __future__ import annotations

import itertools
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any

import pytest

import dlm
import vsync
from tests.dlm.client.embedded import single_node
from tests.dlm.client.fakes import FakeChannel, InThread
from tests.dlm.client.three import Three
from tests.waiting import until
from vsync.errors import RequestFailed


@pytest.fixture
def channel() -> FakeChannel:
    return FakeChannel()


@pytest.fixture
def locks(channel: FakeChannel) -> Iterator[dlm.Client]:
    client = dlm.Client._over(channel, clock_us=lambda: channel.now)
    yield client
    client.close()


@pytest.fixture
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    """The client gives up soon on a reply or a lease that does not come."""
    for module in ("dlm.client.session.core.base_session", "vsync.flows.deadline"):
        monkeypatch.setattr(f"{module}.GRACE_S", 0.01)
        monkeypatch.setattr(f"{module}.TRY_PATIENCE_S", 0.05)


@pytest.fixture
def as_beside_0_7(monkeypatch: pytest.MonkeyPatch) -> None:
    """New sessions take their daemon for one of 0.7.0, and so behave like the library of that release."""
    monkeypatch.setattr("dlm.client.session.core.base_session.FORMER_DAEMON", "")


@pytest.fixture
def in_thread() -> Callable[[Callable[[], Any]], InThread]:
    return InThread


@pytest.fixture
def refused() -> Callable[..., RequestFailed]:
    return RequestFailed


class Interrupts:
    """Ctrl-C for the main thread, from another one. Insists: one that falls into a destructor is lost, as Python
    does it. Not ``interrupt_main``: that wakes nobody, and is nothing where a shell has SIGINT ignored.
    """

    def __init__(self) -> None:
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._insist)

    def start(self) -> None:
        """From now on."""
        self._thread.start()

    def end(self) -> None:
        """Not any more: it has come."""
        self._over.set()

    def join(self) -> None:
        """Wait for the thread."""
        self.end()
        if self._thread.ident is not None:
            self._thread.join()

    def _insist(self) -> None:
        main = threading.main_thread().ident
        assert main is not None
        signal.pthread_kill(main, signal.SIGINT)
        while not self._over.wait(5):
            signal.pthread_kill(main, signal.SIGINT)


@pytest.fixture
def interrupts() -> Iterator[Interrupts]:
    """Ctrl-C as it is when a person starts the program."""
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    found = Interrupts()
    yield found
    found.join()
    signal.signal(signal.SIGINT, before)


@pytest.fixture(scope="module")
def running() -> Iterator[Three]:
    with Three.started() as three:
        yield three


@pytest.fixture
def three(running: Three) -> Iterator[Three]:
    """For tests that leave the nodes in peace."""
    yield running
    running.end_clients()


@pytest.fixture
def fragile() -> Iterator[Three]:
    """Three nodes that a test may end."""
    with Three.started() as three:
        yield three


_serial = itertools.count()


@pytest.fixture
def name() -> str:
    """A name that no other test uses."""
    return f"r{next(_serial)}"


@pytest.fixture
def nothing_left() -> Callable[[dlm.Client, str], None]:
    """Checks that nobody holds or waits for anything whose name begins so."""

    def check(client: dlm.Client, name: str) -> None:
        def rows() -> list[dlm.LockInfo]:
            return [row for row in client.ls(name) if row.holders or row.converting or row.waiters]

        until(lambda: not rows(), "the end of all locks")

    return check


@pytest.fixture(scope="module")
def node() -> Iterator[vsync.Node]:
    with single_node() as running:
        yield running


@pytest.fixture
def one(node: vsync.Node) -> Iterator[dlm.Client]:
    with closing(dlm.Client(node)) as client:
        yield client


@pytest.fixture
def two(node: vsync.Node) -> Iterator[dlm.Client]:
    with closing(dlm.Client(node)) as client:
        yield client
