"""``with`` blocks that give their locks back, whatever exception arrives at whatever point.

A signal handler may raise at the first step of ``__exit__``, where no ``try`` can help. But ``with`` looks
``__exit__`` up before it calls ``__enter__``. That look-up returns a new function, the *sentinel*, which only the
interpreter's stack holds. However the block ends, the sentinel ends with it, and the janitor abandons what is left.

``async with`` and the exit stacks of ``contextlib`` also look the exit method up just before they enter. They get a
function that knows its entry (``expect_entry``), so they release the right lock from any thread or task.
"""

from __future__ import annotations

import threading
from abc import ABC, abstractmethod
from collections.abc import Sequence
from functools import partial
from types import CodeType, FrameType
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from dlm.client.session.any_handle import AnyHandle
from dlm.client.session.flows import Claims, Owner
from dlm.client.session.owners.callers import Caller, only_acquisition, own_acquisition
from dlm.errors import NotHeld
from vsync.client.statements import ForThreads
from vsync.flows.janitor import Note, janitor
from vsync.helpers.cpython import LOOKUP_HELPERS, get_frame

T = TypeVar("T")


class Entry(Claims):
    """One pass through a block: its claims, and what it has entered."""

    __slots__ = ("value",)  # most entries then need no dictionary

    in_block = True
    value: Any  #: set when the block has been entered
    caller: Caller  #: who has entered; not set by a synchronous ``with``, which knows its entry

    def __eq__(self, other: object) -> bool:
        return self is other

    def _abandon(self) -> None:
        """The block has ended in an exception, so it must not publish a value."""
        for claim in self[:]:
            if isinstance(claim, AnyHandle):
                claim._discard_value()
        super()._abandon()


def expect_entry(frame: FrameType) -> list[Entry]:
    """Note that ``frame`` has looked an exit method up. Return a list that gets its next entry."""
    while frame.f_code.co_name in LOOKUP_HELPERS and frame.f_back is not None:
        frame = frame.f_back
    expected: list[Entry] = []
    _thread.expectation = (id(frame), frame.f_code), expected  # the frame itself would keep its variables alive
    return expected


def take_expectation(frame: FrameType) -> list[Entry]:
    """Return the list to which the entry belongs that ``frame`` begins now."""
    expectation, _thread.expectation = _thread.expectation, None
    return expectation[1] if expectation and expectation[0] == (id(frame), frame.f_code) else []


def pop_entry(block: object, expected: Sequence[Entry]) -> Entry:
    """Remove and return the pass through ``block`` that the caller ends. ``expected`` is from ``expect_entry``."""
    entries: list[Entry] = vars(block).get("_entries", [])
    found = expected[0] if expected and expected[0] in entries else None
    if found is None:
        caller, candidates = Caller(), entries[:]
        found = own_acquisition(caller, candidates)
        if found is None and (found := only_acquisition(caller, candidates, block)) is None:
            raise NotHeld(f"{block!r} was not entered, or has been exited already")
    entries.remove(found)
    return found


class _ExitNote(Note):
    """Refers to the sentinel of a block."""

    __slots__ = ("entry", "open", "place")

    entry: Entry | None
    open: set[_ExitNote]  #: the blocks of its thread
    place: tuple[int, int]  #: the ids of the context manager, and of the frame that has looked ``__exit__`` up

    def sweep(self) -> None:
        if (entry := getattr(self, "entry", None)) is not None:  # an interrupt may have struck before it was set
            entry._abandon()
            self.open.discard(self)


class _Notes:
    """Those of one thread. Its attributes are faster than those of a ``threading.local``."""

    def __init__(self) -> None:
        self.fresh: _ExitNote | None = None  #: of the block that is about to be entered
        self.open: set[_ExitNote] = set()


class _Thread(threading.local):
    def __init__(self) -> None:
        self.notes = _Notes()
        self.expectation: tuple[tuple[int, CodeType], list[Entry]] | None = None


_thread = _Thread()


def sweep_blocks() -> None:
    """Abandon what interrupted blocks of this thread have left. Its next request may be before the janitor."""
    for note in _thread.notes.open.copy():
        if note() is None:
            note.sweep()


def enclosing_owners() -> list[Owner | None]:
    """Return the owners of the ``with`` blocks on the caller's stack. A suspended generator is not on it."""
    notes = [note for note in _thread.notes.open.copy() if note() is not None]
    frame, stack = get_frame(1) if notes else None, set()
    while frame is not None:
        stack.add(id(frame))
        frame = frame.f_back
    entries = [note.entry for note in notes if note.place[1] in stack]
    return [entry.owner() for entry in entries if entry is not None and entry.owner is not None]


class _Exit:
    """The ``__exit__`` of a block. ``ExitStack`` gets no sentinel, because a dropped stack releases nothing."""

    def __get__(self, block: Block[Any] | None, owner: Any = None) -> Any:
        frame = get_frame(1)
        if block is None or (LOOKUP_HELPERS and frame.f_code.co_name in LOOKUP_HELPERS):
            return _exit_for_stack(expect_entry(frame)).__get__(block, owner)
        notes: list[_ExitNote] = []
        sentinel = partial(block._exit_noted, notes)
        note = _ExitNote(sentinel, janitor.later)
        note.entry, note.place = None, (id(block), id(frame))
        notes.append(note)
        _thread.notes.fresh = note
        return sentinel


def _exit_for_stack(expected: Sequence[Entry]) -> Any:
    def __exit__(self: Block[Any], kind: object, error: BaseException | None, trace: object) -> None:
        self._exit_by_hand(error, expected)

    return __exit__


class Block(ForThreads, ABC, Generic[T]):
    """A context manager for threads. Several of them may be in it at once."""

    @abstractmethod
    def _enter(self, claims: Claims) -> T:
        """Take what the block needs, and return it."""

    def _exit(self, value: T, error: BaseException | None) -> None:
        """Give it back. ``error`` is what the block has raised."""
        value._exit(value, error)  # type: ignore[attr-defined]

    def _exit_entry(self, entry: Entry, error: BaseException | None) -> None:
        """End one pass through the block. Override this if ``_exit`` would need the claims."""
        self._exit(entry.value, error)

    def __enter__(self) -> T:
        entry, notes = Entry(), _thread.notes
        note, notes.fresh = notes.fresh, None
        try:
            if note is not None and note.place == (id(self), id(get_frame(1))) and note() is not None:
                note.open = notes.open
                note.entry = entry
                note.open.add(note)
                value = entry.value = self._enter(entry)
            else:  # the program, or ``ExitStack``, calls the two methods itself
                take_expectation(get_frame(1)).append(entry)
                value = entry.value = self._enter(entry)
                entry.caller = Caller()
                vars(self).setdefault("_entries", []).append(entry)
            return value
        except BaseException:
            entry._abandon()
            raise

    if TYPE_CHECKING:

        def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None: ...

    else:
        __exit__ = _Exit()

    def _exit_noted(self, notes: list[_ExitNote], kind: object, error: BaseException | None, trace: object) -> None:
        note = notes.pop() if notes else None
        if note is None or note.entry is None:
            self._exit_by_hand(error, ())
        else:
            self._exit_entry(note.entry, error)
            note.open.discard(note)  # the note ends before the sentinel, so the janitor sleeps on

    def _exit_by_hand(self, error: BaseException | None, expected: Sequence[Entry]) -> None:
        entry = pop_entry(self, expected)
        try:
            self._exit_entry(entry, error)
        except BaseException:
            entry._abandon()
            raise
