"""Describes elections, semaphores and the other recipes for ``dlm show`` and ``dlm ls``."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

import dlm
from dlm.cli import worker_state
from dlm.cli.output import HoldAges
from dlm.protocol.labels import LEADER_HEAD
from dlm.recipes import by_name
from dlm.recipes.by_name import Named
from dlm.types.locks import ShortRow, whole
from dlm.types.names import name_text
from dlm.types.recipe_names import (
    COUNTER,
    ELECTION,
    JOB,
    REGISTRY,
    SEMAPHORE,
    SHARDS,
    SHARDS_GATE,
    gate_of,
    permit_number,
)
from dlm.types.registrations import id_in
from vsync.flows.flow import run
from vsync.helpers.text import as_word

_WAITS = {
    ELECTION: "is a standby candidate",
    SEMAPHORE: "waits for a permit",
    COUNTER: "waits to change the counter",
    JOB: "is a standby",
}
_OF_WORKERS = REGISTRY, SHARDS


def title(kind: str, name: bytes) -> str:
    """Return the kind and the name, such as ``election scheduler``."""
    return f"{kind} {as_word(name_text(name))}"


def role(kind: str, lock: bytes, holder: dlm.Holder) -> str:
    """Say what a holder does, with its fencing token."""
    if kind == ELECTION:
        return f"is the leader in term {holder.fence}"
    if kind == SEMAPHORE:
        return f"holds permit {permit_number(lock)} with fence {holder.fence}"
    if kind in _OF_WORKERS:
        number = permit_number(lock)
        what = f"is registered as {as_word(id_in(holder.label))}" if number is None else f"owns shard {number}"
        return f"{what} with fence {holder.fence}"
    return f"holds the {kind} with fence {holder.fence}"


def _stored(recipe: Named) -> dict[str, str]:
    """Return what the value block tells people, by its label."""
    value = recipe.info.value or b""
    if recipe.kind == ELECTION:
        return {"identity": name_text(value[LEADER_HEAD.size :])}
    return {} if recipe.kind == SEMAPHORE else {"value" if recipe.kind == COUNTER else "record": name_text(value)}


def lines(recipe: Named, nodes: Mapping[int, str], ages: HoldAges) -> Iterator[str]:
    """Yield the description that ``dlm show`` prints."""
    yield f"{title(recipe.kind, recipe.name)}:"
    if recipe.kind in _OF_WORKERS:
        yield from worker_state.lines(recipe, nodes, ages)
        return
    yield from (f"  {label}: {text or '-'}" for label, text in _stored(recipe).items())
    for lock, holder in recipe.holders:
        yield f"  {holder._who_with(nodes)} {role(recipe.kind, lock, holder)}, for {ages.of(lock, holder)}"
    yield from (f"  {waiter._who_with(nodes)} {_WAITS[recipe.kind]}" for waiter in recipe.waiters)


def to_json(recipe: Named) -> dict[str, Any]:
    """Return it for ``--json``."""
    holders = [{"lock": name_text(lock), **holder.to_json()} for lock, holder in recipe.holders]
    queues = {"holders": holders, "waiters": [waiter.to_json() for waiter in recipe.waiters]}
    details = worker_state.to_json(recipe) if recipe.kind in _OF_WORKERS else _stored(recipe)
    return {"kind": recipe.kind, "name": name_text(recipe.name), **details, **queues}


def folded(
    locks: dlm.Client, rows: Sequence[dlm.LockInfo | ShortRow], is_filtered: bool, fresh: bool
) -> Iterator[tuple[dlm.LockInfo | ShortRow, str | None]]:
    """Yield the rows of ``dlm ls``, with one row for all locks of a recipe, and its kind.

    Counters and jobs keep their rows. So does a permit whose semaphore is not listed.
    """
    recipes = _recipes_by_lock(row for row in rows if isinstance(row, dlm.LockInfo))  # a short row is a plain lock
    parts: dict[tuple[str, bytes], list[dlm.LockInfo]] = {}
    for row in rows if recipes else ():
        if found := recipes.get(row.name) or recipes.get(gate_of(row.name)):
            parts.setdefault(found, []).append(whole(row))
    for row in rows:
        if not recipes or (found := recipes.get(row.name) or recipes.get(gate_of(row.name))) is None:
            yield row, None
        elif listed := parts.pop(found, None):
            if is_filtered:
                recipe = run(by_name.complete(locks, listed[0], fresh))
            else:
                shards = by_name.assemble_shards(found[1], listed) if found[0] == SHARDS else None
                recipe = shards or by_name.assemble(listed[0], listed[1:])
            yield _as_row(recipe), recipe.kind


def _recipes_by_lock(rows: Iterable[dlm.LockInfo]) -> dict[bytes | None, tuple[str, bytes]]:
    """Return the kind and the name of the recipe that uses each lock, except permits."""
    found: dict[bytes | None, tuple[str, bytes]] = {}
    for row in rows:
        kind, name = recipe = by_name.identify(row)
        if kind == SHARDS:
            found[name + SHARDS_GATE] = recipe
        if kind in (ELECTION, SEMAPHORE, *_OF_WORKERS):
            found.setdefault(row.name, recipe)
    return found


def _as_row(recipe: Named) -> dlm.LockInfo:
    """Only an election has a single fencing token, and the value block is internal. A worker is listed once."""
    holders = tuple(replace(holder, asked=None) for _, holder in recipe.holders)
    waiters = tuple(replace(waiter, asked=None) for waiter in recipe.waiters)
    if recipe.kind in _OF_WORKERS:
        workers = worker_state.workers_of(recipe)
        holders = tuple(each.process for each in workers if each.registration or each.shards)
        waiters = tuple(replace(each.waiting[0], asked=None) for each in workers if each.waiting)
    fence = holders[0].fence if recipe.kind == ELECTION else None
    return replace(
        recipe.info,
        name=recipe.name,
        holders=holders,
        converting=(),
        waiters=waiters,
        fence=fence,
        value_valid=None,
    )
