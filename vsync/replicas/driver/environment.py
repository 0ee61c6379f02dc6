"""What a replica's driver needs from its surroundings: a clock, a log, and a way to wait.

Threads, asyncio and the simulator each have a ``Runtime``. The first two wait through the drivers of
``vsync.flows``. The driver reads no clock and starts no thread itself.
"""

from __future__ import annotations

import logging
import os
import time
import zlib
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from typing import Any

from vsync.client.events import Message, StateEvent, View
from vsync.client.inbox import Inbox
from vsync.ipc.reply import Signal
from vsync.replicas.driver.succession import Succession

Event = View | Message | StateEvent


class Runtime(ABC):
    """The surroundings of one replica. Times are seconds."""

    open_replicas: set[Succession]  #: all replicas of the program
    cancellation: tuple[type[BaseException], ...] = ()  #: what a wait raises when its task is cancelled

    @abstractmethod
    def now(self) -> float:
        """Return the time of a monotonic clock."""

    @abstractmethod
    def new_name(self) -> bytes:
        """Return a name that no other member has had."""

    def random(self) -> float:
        """Return a number from 0 to 1. The module ``random`` would disturb a program that has seeded it."""
        return zlib.crc32(self.new_name()) / (1 << 32)

    @abstractmethod
    def log(self, level: int, text: str) -> None:
        """Write a line to the program's log."""

    @abstractmethod
    def start(self, flow: Coroutine[Any, Any, object]) -> None:
        """Run a flow in a thread or task of the replica."""

    @abstractmethod
    def call_soon(self, function: Callable[[], object]) -> None:
        """Let any thread run a function where the replica's inbox may be woken."""

    @abstractmethod
    async def wait(
        self, ready: Callable[[], object], timeout: float | None, *signals: Signal,
        on_cancel: Callable[[], None] | None = None,
    ) -> bool:  # fmt: skip
        """Wait until ``ready()``, which is checked after each signal. Return ``False`` after ``timeout``.

        ``on_cancel`` is called as soon as the waiting task is cancelled, before any other task runs.
        """

    @abstractmethod
    async def take(self, inbox: Inbox, timeout: float | None) -> Event | None:
        """Wait for the next event, like ``Inbox._take``."""


class ProcessRuntime(Runtime):
    """What threads and event loops have in common."""

    open_replicas: set[Succession] = set()  # noqa: RUF012 - one for the process, and without a mutex: see ``Reply``

    def now(self) -> float:
        return time.monotonic()

    def new_name(self) -> bytes:
        return os.urandom(12)

    def log(self, level: int, text: str) -> None:
        logging.getLogger("vsync").log(level, "%s", text)
