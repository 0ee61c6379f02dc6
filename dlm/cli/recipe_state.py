"""Describes elections, semaphores, counters and jobs for ``dlm show`` and ``dlm ls``."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

import dlm
from dlm.cli.output import HoldAges
from dlm.protocol.labels import LEADER_HEAD
from dlm.recipes import by_name
from dlm.recipes.by_name import Named
from dlm.types.locks import ShortRow, whole
from dlm.types.names import name_text
from dlm.types.recipe_names import COUNTER, ELECTION, JOB, SEMAPHORE, gate_of
from vsync.flows.flow import run
from vsync.helpers.text import as_word

_WAITS = {
    ELECTION: "is a standby candidate",
    SEMAPHORE: "waits for a permit",
    COUNTER: "waits to change the counter",
    JOB: "is a standby",
}


def title(kind: str, name: bytes) -> str:
    """Return the kind and the name, such as ``election scheduler``."""
    return f"{kind} {as_word(name_text(name))}"


def role(kind: str, lock: bytes, holder: dlm.Holder) -> str:
    """Say what a holder does, with its fencing token."""
    if kind == ELECTION:
        return f"is the leader in term {holder.fence}"
    if kind == SEMAPHORE:
        return f"holds permit {name_text(lock).rpartition('/')[2]} with fence {holder.fence}"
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
    yield from (f"  {label}: {text or '-'}" for label, text in _stored(recipe).items())
    for lock, holder in recipe.holders:
        yield f"  {holder._who_with(nodes)} {role(recipe.kind, lock, holder)}, for {ages.of(lock, holder)}"
    yield from (f"  {waiter._who_with(nodes)} {_WAITS[recipe.kind]}" for waiter in recipe.waiters)


def to_json(recipe: Named) -> dict[str, Any]:
    """Return it for ``--json``."""
    holders = [{"lock": name_text(lock), **holder.to_json()} for lock, holder in recipe.holders]
    queues = {"holders": holders, "waiters": [waiter.to_json() for waiter in recipe.waiters]}
    return {"kind": recipe.kind, "name": name_text(recipe.name), **_stored(recipe), **queues}


def folded(
    locks: dlm.Client, rows: Sequence[dlm.LockInfo | ShortRow], is_filtered: bool, fresh: bool
) -> Iterator[tuple[dlm.LockInfo | ShortRow, str | None]]:
    """Yield the rows of ``dlm ls``, with one row for all locks of a semaphore or an election, and its kind."""
    recipes = {row.name for row in rows if row.value and by_name.identify(whole(row))[0] in (ELECTION, SEMAPHORE)}
    permits: dict[bytes | None, list[dlm.LockInfo]] = {}
    for row in rows if recipes else ():
        if (gate := gate_of(row.name)) in recipes:
            permits.setdefault(gate, []).append(whole(row))
    for row in rows:
        if row.name in recipes:
            info, listed = whole(row), permits.get(row.name, ())
            recipe = run(by_name.complete(locks, info, fresh)) if is_filtered else by_name.assemble(info, listed)
            yield _as_row(recipe), recipe.kind
        elif not recipes or gate_of(row.name) not in recipes:
            yield row, None


def _as_row(recipe: Named) -> dlm.LockInfo:
    """A semaphore has no single fencing token, and the value block is internal."""
    holders = tuple(replace(holder, asked=None) for _, holder in recipe.holders)
    waiters = tuple(replace(waiter, asked=None) for waiter in recipe.waiters)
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
