"""Lets the ``Driver`` of a replica run in a simulated program, beside its lock client."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any

from tests.lab.locks.programs.process import SECOND
from tests.lab.locks.programs.program import Program
from vsync.client.inbox import Inbox
from vsync.ipc.reply import Signal
from vsync.replicas.driver.environment import Event, Runtime


class ReplicaRuntime(Runtime):
    """Its flows are tasks of the program's process, so they pause and end with that."""

    def __init__(self, program: Program) -> None:
        self.open_replicas = set()
        self._process, self._world = program.process, program.world
        self._flows: list[Coroutine[Any, Any, Any]] = []
        self._is_drained = False  # the last ``take`` has found no event, so no batch of messages is half read

    def now(self) -> float:
        return self._process.scheduler.now / SECOND

    def new_name(self) -> bytes:
        return b"%d" % self._world.new_number()

    def log(self, level: int, text: str) -> None:
        """The calls report whatever stops a member."""

    def start(self, flow: Coroutine[Any, Any, Any]) -> None:
        self._flows.append(flow)
        self._process.spawn(lambda: flow)

    def close(self) -> None:
        """The process has ended. Python would warn of a flow that it has left without a first step."""
        for flow in self._flows:
            flow.close()

    def call_soon(self, function: Callable[[], object]) -> None:
        function()

    async def wait(
        self, ready: Callable[[], object], timeout: float | None, *signals: Signal,
        on_cancel: Callable[[], None] | None = None,
    ) -> bool:  # fmt: skip
        """It waits a little longer, so that a deadline has passed in spite of rounding."""
        return await self._process.wait(ready, None if timeout is None else timeout + 1 / SECOND, *signals)

    async def take(self, inbox: Inbox, timeout: float | None) -> Event | None:
        if self._is_drained:
            await self.wait(inbox._has_events, timeout, inbox._arrived)
        event = inbox._take(0)
        self._is_drained = event is None
        return event
