"""Recipes lock names that are derived from their own. Commands that get a recipe's name point to those locks."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import NamedTuple

import dlm
from dlm.arguments import MAX_RECIPE_NAME
from dlm.cli.recipe_state import RecipeState, state_of
from dlm.types.names import name_bytes
from vsync.helpers.text import shell_words

#: Each recipe, and the suffix of a name on which it has a lock while it is in use.
_SUFFIXES = {"election": "/leader", "semaphore": "/permits", "barrier": "/barrier", "counter": "/counter"}


class RecipeInUse(NamedTuple):
    """A recipe that has locks. Only semaphores and elections have a ``state``."""

    kind: str
    name: str
    space: str
    state: RecipeState | None

    def command(self, verb: str, lock: str, options: str = "") -> str:
        """Return a ``dlm`` command for one of its locks that can be pasted into a shell."""
        quoted = shell_words(self.space).removeprefix("-- ")  # the value of an option needs no separator
        space = "" if self.space == "default" else f"--space {quoted} "
        return f"dlm {verb} {space}{shell_words(lock, options)}"


def recipes_in_use(locks: dlm.Client, name: str, fresh: bool) -> Iterator[RecipeInUse]:
    """Yield the recipes that are called ``name``."""
    if len(name_bytes(name)) > MAX_RECIPE_NAME:
        return
    for kind, suffix in _SUFFIXES.items():
        try:
            info = locks.show(name + suffix, fresh=fresh)
        except dlm.InvalidRequest:  # the daemon allows only shorter names
            continue
        if info is not None:
            yield RecipeInUse(kind, name, locks.space_name, state_of(locks, info, fresh))


def recipe_hints(recipes: list[RecipeInUse], nodes: Mapping[int, str]) -> str:
    """Return a sentence that names each recipe, with the command that lists it."""

    def hint(recipe: RecipeInUse) -> str:
        leaders = recipe.state.holders if recipe.state and recipe.kind == "election" else ()
        state = "exists" if recipe.kind == "counter" else "is in use"
        state = f"is led by {leaders[0][1].who_with(nodes)}" if leaders else state
        command = recipe.command("ls", recipe.name + _SUFFIXES[recipe.kind])
        return f"the {recipe.kind} {recipe.name!r} {state}; see {command}"

    return f"{recipes[0].name!r} is not a lock, but {', and '.join(map(hint, recipes))}"


def break_hints(recipes: list[RecipeInUse], nodes: Mapping[int, str]) -> Iterator[str]:
    """Yield a line for each leader and each holder of a permit, and a command that breaks only that lock."""
    for recipe in recipes:
        if (state := recipe.state) is not None:
            for lock, holder in state.holders:
                yield f"  {state.holding(lock, holder, nodes)}. To take that away, run:"
                yield f"    {recipe.command('break', lock, f'--fence {holder.fence}')}"
