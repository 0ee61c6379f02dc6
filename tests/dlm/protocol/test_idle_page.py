"""The idle page under all interleavings of a client and its node.

The model runs the real functions of ``dlm.protocol.idle_page`` and the real ``MappedMemory.write_then_read``. Its
memory is that of x86: a write waits in its processor's store buffer for any time, and the acquire of a mutex
empties that buffer. The weaker order of ARM is not modelled.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

import pytest

from dlm.protocol import idle_page
from vsync.ipc import shared_memory
from vsync.ipc.shared_memory import MappedMemory

SERIALS = [1 + turn * idle_page.SLOTS for turn in range(2)]  # they have the same slot
USES = 3
TWO_HOLDERS, STUCK = "the node has released a lock in use", "nobody releases a lock"


class NextStep(Exception):
    """The first step of a program that has no result yet."""


class Replay(MappedMemory):
    """Page, mutex and socket of one program. It gives the program the results of its earlier steps again."""

    running: Replay

    def __init__(self, results: tuple[Any, ...]) -> None:
        self.words = Replay.running = self
        self._results = iter(results)

    def step(self, verb: str, what: Any = None) -> Any:
        for result in self._results:
            return result
        raise NextStep(verb, what)

    def __getitem__(self, index: int) -> int:
        return self.step("read", index)

    def __setitem__(self, index: int, value: int) -> None:
        self.step("write", (index, value))

    def acquire(self) -> None:
        self.step("barrier")

    def send(self, word: str, serial: int) -> None:
        self.step("write", ((word, serial), 1))

    def receive(self, word: str, serial: int) -> None:
        self.step("await", (word, serial))


def client(page: Replay) -> None:
    """Uses each lock some times, then forgets it."""
    for serial in SERIALS:
        page.send("lock", serial)
        page.receive("granted", serial)
        for use in range(USES):
            if use and idle_page.occupant(page, serial) != serial:
                break
            if not use or idle_page.begin_use(page, serial, use, now=7):
                page.step("use", serial)
                if idle_page.end_use(page, serial):
                    continue
            page.step("release", ("client", serial))
            break


def node(page: Replay) -> None:
    """Takes each lock back at some time, at the latest when it needs the slot. A second attempt comes late."""
    for turn, serial in enumerate(SERIALS):
        page.receive("lock", serial)
        idle_page.offer(page, serial)
        page.send("granted", serial)
        for each in SERIALS[: turn + 1]:
            if idle_page.take_back(page, each):
                page.step("release", ("node", each))


class Processor(NamedTuple):
    program: Any
    results: tuple[Any, ...] = ()
    buffer: tuple[tuple[Any, int], ...] = ()

    def next_step(self) -> tuple[str, Any]:
        try:
            self.program(Replay(self.results))
        except NextStep as step:
            return step.args
        return "end", None

    def after(self, result: int = 0, *writes: tuple[Any, int]) -> Processor:
        return Processor(self.program, (*self.results, result), self.buffer + writes)


def moves(cpu: Processor, memory: dict[Any, int], buffers: bool) -> Iterator[tuple[Processor, dict[Any, int]]]:
    """What a processor can do next. The memory also notes who has released which lock."""
    if cpu.buffer:
        yield cpu._replace(buffer=cpu.buffer[1:]), memory | dict(cpu.buffer[:1])
    match cpu.next_step():
        case "read", index:
            yield cpu.after((memory | dict(cpu.buffer)).get(index, 0)), memory
        case "write", write:
            yield (cpu.after(0, write), memory) if buffers else (cpu.after(), memory | dict([write]))
        case "release", what:
            yield cpu.after(), memory | {what: 1}
        case "barrier", _ if not cpu.buffer:
            yield cpu.after(), memory
        case "await", message if message in memory:
            yield cpu.after(), memory
        case "use", _:
            yield cpu.after(), memory


def outcomes(buffers: bool) -> set[str]:
    """Visit all states. Return what went wrong, and who has released a lock in the end."""
    todo = [(Processor(client), Processor(node), frozenset())]
    seen, found = set(todo), set()
    while todo:
        one, other, frozen = todo.pop()
        memory, (verb, what) = dict(frozen), one.next_step()
        if verb == "use" and ("node", what) in memory:
            found.add(TWO_HOLDERS)
        following = {(cpu, other, frozenset(new.items())) for cpu, new in moves(one, memory, buffers)}
        following |= {(one, cpu, frozenset(new.items())) for cpu, new in moves(other, memory, buffers)}
        for serial in () if following else SERIALS:
            found.add(" and ".join(who for who in ("client", "node") if (who, serial) in memory) or STUCK)
        todo += following - seen
        seen |= following
    return found


@pytest.fixture(autouse=True)
def x86(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shared_memory, "_X86", True)
    monkeypatch.setattr(shared_memory, "NativeRLock", lambda: Replay.running)


def test_each_lock_is_released_and_none_while_it_is_in_use() -> None:
    assert outcomes(buffers=True) == {"client", "node", "client and node"}


@pytest.mark.long
def test_it_fails_without_the_barrier(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Replay, "acquire", lambda page: None)
    assert not {TWO_HOLDERS, STUCK} & outcomes(buffers=False)
    assert {TWO_HOLDERS, STUCK} <= outcomes(buffers=True)


def test_it_fails_if_the_read_comes_before_the_write(monkeypatch: pytest.MonkeyPatch) -> None:
    def read_then_write(page: Replay, mine: int, value: int, other: int) -> int:
        found, page[mine] = page[other], value
        return found

    monkeypatch.setattr(Replay, "write_then_read", read_then_write)
    assert {TWO_HOLDERS, STUCK} <= outcomes(buffers=False)
