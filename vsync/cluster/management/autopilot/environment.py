"""What the management needs from its surroundings: clocks, chance, threads and the join ports.

The management is written as coroutines, which wait only through a ``Runtime`` or through their own node. On real
threads a wait blocks, so ``run_blocking`` runs a coroutine to its end. The simulator suspends it instead.
"""

from __future__ import annotations

import random
import ssl
import threading
import time
from collections.abc import Callable, Coroutine, Mapping, Sequence
from typing import Any

from vsync.cluster.management.certificates import pin_of
from vsync.cluster.management.messages import Request
from vsync.cluster.management.port import JoinPort
from vsync.cluster.management.port_calls import call
from vsync.helpers.clock import boot_us
from vsync.ipc.reply import Signal, run_blocking, wait_until
from vsync.transport.cluster_key import ClusterKey

Flow = Callable[[], Coroutine[Any, Any, object]]
Answer = Callable[[Request, str], Coroutine[Any, Any, Mapping[str, Any]]]  #: gets the caller's IP address, too


class Runtime:
    """Real threads and sockets. Times are in seconds."""

    def now(self) -> float:
        """Return the time of a monotonic clock."""
        return time.monotonic()

    def boot_ms(self) -> int:
        """Return the time of the ring's clock."""
        return boot_us() // 1000

    def wall_time(self) -> float:
        return time.time()

    def uniform(self, low: float, high: float) -> float:
        return random.uniform(low, high)

    def thread(self, name: str, flow: Flow) -> threading.Thread:
        """Return a thread that has not been started."""
        return threading.Thread(target=lambda: run_blocking(flow()), name=name, daemon=True)

    async def join(self, thread: threading.Thread) -> None:
        thread.join()

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    async def wait(self, ready: Callable[[], object], timeout: float | None, *signals: Signal) -> bool:
        """Wait until ``ready()``, which is checked after each signal. Return false after ``timeout``."""
        return wait_until(ready, timeout, *signals)

    async def call(
        self, address: str, keys: Sequence[ClusterKey], secret_of: Callable[[ClusterKey], bytes],
        verb: str, args: Mapping[str, Any], seconds: float,
    ) -> dict[str, Any]:  # fmt: skip
        """Make a request at a join port that proves one of the keys. Raises ``RequestFailed``."""
        return call(address, {pin_of(key): secret_of(key) for key in keys}, verb, args, seconds)

    def new_port(self, context: Callable[[], ssl.SSLContext], answer: Answer) -> JoinPort:
        """Return a join port that does not listen yet."""
        return JoinPort(context, lambda request, source: run_blocking(answer(request, source)))


class Mutex:
    """A lock whose holder may wait."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime, self._lock, self._released = runtime, threading.Lock(), Signal()

    async def __aenter__(self) -> None:
        while not self._lock.acquire(blocking=False):
            await self._runtime.wait(lambda: not self._lock.locked(), None, self._released)

    async def __aexit__(self, *_: object) -> None:
        self._lock.release()
        self._released.notify()
