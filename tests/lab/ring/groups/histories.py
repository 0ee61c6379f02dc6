"""DICT-ORDER: the calls on a replicated dictionary are linearizable within each generation.

A history is linearizable if those of all keys are, so ``wgl`` searches key by key. A write without an answer may
have been done at any later time, or never. So may one during which the generation has changed.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from tests.lab.ring.wgl import NEVER, Call, Undecided, linearize
from vsync.testing.evs_views import Violation

ABSENT = 0  #: in place of a value; values are positive
_ANY = -1  #: the value with which a generation begins that was resumed from an older copy


class Operation(NamedTuple):
    """One call. ``verb`` is get, set, delete or cas. Without ``returned`` its outcome is unknown."""

    key: str
    verb: str
    value: int
    expected: int
    called: int
    returned: int | None = None
    result: int | None = None  #: a value, or whether it has succeeded; ``None`` if the write was done without one
    generation: str = ""  #: in which it was answered
    generation_before: str = ""


def check_history(operations: Iterable[Operation], resumed_at: int | None) -> int:
    """Return how many calls were answered. ``resumed_at``: of the first ``resume``. Raises ``Violation``."""
    answered: dict[tuple[str, str], list[Call[Operation]]] = {}
    unknown: dict[str, list[Call[Operation]]] = {}
    began: dict[str, int] = {}
    for each in sorted(operations, key=lambda each: each.called):
        if each.returned is not None and each.generation_before in ("", each.generation):
            answered.setdefault((each.generation, each.key), []).append(Call(each.called, each.returned, each))
            began[each.generation] = min(each.returned, began.get(each.generation, NEVER))
        elif each.verb != "get":
            unknown.setdefault(each.key, []).append(Call(each.called, NEVER, each._replace(result=None), True))
    for (generation, key), calls in answered.items():
        start = _ANY if resumed_at is not None and resumed_at <= began[generation] else ABSENT
        end = max(call.returned for call in calls)
        _search(generation, [*calls, *(call for call in unknown.get(key, ()) if call.called <= end)], start)
    return sum(map(len, answered.values()))


def generation_order(generation: str) -> tuple[int, int]:
    """Return a key that sorts generations from the oldest to the newest."""
    ring, _, position = generation.partition(":")
    return int(ring.partition(".")[2] or "0", 16), int(position or 0)


def _search(generation: str, calls: list[Call[Operation]], start: int) -> None:
    calls.sort(key=lambda call: call.called)
    try:
        found = linearize(calls, start, _step)
    except Undecided as error:
        raise Violation("DICT-ORDER", f"generation {generation}, key {calls[0].what.key}: {error}") from None
    if not found.good:
        assert found.stuck is not None
        before = [calls[index].what for index in found.order[-3:]]
        raise Violation("DICT-ORDER", f"no order explains {calls[found.stuck].what}; the best ends with {before}")


def _step(state: int, call: Operation) -> int | None:
    """Return the value of the key after the call; ``None`` if the call could not have had its result."""
    if call.verb == "get":
        return call.result if state in (_ANY, call.result) else None
    if call.verb == "set":
        return call.value
    if call.verb == "delete":
        return ABSENT if state == _ANY or call.result in (None, state != ABSENT) else None
    if state == _ANY:
        return _ANY if call.result is None or not call.result else call.value
    if call.result not in (None, state == call.expected):
        return None
    return call.value if state == call.expected else state
