"""Who holds a semaphore or leads an election, and who waits, put together from the rows of their locks."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import dlm
from dlm.types.names import name_text
from vsync.helpers.text import as_word
from vsync.status.recipes import ELECTION, gate_of, recipe_of


@dataclass(frozen=True, slots=True)
class RecipeState:
    """A semaphore or an election that is in use."""

    kind: str
    name: str
    holders: tuple[tuple[str, dlm.Holder], ...]  #: each with the name of the lock that it holds
    waiters: tuple[dlm.Holder, ...]  #: in queue order

    def holding(self, lock: str, holder: dlm.Holder, nodes: Mapping[int, str]) -> str:
        """Describe one of the ``holders``."""
        if self.kind == ELECTION:
            return f"{holder.who_with(nodes)} is the leader in term {holder.fence}"
        return f"{holder.who_with(nodes)} holds permit {lock.rpartition('/')[2]} with fence {holder.fence}"

    def lines(self, nodes: Mapping[int, str]) -> Iterator[str]:
        """Yield the description that ``dlm show`` prints."""
        yield f"{self.kind} {as_word(self.name)}:"
        yield from (f"  {self.holding(lock, holder, nodes)}" for lock, holder in self.holders)
        waits = "is a standby candidate" if self.kind == ELECTION else "waits for a permit"
        yield from (f"  {waiter.who_with(nodes)} {waits}" for waiter in self.waiters)

    def to_json(self) -> dict[str, Any]:
        """Return it for ``--json``."""
        holders = [{"lock": lock, **holder.to_json()} for lock, holder in self.holders]
        waiters = [waiter.to_json() for waiter in self.waiters]
        return {"kind": self.kind, "name": self.name, "holders": holders, "waiters": waiters}


def _exclusive(info: dlm.LockInfo) -> list[dlm.Holder]:
    return [one for one in (*(info.holders or ()), *(info.converting or ())) if one.mode is dlm.Mode.EX]


def _recipe(info: dlm.LockInfo) -> tuple[str, bytes] | None:
    return recipe_of(info.name, info.value, (one.fence for one in _exclusive(info))) if info.value else None


def state_of(locks: dlm.Client, info: dlm.LockInfo, fresh: bool) -> RecipeState | None:
    """Return the state of the recipe whose waiters queue for the lock ``info``, if there is one."""
    if (recipe := _recipe(info)) is None:
        return None
    below = [] if recipe[0] == ELECTION else locks.ls(info.name + b"/", fresh=fresh)
    return _state(*recipe, info, [row for row in below if gate_of(row.name) == info.name])


def _state(kind: str, name: bytes, info: dlm.LockInfo, permits: Sequence[dlm.LockInfo]) -> RecipeState:
    held = [info] if kind == ELECTION else sorted(permits, key=lambda row: (len(row.name), row.name))
    holders = tuple((name_text(row.name), one) for row in held for one in _exclusive(row))
    first = [one for row in permits for one in row.waiters or ()][:1]  # it has a request for each permit
    queue = [one for one in info.waiters or () if one.asked is dlm.Mode.EX]
    return RecipeState(kind, name_text(name), holders, (*first, *queue))


def folded(
    locks: dlm.Client, rows: Sequence[dlm.LockInfo], is_filtered: bool, fresh: bool
) -> Iterator[tuple[dlm.LockInfo, str | None]]:
    """Yield the rows of ``dlm ls``, with one row for all locks of a recipe, and the kind of that recipe."""
    recipes = {row.name: recipe for row in rows if (recipe := _recipe(row))}
    permits: dict[bytes | None, list[dlm.LockInfo]] = {}
    for row in rows if recipes else ():
        permits.setdefault(gate_of(row.name), []).append(row)
    for row in rows:
        if row.name in recipes:
            listed = _state(*recipes[row.name], row, permits.get(row.name, ()))
            state = (state_of(locks, row, fresh) if is_filtered else None) or listed
            yield _as_row(row, recipes[row.name][1], state), state.kind
        elif not recipes or gate_of(row.name) not in recipes:
            yield row, None


def _as_row(row: dlm.LockInfo, name: bytes, state: RecipeState) -> dlm.LockInfo:
    """A semaphore has no single fencing token, and the value block is internal."""
    holders = tuple(replace(holder, asked=None) for _, holder in state.holders)
    waiters = tuple(replace(waiter, asked=None) for waiter in state.waiters)
    fence = holders[0].fence if state.kind == ELECTION else None
    return replace(row, name=name, holders=holders, converting=(), waiters=waiters, fence=fence, value_valid=None)
