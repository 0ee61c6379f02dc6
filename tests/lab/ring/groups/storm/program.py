"""A program of the storm: it sends to a group and calls a dictionary, until its folder has a file ``end``.

    python -m tests.lab.ring.groups.storm.program NOTES NUMBER MEMBERS SOCKET [CONFIG STATE_DIR]

With a configuration it embeds its node. With an even number it calls the dictionary from asyncio.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import vsync
from tests.lab.ring.groups.histories import ABSENT, Operation
from tests.lab.ring.groups.rules import payload
from tests.lab.ring.groups.storm.notes import NotesWriter

NAME = "storm"
CALLERS = 2
PAUSE_S = 0.06  #: between two calls or sends, on average
TIMEOUT_S = 8.0
KEYS_FOR_S = 4  #: then other keys are written, so that each has few writes of unknown outcome
LAST = 10**9  #: the number of a program's last message


def now() -> int:
    """Return µs of a clock that all processes share."""
    return time.monotonic_ns() // 1000


class Program:
    """``node``: an embedded node, or the URL of a daemon."""

    def __init__(self, notes: Path, number: int, members: int, node: vsync.Node | str) -> None:
        self._notes, self._end = NotesWriter(notes), notes.with_name("end")
        self._number, self._members, self._node = number, members, node
        self._numbers = itertools.count(1)
        self._session = vsync.connect(node, NAME) if isinstance(node, str) else node
        self._group = self._session.join(NAME, b"%d" % number)
        self._calls_ended, self._all_ended = threading.Event(), threading.Event()

    def run(self) -> None:
        """Work until the node or the storm ends."""
        self._notes.write("me", self._group.me)
        for work in (self._send, self._use_dictionary):
            threading.Thread(target=self._noting_errors, args=(work,), daemon=True).start()
        self._noting_errors(self._read)

    def _noting_errors(self, work: Callable[[], None]) -> None:
        try:
            work()
        except vsync.NotConnected:
            pass
        except Exception as error:  # noqa: BLE001 - the verdict shows it
            self._notes.write("error", f"program {self._number}: {error!r}")

    # -- the group

    def _read(self) -> None:
        ended = 0
        for event in self._group:
            self._notes.write("event", event)
            ended += isinstance(event, vsync.Message) and int(event.data.split()[1]) == LAST
            if ended == self._members:
                self._all_ended.set()

    def _send(self) -> None:
        rng, group = Random(self._number), self._group
        for number in itertools.count(1):
            if self._calls_ended.wait(rng.uniform(0, 4 * PAUSE_S)):
                break
            safe, wait, primary = rng.random() < 0.5, rng.random() < 0.5, bool(group.view and group.view.primary)
            data, read = payload(str(self._number), number, safe), group.view
            try:
                group.send(data, order="safe" if safe else "agreed", wait=wait)
                if wait:
                    self._notes.write("confirmed", data, primary and read is group.view)
            except vsync.NotSafe:
                self._notes.write("not safe")
        group.send(payload(str(self._number), LAST, True), order="safe")

    # -- the dictionary

    def _use_dictionary(self) -> None:
        if self._number % 2 == 0:
            asyncio.run(self._use_with_tasks())
            return
        session = vsync.connect(self._node, NAME) if isinstance(self._node, str) else self._node
        shared = vsync.ReplicatedDict(session, f"{NAME} dictionary")
        callers = [
            threading.Thread(target=self._noting_errors, args=(partial(self._call, shared),))
            for _ in range(CALLERS)
        ]
        for caller in callers:
            caller.start()
        for caller in callers:
            caller.join()
        shared.copy()
        self._calls_ended.set()
        self._all_ended.wait()
        self._notes.write("final", shared.copy())

    def _call(self, shared: vsync.ReplicatedDict) -> None:
        for pause, call, answered in self._calls(shared):
            try:
                answered(call())
            except vsync.ResultLost:
                answered(None)
            except TimeoutError:
                pass
            time.sleep(pause)

    async def _use_with_tasks(self) -> None:
        async with vsync.AsyncClient(self._node, NAME) as client:
            shared = await vsync.AsyncReplicatedDict(client, f"{NAME} dictionary").open()
            await asyncio.gather(*(self._call_async(shared) for _ in range(CALLERS)))
            await shared.copy()
            self._calls_ended.set()
            await asyncio.to_thread(self._all_ended.wait)
            self._notes.write("final", await shared.copy())
            await asyncio.Event().wait()

    async def _call_async(self, shared: vsync.AsyncReplicatedDict) -> None:
        for pause, call, answered in self._calls(shared):
            try:
                answered(await call())
            except vsync.ResultLost:
                answered(None)
            except TimeoutError:
                pass
            await asyncio.sleep(pause)

    def _calls(self, shared: Any) -> Iterator[tuple[float, Callable[[], Any], Callable[[Any], None]]]:
        """Note calls, and return each with the pause behind it, and with what notes its result."""
        rng = Random(self._number * 1000 + next(self._numbers))
        while not self._end.exists():
            verb, number = rng.choice(("get", "get", "set", "set", "cas", "delete")), next(self._numbers)
            age = rng.choice((0, 0, 1, 5)) if verb == "get" else 0  # old keys show what a fault has taken
            key = f"{now() // (KEYS_FOR_S * 10**6) - age}.{rng.randrange(3)}"
            value, expected = self._number * 10**7 + number, ABSENT
            with suppress(vsync.VsyncError):  # the copy may not be loaded yet
                expected = shared.peek(key, ABSENT)
            calls: dict[str, tuple[Any, ...]] = {
                "get": (shared.get, key, ABSENT), "set": (shared.set, key, value), "delete": (shared.delete, key),
                "cas": (shared.compare_and_set, key, expected or vsync.MISSING, value),
            }  # fmt: skip
            operation = Operation(key, verb, value, expected, now(), generation_before=shared.generation)
            self._notes.write("operation", number, operation)
            answered = partial(self._answered, shared, number, operation)
            call, *arguments = calls[verb]
            yield rng.uniform(0, 2 * PAUSE_S), partial(call, *arguments, timeout=TIMEOUT_S), answered

    def _answered(self, shared: Any, number: int, operation: Operation, result: Any) -> None:
        done = operation._replace(returned=now(), result=result, generation=shared.generation)
        self._notes.write("operation", number, done)


def main(notes: str, number: str, members: str, socket: str, config: str = "", state_dir: str = "") -> None:
    """Run one program."""
    node: vsync.Node | str = f"unix://{socket}"
    if config:
        node = embedded = vsync.Node(config=config, state_dir=state_dir, socket=socket).start()
        signal.signal(signal.SIGTERM, lambda *_: embedded.stop())
    try:
        Program(Path(notes), int(number), int(members), node).run()
    except vsync.NotConnected:
        pass
    os._exit(0)  # its other threads may wait for ever


if __name__ == "__main__":
    main(*sys.argv[1:])
