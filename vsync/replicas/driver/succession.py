"""A program opens a new replica after a lost connection, and forgets to close the previous one.

The previous one reconnects, too, and both would apply each write to the program's state. So it stops before the new
one begins. Different functions may wrap the same state, so a failed last call is reason enough.

A dictionary has entries of its own, so it never has to stop. It only suspends ``on_change`` while its successor is
open, so that the program does not hear of each change twice.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from types import FunctionType
from typing import Any

from vsync.errors import NotConnected
from vsync.replicas.link import Machine
from vsync.replicas.values import MISSING, Key

WAIT_S = 0.01  #: between calls of ``may_step``; the predecessor may run in any thread or event loop

_IMMUTABLE = (type(None), int, float, str, bytes, tuple, frozenset)


class Succession:
    """One replica, as a successor and as a predecessor. Any thread may call the functions that it is given."""

    def __init__(
        self,
        open_replicas: set[Succession],
        name: str,
        target: object,
        machine: Machine,
        *,
        was_disconnected: Callable[[], bool],
        wake: Callable[[], None],
    ) -> None:
        self.superseded = False  #: it must stop
        self.in_step = False  #: it may be in a function of the program. Set this before reading ``superseded``
        self.raised_not_connected = False  #: and no call that began afterwards has succeeded
        self.predecessors: list[Succession] = []  #: those that it has superseded, until they have stopped stepping
        self.must_resume = False  #: a successor has stopped, so ``resume_callback`` is due
        self._open, self._name, self._target, self._apply = open_replicas, name, target, machine.apply
        self._was_disconnected, self._wake = was_disconnected, wake
        self._entries = machine.entries
        self._on_change = None if self._entries is None else self._entries.on_change
        self._suspended_by: set[Succession] = set()
        self._missed: dict[Key, Any] = {}  #: the last value that a suspended ``on_change`` knows, if it has changed

    def begin(self) -> None:
        """Take the place of the replicas that this one replaces."""
        for previous in self._open.copy():
            if previous._name != self._name or not previous._was_disconnected():
                continue
            is_same_node = previous._target == self._target
            follows_error = is_same_node and previous.raised_not_connected
            if previous._entries is None:
                if follows_error or same_function(previous._apply, self._apply):
                    self.predecessors.append(previous)
                    previous.superseded = True
                    previous._wake()
                continue
            shares_callback = self._on_change is not None and same_function(previous._on_change, self._on_change)
            if self._on_change is not None and (follows_error or (is_same_node and shares_callback)):
                previous._suspended_by.add(self)
                previous._entries.on_change = None if shares_callback else previous._note_missed
        self._open.add(self)

    def may_step(self) -> bool:
        """True when no predecessor can change the program's state any more."""
        self.predecessors = [previous for previous in self.predecessors if previous.in_step]
        return not self.predecessors

    def answer(
        self, done: Callable[[Any, Exception | None], None], is_retry: bool, result: Any, error: Exception | None
    ) -> None:
        """Pass on the outcome of a call. ``is_retry``: it began after another one had raised ``NotConnected``."""
        if isinstance(error, NotConnected):
            self.raised_not_connected = True
        elif is_retry and error is None:
            self.raised_not_connected = False
        done(result, error)

    def end(self) -> None:
        """This replica has stopped."""
        self._open.discard(self)
        self.in_step = False
        for previous in self._open.copy():
            if self in previous._suspended_by:
                previous._suspended_by.discard(self)
                previous.must_resume = True
                previous._wake()

    def resume_callback(self) -> None:
        """Report the changes that ``on_change`` has missed, unless another successor is open. For its own step."""
        self.must_resume = False
        if self._entries is None or self._on_change is None or self._suspended_by:
            return
        self._entries.on_change = self._on_change
        if self._suspended_by:  # another thread has opened a successor just now
            self._entries.on_change = self._note_missed
            return
        missed, self._missed = self._missed, {}
        self._entries.tell_since(missed)

    def _note_missed(self, key: Key, old: Any, new: Any) -> None:
        if self._missed.setdefault(key, old) is MISSING and new is MISSING:
            del self._missed[key]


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
