"""Recipes lock names that are derived from their own. ``dlm show NAME`` points the operator to them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from shlex import quote

import dlm
from dlm.arguments import MAX_RECIPE_NAME
from dlm.types.names import name_bytes

__all__ = ["recipe_hints"]

#: Each recipe, and the suffix of a name on which it has a lock while it is in use.
_SUFFIXES = {"election": "/leader", "semaphore": "/permits", "barrier": "/barrier", "counter": "/counter"}


def recipe_hints(locks: dlm.Client, name: str, nodes: Mapping[int, str], fresh: bool) -> Iterator[str]:
    """Yield a sentence for each recipe called ``name`` that is in use, with the command that shows its locks."""
    if len(name_bytes(name)) > MAX_RECIPE_NAME:
        return
    space = "" if locks.space_name == "default" else f"--space {quote(locks.space_name)} "
    for recipe, suffix in _SUFFIXES.items():
        try:
            info = locks.show(name + suffix, fresh=fresh)
        except dlm.InvalidRequest:  # the daemon allows only shorter names
            continue
        if info is None:
            continue
        leaders = [each for each in info.holders or () if recipe == "election" and each.mode is not dlm.Mode.NL]
        state = f"is led by {leaders[0].who_with(nodes)}" if leaders else "is in use"
        yield f"the {recipe} {name!r} {state}; see dlm ls {space}{quote(name + suffix)}"
