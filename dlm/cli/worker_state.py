"""Describes the registrations of a registry, and the workers of shards, for ``dlm show``."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping
from itertools import groupby
from typing import Any, NamedTuple

import dlm
from dlm.cli.output import HoldAges
from dlm.protocol.permits import MAX_PERMITS
from dlm.recipes.by_name import Named
from dlm.types.recipe_names import REGISTRY, permit_number
from dlm.types.registrations import fields_in, id_in
from vsync.helpers.text import as_word


class Worker(NamedTuple):
    """Everything that has one id."""

    id: str
    registration: dlm.Holder | None  #: its newest lock. Shards can outlast it
    fields: Mapping[str, Any]  #: of that lock's label
    shards: dict[int, tuple[bytes, dlm.Holder]]  #: by number, each with the name of its lock
    waiting: list[dlm.Holder]  #: its requests for shards

    @property
    def process(self) -> dlm.Holder:
        """Any of its locks."""
        return self.registration or [*(one for _, one in self.shards.values()), *self.waiting][0]


def workers_of(recipe: Named) -> list[Worker]:
    """Return the registered ones, oldest first, and then the others."""
    registrations = [one for lock, one in recipe.holders if permit_number(lock) is None]
    newest = {id_in(one.label): one for one in sorted(registrations, key=lambda one: one.fence)}
    registered = [Worker(name, one, fields_in(one.label), {}, []) for name, one in newest.items()]
    found = {each.id: each for each in sorted(registered, key=_since)}

    def owner(lock: dlm.Holder) -> Worker:
        return found.setdefault(name := id_in(lock.label), Worker(name, None, {}, {}, []))

    for lock, one in recipe.holders:
        if (number := permit_number(lock)) is not None:
            owner(one).shards[number] = lock, one
    for one in recipe.waiters:
        owner(one).waiting.append(one)
    return list(found.values())


def _since(worker: Worker) -> int:
    since = worker.fields.get("since")
    return since if isinstance(since, int) else worker.process.fence


def _count(recipe: Named, workers: list[Worker]) -> int:
    """Return the number of shards. While none is owned, only the workers know it."""
    claims = (each.fields.get("shards") for each in workers)
    return recipe.size or next((n for n in claims if type(n) is int and 0 < n <= MAX_PERMITS), 0)


def _unowned(recipe: Named, workers: list[Worker]) -> list[int]:
    return sorted(set(range(_count(recipe, workers))).difference(*(each.shards for each in workers)))


def lines(recipe: Named, nodes: Mapping[int, str], ages: HoldAges) -> Iterator[str]:
    """Yield the lines below the title."""
    workers = workers_of(recipe)
    if recipe.kind != REGISTRY:
        yield f"  count: {_count(recipe, workers) or '?'}"
        yield f"  unowned: {_ranges(_unowned(recipe, workers)) or '-'}"
    for each in workers:
        who, name = each.process._who_with(nodes), as_word(each.id)
        if (one := each.registration) is None:
            yield f"  {who} is no longer registered as {name}"
        else:
            leaving = ", and is leaving" if each.fields.get("leaving") else ""
            age = ages.of(recipe.info.name, one)
            yield f"  {who} is registered as {name} with fence {one.fence}, for {age}{leaving}"
            data = json.dumps(each.fields["data"], ensure_ascii=False) if "data" in each.fields else "?"
            yield f"    data: {data}"
        for number, (lock, one) in each.shards.items():
            yield f"    shard {number} with fence {one.fence}, for {ages.of(lock, one)}{', parked' * one.parked}"
        if each.waiting:
            yield f"    waits for {len(each.waiting)} {'shard' if len(each.waiting) == 1 else 'shards'}"


def _ranges(numbers: Iterable[int]) -> str:
    """Return ``0-3, 7``."""
    runs = ([n for _, n in run] for _, run in groupby(enumerate(numbers), lambda pair: pair[1] - pair[0]))
    return ", ".join(f"{run[0]}-{run[-1]}" if len(run) > 1 else str(run[0]) for run in runs)


def to_json(recipe: Named) -> dict[str, Any]:
    """Return the fields for ``--json`` that other recipes do not have."""
    workers = workers_of(recipe)
    if recipe.kind == REGISTRY:
        return {"registrations": list(map(_registration_json, workers))}
    rows = [
        {
            **_registration_json(each),
            "leaving": bool(each.fields.get("leaving")),
            "shards": [{"number": n, "fence": one.fence} for n, (_, one) in each.shards.items()],
            "waiting": len(each.waiting),
        }
        for each in workers
    ]
    return {"count": _count(recipe, workers) or None, "workers": rows, "unowned": _unowned(recipe, workers)}


def _registration_json(worker: Worker) -> dict[str, Any]:
    one = worker.process
    return {
        "id": worker.id,
        **({"data": worker.fields["data"]} if "data" in worker.fields else {}),
        "program": one.program,
        "node": one.node,
        "pid": one.pid,
        "fence": worker.registration.fence if worker.registration else None,
        "parked": one.parked,
    }
