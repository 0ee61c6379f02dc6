"""``overview``: the usual loads of clients of ``vsyncd``, each in turns with all other lock services.

- ``entities``: each caller locks a random one of 10,000 names that all callers use, and holds it for 0 to 1 ms.
- ``entities-batch``: the same with several names in one ``acquire_all``, beside one name at a time.
- ``lock-first``: each name is new.
- ``sparse``: one caller at each node locks a new name every 30 ms. The value is the time of ``acquire``.

The other rows are a choice from ``tests.lab.lock_bench.locking`` and ``tests.lab.lock_bench.matrix``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from tests.lab.lock_bench.callers import MANY, Callers, by_time, callers_text, of_daemons, of_peer, share
from tests.lab.lock_bench.matrix import in_cluster
from tests.lab.lock_bench.measuring import Bench
from tests.lab.lock_bench.pairs import BATCHES, ENTITY, NEW_NAME, SPARSE
from tests.lab.lock_bench.peers.services import PEERS, Server, present_peers
from tests.lab.ring_bench.report.rounds import Measure
from tests.lab.ring_bench.report.rows import Row, Sample

OVERVIEW = "overview"
BATCH = "entities-batch"
WITH_PEERS = (OVERVIEW, "entities", "sparse", "lock-first")
WHATS = (*WITH_PEERS, BATCH)
SINGLY = "one name at a time"
OURS = "vsyncd"
BATCH_CALLERS = 4
TURN_S = 0.5
WARM_S = 4.0  #: Java compiles ZooKeeper meanwhile, and entities spread over the nodes
CELLS = (("awaited", 1), ("awaited", MANY))  #: of the matrix


class Load(NamedTuple):
    """One row. ``way``: of ``pairs``. ``warm``: a turn of ``WARM_S`` comes first, and does not count."""

    what: str
    way: str
    callers: int
    warm: bool = False


PRIVATE = (Load("lock-cached", "default with", 1), Load("lock-private", "handle", 1))
#: New names come last, as nodes give them back later.
OTHERS = (
    Load("lock-shared", "handle", 1),
    Load("lock-shared", "handle", MANY),
    Load("entities", ENTITY, 4, warm=True),
    Load("entities", ENTITY, MANY),
    Load("entities", ENTITY, 1),
    Load("sparse", SPARSE, 3),
    Load("lock-first", NEW_NAME, 1),
)


def overview(bench: Bench) -> Iterator[Row]:
    """Yield the rows. Raises ``VsyncError``."""
    whole = OVERVIEW in bench.options.only
    with ExitStack() as stack:
        bench.tell("the cluster is started")
        daemons = bench.cluster(stack)
        ours = partial(stack.enter_context(of_daemons(daemons, "bench", MANY)).measure, daemons=daemons)
        present = present_peers(bench.options.peers and bench.options.wants(*WITH_PEERS), PEERS)
        peers = {peer: _warm_peer(bench, stack, peer).measure for peer in present}
        if whole:
            for load in PRIVATE:
                yield from _rows(bench, load, ours, peers)
            share(stack, daemons, "bench")
        for load in OTHERS:
            if whole or (load.what in WHATS and bench.options.wants(load.what)):
                yield from _rows(bench, load, ours, peers)
        if bench.options.wants(OVERVIEW, BATCH):
            yield from _batches(bench, ours)
    for nodes in (2, 3) if whole else ():
        yield from in_cluster(bench, nodes, CELLS)


def _batches(bench: Bench, ours: Callable[..., Sample]) -> Iterator[Row]:
    """Yield names a second. The other figures are those of a whole batch."""
    which = range(BATCH_CALLERS)
    ours(ENTITY, WARM_S, which)
    entrants = {way: partial(ours, way, TURN_S, which) for way in (ENTITY, *BATCHES)}
    found = bench.contest(callers_text(BATCH, BATCH_CALLERS), entrants)
    for way, size in BATCHES.items():
        names = replace(found[way], value=found[way].value * size)
        yield from bench.rows(BATCH, way, names, {SINGLY: found[ENTITY]}, unit="names/s", callers=BATCH_CALLERS)


def _warm_peer(bench: Bench, stack: ExitStack, peer: str) -> Callers:
    bench.tell(f"{peer} is started")
    callers = stack.enter_context(of_peer(stack.enter_context(Server(peer)), MANY))
    callers.measure("handle", WARM_S)
    return callers


def _rows(
    bench: Bench, load: Load, ours: Callable[..., Sample], peers: Mapping[str, Callable[..., Sample]]
) -> list[Row]:
    """Measure one load in turns. ``ours`` and ``peers`` are ``Callers.measure`` of each system."""
    which = range(load.callers)
    systems = {OURS: ours, **peers}
    for measure in systems.values() if load.warm else ():
        measure(load.way, WARM_S, which)
    entrants: dict[str, Measure] = {name: partial(each, load.way, TURN_S, which) for name, each in systems.items()}
    unit = "1/s"
    if load.way == SPARSE:
        entrants, unit = {name: by_time(measure) for name, measure in entrants.items()}, "us"
    found = bench.contest(callers_text(load.what, load.callers), entrants)
    return bench.rows(load.what, load.way, found.pop(OURS), found, unit=unit, callers=load.callers)
