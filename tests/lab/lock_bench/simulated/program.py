"""A program in a ``Lab``: a session that takes one exclusive lock at a time, without a cache."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from dlm.protocol.modes import EX
from tests.lab.lock_bench.simulated.host import LOCAL_US, Host
from tests.lab.lock_bench.simulated.lab import MS, Lab
from vsync.core.core import Reply
from vsync.service import Credentials


class Grant(NamedTuple):
    """When a program asked for a lock, when it had it, and when it released it."""

    asked: int
    granted: int
    released: int


class Program:
    """It appends each of its grants to ``grants``, which several programs may share."""

    def __init__(self, lab: Lab, host: Host, grants: list[Grant]) -> None:
        self._clock = lab.clock
        self._host = host
        self._core = host.core
        self._grants = grants
        self._session = next(lab.numbers)
        self._handles = itertools.count(1)
        self._stopped = False
        host.give(self._core.open_session, self._session, Credentials(self._session, 0, 0, "bench"))

    def pair(self, name: bytes, hold: int = 0, then: Callable[[], None] = lambda: None) -> None:
        """Lock the name, hold it for so long, release it, and call ``then``. A refused request is repeated."""
        asked = self._clock.now

        def ask() -> None:
            handle = next(self._handles)
            self._host.awaited[self._session, handle] = partial(answered, handle)
            self._request(handle, "lock", {"h": handle, "name": name, "mode": EX})

        def answered(handle: int, reply: Reply) -> None:
            if reply.ok:
                self._grants.append(Grant(asked, self._clock.now, self._clock.now + hold))
                self._clock.after(hold, release, handle)
            else:
                self._clock.after(MS, ask)

        def release(handle: int) -> None:
            self._request(0, "unlock", {"h": handle})
            then()

        ask()

    def repeat(
        self, name: Callable[[], bytes], hold: Callable[[], int] = lambda: 0, pause: Callable[[], int] = lambda: 0
    ) -> None:
        """Do one pair after the other until ``stop``, with a pause after each."""
        if not self._stopped:
            self.pair(name(), hold(), lambda: self._clock.after(pause(), self.repeat, name, hold, pause))

    def stop(self) -> None:
        """Begin no further pair."""
        self._stopped = True

    def _request(self, rid: int, verb: str, args: dict[str, Any]) -> None:
        self._clock.after(LOCAL_US, self._host.give, self._core.request, self._session, rid, "dlm", verb, args)
