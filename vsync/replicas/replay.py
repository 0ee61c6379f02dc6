"""Tells ``apply`` whether its write is an old one from the log."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterable
from contextvars import ContextVar
from typing import Any

from vsync.replicas.link import Place
from vsync.services.states.extents import Batch

WRITERS_KNOWN = 10_000  #: It limits the memory of a member that outlives many short programs.

_is_replay: ContextVar[bool] = ContextVar("vsync-is-replay", default=False)


def is_replay() -> bool:
    """Return whether the running ``apply`` of a :class:`~vsync.Replica` has been given an old write.

    Every start loads a checkpoint, and then passes the writes that follow it to ``apply`` again. A write is old if
    the nodes already had it when this replica first loaded the state, if this replica has applied it before, or if
    it comes from an imported file. Writes that the replica has missed while it was disconnected are new, unless
    they arrive as part of a checkpoint, through ``load``.

    Use the result to skip side effects, such as notifications. The change to the state must not depend on it. A
    task that ``apply`` creates gets the same result. Elsewhere the result is ``False``.
    """
    return _is_replay.get()


def replay(apply: Callable[[bytes], Any], write: bytes) -> Any:
    """Apply an old write."""
    token = _is_replay.set(True)
    try:
        return apply(write)
    finally:
        _is_replay.reset(token)


def forget_inherited_replay() -> None:
    """For the task of a replica, which the ``apply`` of another one may have opened."""
    _is_replay.set(False)


class OldBatches:
    """Knows which batches of the log are old for one member.

    Indexes tell that only within a generation. The next one may continue the log, after a ``resume``, or begin
    another. The serial numbers of a writer rise across both.
    """

    def __init__(self) -> None:
        self._generation: Place | None = None
        self._last = 0  # the entries of that generation up to this one are old
        self._serials: OrderedDict[bytes, int] = OrderedDict()  # of each writer's last old batch

    def on_load(self, generation: Place, last: int, batches: Iterable[Batch]) -> None:
        """The program has loaded a checkpoint, whose log reaches to ``last``. The first time, all of it is old."""
        if self._generation is None:
            self._last = last
            self._serials.update((writer, serial) for _, writer, serial in batches)
        elif generation != self._generation:
            self._last = 0
        self._generation = generation

    def add(self, index: int, writer: bytes, serial: int) -> bool:
        """Note that a batch is being applied, and return whether it was already old."""
        known = self._serials.pop(writer, 0)
        is_old = index <= self._last or serial <= known
        self._last, self._serials[writer] = max(self._last, index), max(known, serial)
        if len(self._serials) > WRITERS_KNOWN:
            self._serials.popitem(last=False)
        return is_old
