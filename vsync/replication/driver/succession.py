"""A new replica supersedes one that its program has abandoned without closing it.

A program may react to a lost connection by opening another replica. The former one reconnects, too, and both would
apply each write to the program's state. So the former one stops before the new one begins. A dictionary has its own
entries, which may be the only copy: it stops calling ``on_change``, and stays until its successor is current.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from types import FunctionType
from typing import Any

from vsync.errors import NotConnected
from vsync.replication.entries import Entries

__all__ = ["WAIT_S", "Succession", "same_function"]

WAIT_S = 0.01  #: between calls of ``may_step``; the predecessor may run in any thread or event loop

_IMMUTABLE = (type(None), int, float, str, bytes, tuple, frozenset)


class Succession:
    """One replica, as a successor and as a predecessor. Any thread may call ``was_disconnected`` and ``wake``."""

    def __init__(
        self,
        open_replicas: set[Succession],
        name: str,
        target: object,
        apply: Callable[[bytes], Any],
        was_disconnected: Callable[[], bool],
        wake: Callable[[], None],
    ) -> None:
        self.superseded = False
        self.must_end = False
        self.in_step = False  #: it may be in a function of the program. Set this before reading ``must_end``
        self.raised_not_connected = False  #: and no call that began afterwards has succeeded
        self.predecessors: list[Succession] = []
        self._open, self._name, self._target, self._apply = open_replicas, name, target, apply
        self._was_disconnected, self._wake = was_disconnected, wake
        owner = getattr(apply, "__self__", None)
        self._entries = owner if isinstance(owner, Entries) else None
        self._on_change = None if self._entries is None else self._entries.on_change

    def begin(self) -> None:
        """Supersede the replicas that this one replaces."""
        self.predecessors = [former for former in self._open.copy() if self._replaces(former)]
        for former in self.predecessors:
            former._step_down()
        self._open.add(self)

    def may_step(self) -> bool:
        """True when no predecessor can change the program's state any more."""
        return not any(former.must_end and former.in_step for former in self.predecessors)

    def answer(
        self, done: Callable[[Any, Exception | None], None], is_retry: bool, result: Any, error: Exception | None
    ) -> None:
        """Pass on the outcome of a call. ``is_retry``: it began after another one had raised ``NotConnected``."""
        if isinstance(error, NotConnected):
            self.raised_not_connected = True
        elif is_retry and error is None:
            self.raised_not_connected = False
        done(result, error)

    def end_predecessors(self) -> None:
        """This replica needs their copies no longer."""
        while self.predecessors:
            self.predecessors.pop()._request_end()

    def end(self) -> None:
        """This replica has ended."""
        self.forget()
        self.in_step = False
        self.end_predecessors()

    def forget(self) -> None:
        """Hide this replica from later ones."""
        self._open.discard(self)

    def _replaces(self, former: Succession) -> bool:
        if former._name != self._name or not former._was_disconnected():
            return False
        shares_state = same_function(former._apply, self._apply)
        shares_callback = self._on_change is not None and same_function(former._on_change, self._on_change)
        seems_abandoned = former.raised_not_connected or former.superseded or shares_callback
        return shares_state or (seems_abandoned and former._target == self._target)

    def _step_down(self) -> None:
        self.superseded = True
        if self._entries is None:
            self._request_end()
        else:
            self._entries.on_change = None

    def _request_end(self) -> None:
        self.must_end = True
        self._wake()


def same_function(one: object, other: object) -> bool:
    """True if two callables are equal, or were made from the same code for the same objects."""
    if isinstance(one, partial) and isinstance(other, partial):
        same_code = same_function(one.func, other.func)
    elif isinstance(one, FunctionType) and isinstance(other, FunctionType):
        same_code = one.__code__ is other.__code__ and one.__globals__ is other.__globals__
    else:
        return one == other
    return same_code and _captured(one) == _captured(other)


def _captured(function: partial[Any] | FunctionType) -> list[int]:
    """Return the identities of the objects that a function carries with it."""
    if isinstance(function, partial):
        return list(map(id, (*function.args, *function.keywords.values())))
    objects = [*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values()]
    for cell in function.__closure__ or ():
        try:
            value = cell.cell_contents
        except ValueError:  # the variable has no value yet
            value = cell
        # Two counters that are both 0 are the same object, but not the same state.
        objects.append(cell if isinstance(value, _IMMUTABLE) else value)
    return list(map(id, objects))
