"""What a seed with a full stop draws. Each word is the end of the name of a method of ``operator.FullStop``."""

from __future__ import annotations

from dataclasses import dataclass, replace
from random import Random
from typing import Any

_NODES = (1, 1, 2, 2, 3, 3, 3, 3, 3, 3, 3, 5)
_ORDERS = ("together", "together", "close", "close", "spread", "one_by_one")
_BEFORE = ("crash_all", "crash_all", "crash_one", "break", "force", "restart_one", "stall_one", "older_file")
_DURING = ("crash", "crash_at_save", "partition", "loss", "traffic_and_partition", "full_disk", "former")
_BETWEEN = ("damage_files", "damage_files", "crash_at_start", "lose_disk", "former")
_AGAIN = ("without_quorum", "while_forming", "while_forming", "during_transfer", "during_grace")
#: Independent choices seldom give all that these need.
_FOCUSES: tuple[dict[str, Any], ...] = (
    {"before": "restart_one", "has_slow_transfers": True},
    {"before": "crash_one", "order": "together", "is_eager": True, "nodes": 3},
    {"before": "stall_one", "order": "together", "has_fencing": True, "is_majority_only": False, "nodes": 3},
    {"again": "joiners", "is_majority_only": True, "has_slow_transfers": True, "has_latecomers": False, "nodes": 3},
    {"order": "close", "is_eager": True, "has_slow_transfers": True},
    {"after": "crash_all", "has_latecomers": True, "nodes": 3},
    {"during": "traffic", "is_majority_only": True, "order": "together", "nodes": 3},
)


@dataclass(frozen=True, slots=True)
class Script:
    """One full stop. An empty word means that nothing happens at that point."""

    nodes: int
    order: str  #: in which the nodes get SIGTERM
    is_majority_only: bool = False  #: the other nodes keep running, without a quorum
    is_eager: bool = False  #: each node starts again immediately, while others may still be stopping
    is_long: bool = False  #: the nodes are down for longer than half of the keep time
    has_latecomers: bool = False  #: a minority stays away until the others grant locks
    before: str = ""  #: just before the stop
    during: str = ""  #: a fault during the stop
    between: str = ""  #: a fault while the nodes are down
    again: str = ""  #: when the nodes are stopped a second time
    after: str = ""  #: before the latecomers start
    keep_leases: int = 3  #: the keep time
    has_fencing: bool = False  #: lockspace ``default`` demands it, so its locks cannot be kept
    has_recovery: bool = False  #: it demands that too. The latecomers stop last, and applications recover slowly
    has_slow_transfers: bool = False
    has_cached_locks: bool = False  #: programs take them again and again, without asking their node
    has_healthy_programs: bool = True  #: they neither stall nor break locks, and their cables are not cut


def draw_script(rng: Random) -> Script:
    """Draw a script. About half of them have no fault, because those allow the strictest judgement."""
    return _with_rare_parts(_draw_usual(rng), rng)


def _draw_usual(rng: Random) -> Script:
    def sometimes(share: float, words: tuple[str, ...]) -> str:
        return rng.choice(words) if rng.random() < share else ""

    script = Script(
        nodes=rng.choice(_NODES),
        order=rng.choice(_ORDERS),
        is_majority_only=rng.random() < 0.25,
        is_eager=rng.random() < 0.3,
        is_long=rng.random() < 0.12,
        has_latecomers=rng.random() < 0.2,
        again=sometimes(0.25, _AGAIN),
        keep_leases=rng.choice([3, 3, 3, 4]),
        has_fencing=rng.random() < 0.06,
        has_slow_transfers=rng.random() < 0.15,
    )
    kind = rng.random()
    if kind < 0.3:
        return replace(script, **rng.choice(_FOCUSES))
    if kind < 0.55:
        return script
    return replace(
        script, before=sometimes(0.45, _BEFORE), during=sometimes(0.45, _DURING),
        between=sometimes(0.4, _BETWEEN), has_healthy_programs=rng.random() < 0.6,
    )  # fmt: skip


def _with_rare_parts(script: Script, rng: Random) -> Script:
    """Sometimes draw one of the stories that independent choices would hardly ever give."""
    kind = rng.random()
    if kind < 0.05:
        return replace(script, after="old_files")
    if kind < 0.08:
        return replace(script, between="foreign_files", is_eager=False)
    if kind < 0.11:
        return Script(3, "one_by_one", has_latecomers=True, has_fencing=True)
    if kind < 0.14:
        return Script(3, script.order, is_majority_only=script.is_majority_only, has_cached_locks=True)
    if kind < 0.2:
        return Script(rng.choice([3, 3, 5]), script.order, before="empty_start")
    if kind < 0.27:
        after = rng.choice(["long_absence", "", script.after])
        nodes, again = rng.choice([3, 3, 5]), rng.choice(["", "", "", script.again])
        return Script(nodes, "one_by_one", has_latecomers=True, has_recovery=True, again=again, after=after)
    return script
