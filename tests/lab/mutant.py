"""A mutant is a deliberate bug: it changes the text of functions of the product while its context lasts."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from inspect import getsource
from textwrap import dedent
from types import CodeType
from typing import Any

from tests.lab.outcome import Outcome

Change = tuple[Any, str, str]  #: a function, a piece of its text, and what stands there instead
Needs = Callable[[Any], object]  #: says whether the plan of a seed has the faults that a mutant needs
FIRST = ""  #: in place of the piece: a statement before all others


class Mutant:
    """One bug. ``origin`` is the rule that it breaks, or the commit of corosync that repaired it there.

    A search skips the seeds whose plan lacks what the mutant ``needs``. If it ``is_scripted``, a scenario with
    ``fails_with`` catches it, and nothing searches for it.
    """

    def __init__(
        self, name: str, origin: str, *changes: Change, needs: Needs | None = None, is_scripted: bool = False
    ) -> None:
        self.name, self.origin, self.changes = name, origin, changes
        self.needs, self.is_scripted = needs, is_scripted

    def run(self, seed: int, usual: Callable[[int], Outcome]) -> Outcome:
        """Run a seed in the ``usual`` way of its simulator. A subclass can replace its faults."""
        return usual(seed)

    @contextmanager
    def alive(self) -> Iterator[None]:
        """While this context lasts, the production code has the bug."""
        before = [(function, function.__code__) for function, _, _ in self.changes]
        mutated = [_changed(*change) for change in self.changes]
        try:
            for (function, _), code in zip(before, mutated, strict=True):
                function.__code__ = code
            yield
        finally:
            for function, code in before:
                function.__code__ = code


def episodes(*names: str) -> Needs:
    """Return the need for a plan that plays all of these episodes."""
    return lambda plan: set(names) <= set(plan.episodes)


def _changed(function: Any, old: str, new: str) -> CodeType:
    """Compile the function with the changed text. Raises ``ValueError`` if ``old`` is not there exactly once."""
    text = dedent(getsource(function))
    if old == FIRST:
        old, new = ":\n", f":\n    {new}\n"  # behind the parameters
    elif text.count(old) != 1:
        raise ValueError(f"{function.__qualname__} has {text.count(old)} times, not once: {old}")
    made: dict[str, Any] = {}
    exec(text.replace(old, new, 1), function.__globals__, made)
    code: CodeType = made[function.__name__].__code__
    return code
