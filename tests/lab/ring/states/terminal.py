"""Runs the product's blocking commands under the virtual clock.

A command has a thread, which takes turns with the simulator's, so a seed still determines the run.
"""

from __future__ import annotations

import os
import sys
import threading
import time
from collections.abc import Callable
from functools import cache, partial
from types import ModuleType
from typing import TYPE_CHECKING, Any

from tests.lab.patches import Altered, Patches, patched
from vsync.backup import making
from vsync.client import send_buffer
from vsync.client.client import Client
from vsync.errors import NotConnected
from vsync.ipc.channel import ThreadChannel
from vsync.ipc.reply import Reply, Signal
from vsync.recovery import installing  # noqa: F401 - ``_with_clocks`` must find all modules of the commands
from vsync.replicas import admin

if TYPE_CHECKING:
    from tests.lab.ring.states.program import Program

SPEED = 10  #: of a command's clock, because the simulated timers are shorter than the real ones
LEAST_SLEEP_S = 0.05  #: on that clock

_COMMANDS = ("vsync.backup.", "vsync.recovery.", "vsync.replicas.admin", "vsync.helpers.timeouts")


class _Killed(BaseException):
    """Unwinds the thread of a command whose process has exited."""


class Terminal:
    """One command of a program."""

    def __init__(self, program: Program) -> None:
        self._program, self._runtime = program, program.runtime
        self._its_turn, self._our_turn = threading.Semaphore(0), threading.Semaphore(0)
        self._wait: tuple[Any, ...] | None = None  # the arguments of ``Runtime.wait``, while the thread is blocked
        self._is_killed = False
        self._end = Reply()
        clock = Altered(time, monotonic=self._now, time=self._now, sleep=self.sleep)
        self._patches: Patches = {
            **{(module, "time"): clock for module in _with_clocks()},
            (send_buffer, "wait_until"): self._block,
            (admin, "os"): Altered(os, urandom=lambda _: self._runtime.new_name()),
            (making, "os"): Altered(os, fsync=id),
            (making, "sync_directory"): id,
        }

    async def run(self, command: Callable[[], Any], patches: Patches | None = None) -> Any:
        """Return its result. The ``patches`` replace names in modules while it has the turn."""
        self._patches = {**self._patches, **(patches or {})}
        (thread := threading.Thread(target=self._main, args=(command,), daemon=True)).start()
        try:
            while wait := self._give_turn():
                await self._runtime.wait(*wait)
        except GeneratorExit:
            self._is_killed = True
            self._give_turn()
            raise
        thread.join()
        if self._end.error is not None:
            raise self._end.error
        return self._end.result

    def _give_turn(self) -> tuple[Any, ...] | None:
        with patched(self._patches):
            self._its_turn.release()
            self._our_turn.acquire()
        return self._wait

    # -- the command's thread

    def _main(self, command: Callable[[], Any]) -> None:
        self._its_turn.acquire()
        try:
            self._end.settle(command(), None)
        except _Killed:
            pass
        except Exception as error:  # noqa: BLE001 - ``run`` raises it
            self._end.settle(None, error)
        finally:
            self._wait = None
            self._our_turn.release()

    def connect(self, *_: object) -> Client:
        """Like ``vsync.connect``."""
        session: Any = self._program.dial()  # it gets the blocking methods of a ``ThreadChannel``
        if session is None:
            raise NotConnected("the node is not running")
        session.call = partial(ThreadChannel.call, session)
        session.wait_for = lambda reply, timeout: self._block(reply.done, timeout, reply)
        return Client(session)

    def sleep(self, seconds: float) -> None:
        """Like ``time.sleep``."""
        self._block(bool, max(seconds, LEAST_SLEEP_S), Signal())

    def _now(self) -> float:
        return self._runtime.now() * SPEED

    def _block(self, ready: Callable[[], object], timeout: float | None, signal: Signal) -> bool:
        if not self._is_killed:
            self._wait = ready, timeout and timeout / SPEED, signal
            self._our_turn.release()
            self._its_turn.acquire()
        if self._is_killed:
            raise _Killed
        return bool(ready())


@cache
def _with_clocks() -> list[ModuleType]:
    modules = [module for name, module in sys.modules.items() if name.startswith(_COMMANDS)]
    return [module for module in modules if vars(module).get("time") is time]
