"""``dlm.Lockspace`` over a node in this process: what each operation comes to, by rule."""

from __future__ import annotations

import itertools
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import dlm
import vsync
from dlm import Flag, Lksb, Lockspace, Mode, Status
from tests.dlm.client.apart import Apart

WAIT_S = 20
OK, EUNLOCK, ECANCEL = Status.OK, Status.EUNLOCK, Status.ECANCEL


class Log:
    """Callbacks, in the order of their calls, and a way to wait for them."""

    def __init__(self) -> None:
        self.seen: list[tuple[Any, ...]] = []
        self._more = threading.Condition()

    def _note(self, *what: Any) -> None:
        with self._more:
            self.seen.append(what)
            self._more.notify_all()

    def ast(self, who: str) -> Callable[[Lksb], None]:
        return lambda lksb: self._note(who, lksb.status, lksb.mode)

    def bast(self, who: str) -> Callable[[Any, Mode], None]:
        return lambda arg, mode: self._note(who, "bast", mode)

    def both(self, who: str) -> dict[str, Any]:
        return {"ast": self.ast(who), "bast": self.bast(who)}

    def wait(self, *expected: tuple[Any, ...]) -> None:
        with self._more:
            self._more.wait_for(lambda: len(self.seen) >= len(expected), timeout=WAIT_S)
            assert self.seen == list(expected)


@pytest.fixture
def space(node: vsync.Node) -> Iterator[Lockspace]:
    with Apart(node) as space:
        yield space


@pytest.fixture
def other(node: vsync.Node) -> Iterator[Lockspace]:
    with Apart(node) as space:
        yield space


@pytest.fixture
def log() -> Log:
    return Log()


_serial = itertools.count()


@pytest.fixture
def name() -> bytes:
    return b"low%d" % next(_serial)


def granted(space: Lockspace, mode: Mode, name: bytes, flags: int = 0, **more: Any) -> Lksb:
    lksb = space.lock(mode, name, flags, **more)
    assert lksb.wait(WAIT_S) is OK, lksb
    return lksb


def queued(space: Lockspace, lksb: Lksb) -> Lksb:
    """Wait until the lock is seen in a queue."""

    def there() -> bool:
        info = space.query(lksb.name)
        queue = () if info is None else (info.converting or ()) + (info.waiters or ())
        return any(one.handle == lksb.lkid for one in queue)

    deadline = threading.Event()
    for _ in range(2000):
        if there():
            return lksb
        deadline.wait(0.005)
    raise AssertionError(f"{lksb} does not wait: {space.query(lksb.name)}")


# -- cancel and unlock


@pytest.mark.parametrize("first", ["cancel", "unlock", "force"])
@pytest.mark.parametrize("second", ["cancel", "unlock", "force"])
@pytest.mark.parametrize("state", ["fresh", "waits", "converts"])
def test_what_overlaps_ends_once(
    space: Lockspace, other: Lockspace, log: Log, name: bytes, first: str, second: str, state: str
) -> None:
    """S7, S9, U3, U7, E22, E23: cancel and unlock while a request or conversion is in progress."""
    calls = {
        "cancel": lambda lkid: space.cancel(lkid),
        "unlock": lambda lkid: space.unlock(lkid),
        "force": lambda lkid: space.unlock(lkid, Flag.FORCEUNLOCK),
    }
    blocker = granted(other, Mode.PR, name)
    if state == "converts":
        idle = granted(space, Mode.PR, name, ast=log.ast("a"))
        operation = queued(space, space.convert(idle.lkid, Mode.EX))
    else:
        operation = space.lock(Mode.EX if state == "waits" else Mode.PR, name, ast=log.ast("a"))
        if state == "waits":
            queued(space, operation)
    blocks = [operation, calls[first](operation.lkid)]
    refused = ""
    try:
        blocks.append(calls[second](operation.lkid))
    except dlm.DLMError as error:
        refused = error.rule
    assert refused in {"", "E21", "E22" if second == "unlock" else "E23"}  # E21: the first was over already
    assert not refused or first != "cancel" or second == "cancel" or refused == "E21"
    results = [block.wait(WAIT_S) for block in blocks]
    assert Status.EINPROGRESS not in results
    assert results[0] in {OK, ECANCEL, EUNLOCK}
    if "cancel" not in (first, second) or EUNLOCK in results:
        info = space.query(name)
        assert info is not None
        assert [holder.handle for holder in info.holders or ()] == [blocker.lkid]
    # A callback for each accepted operation, but one for an unlock and what it cut short.
    unique = {id(block): block for block in blocks}.values()
    expected = [block.status for block in unique if block is not operation or block.status is not EUNLOCK]
    space.lock_wait(Mode.NL, name + b"!", ast=log.ast("end"))
    told = ([OK] if state == "converts" else []) + expected + [OK]
    with log._more:
        log._more.wait_for(lambda: len(log.seen) >= len(told), timeout=WAIT_S)
    assert [status for _, status, _ in log.seen] == told


# -- waiters


def test_every_waiter_has_a_future_of_its_own(space: Lockspace, other: Lockspace, name: bytes) -> None:
    """Nobody can take the completion from those who wait for it."""
    granted(other, Mode.EX, name)
    waiting = [space.lock(Mode.EX, name)]
    caller = threading.Thread(target=lambda: waiting.append(space.lock_wait(Mode.PR, name)))
    caller.start()
    lksb = queued(space, waiting[0])
    mine, yours = lksb.future, lksb.future
    assert mine is not yours
    assert not mine.cancel()
    info = space.query(name)
    while info is not None and len(info.waiters or ()) < 2:
        info = space.query(name)
    assert info is not None
    second = [one.handle for one in info.waiters or ()][1]
    canceled = space.unlock_wait(second, Flag.CANCEL)
    caller.join(WAIT_S)
    assert waiting[1] is canceled
    assert canceled.status is ECANCEL
    space.cancel(lksb.lkid)
    assert mine.result(WAIT_S) is yours.result(WAIT_S) is lksb.future.result(WAIT_S) is ECANCEL
