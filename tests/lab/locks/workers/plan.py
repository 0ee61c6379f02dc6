"""What a seed is made of: its faults, its programs, and the thresholds that it shrinks."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from random import Random

from tests.lab.locks.programs.process import SECOND
from tests.lab.locks.swarm.budgets import SHORT_PAUSES, TINY, Budgets
from tests.lab.ring.disks.plan import TIMING, FaultPlan
from tests.lab.ring.simulator.options import LinkOptions, Options

#: Methods of ``Episodes``. A seed plays a few, and those that are here twice more often.
EPISODES = (
    "power_cut", "crash", "stop", "partition", "reform", "downgrade", "roll", "rescale", "rescale", "disturb",
    "disturb", "freeze", "disagree", "rest", "lag", "evict", "strand", "abandon", "mix", "cut_update",
)  # fmt: skip
#: What happens to programs, with the share of the seeds in which it also happens beside other faults.
MISHAPS = {"pause": 0.3, "cut": 0.3, "hang_up": 0.3, "kill": 0.3, "break_lock": 0.3}
HANDOVER_S = 0.15
MAX_REGISTRATIONS = "dlm.protocol.labels.MAX_REGISTRATIONS"
PAGE_ROWS = "dlm.node.observing.watches.PAGE_ROWS"
LOCKS_PER_NAME = "dlm.node.locks.handles.LOCKS_PER_NAME"

#: An overdue lock stays as long as in the product, so only a read, a watch or a request can expire it.
_SHORT: Budgets = {
    **{name: value for name, value in SHORT_PAUSES.items() if not name.endswith("OVERDUE_US")},
    "vsync.store.store.REPAIR_US": 50_000,
    "dlm.recipes.shards.HANDOVER_S": HANDOVER_S,
    "dlm.recipes.shards.RESTART_S": 0.05,
    "dlm.recipes.registry.RETRY_S": 0.1,
}
_OF_SWARM = ("TURN_BUDGET", "backlog.PORTION", "jobs.WINDOW", "MAX_UNPACKED", "DEMOTE_AFTER", "VACANT_KEPT",
             "MARK_EVERY", "short_way.ENABLED", "handles.OPEN")  # fmt: skip
_TINY = {
    PAGE_ROWS: (0.6, (1, 2)),
    "dlm.node.observing.reads.AT_ONCE": (0.5, (1,)),
    MAX_REGISTRATIONS: (0.15, (5, 6)),
    LOCKS_PER_NAME: (0.15, (6,)),
    **{name: (0.25, values) for name, values in TINY.items() if name.endswith(_OF_SWARM)},
}


@dataclass(frozen=True)
class Plan(FaultPlan):
    """The same seed always gives the same plan."""

    answer: str = "stable"  #: the setting. Only under ``stable`` do locks stay overdue
    shards: int = 4
    roles: tuple[str, ...] = ()  #: the names of classes in ``roles``, one for each that should be running
    remote: float = 0  #: the share of the programs that have a host of their own
    keep: bool | None = None  #: the argument of all recipes
    max_pause: float | None = None  #: likewise
    bad_serves: float = 0  #: the share of the calls of ``serve`` that fail or return
    mishaps: tuple[str, ...] = ()
    budgets: Budgets = field(default_factory=dict)

    def __str__(self) -> str:
        tiny = {name.rpartition(".")[2]: value for name, value in self.budgets.items() if name in _TINY}
        return (
            f"{super().__str__()}\n{self.answer}, {self.shards} shards, {self.roles}, remote {self.remote}\n"
            f"keep={self.keep}, max_pause={self.max_pause}, bad serves {self.bad_serves}, {self.mishaps}, {tiny}"
        )


def draw(seed: int) -> Plan:
    """Return the plan of a seed."""
    rng = Random(f"workers/plan/{seed}")
    hop, lease = rng.choice([200, 1_000]), TIMING.lease
    links = LinkOptions(hop // 2, hop, cut_in_flight=rng.random() < 0.5)
    if rng.random() < 0.15:
        links = replace(links, loss=0.005, duplicate=0.02, reorder=rng.choice([0, 0.05]))
    timing = replace(TIMING, keep=rng.choice([0, 2 * lease, 2 * lease, 2 * lease]))
    counts = {"Worker": (0, 1, 2, 2, 3), "Registrant": (0, 1, 2), "Candidate": (0, 1, 2)}
    counts |= dict.fromkeys(("MembersWatcher", "OwnersWatcher", "LeadersWatcher"), (0, 1))
    return Plan(
        Options(seed, rng.choice([2, 3, 3, 3]), timing=timing, links=links),
        tuple(rng.choice(EPISODES) for _ in range(rng.choice([1, 1, 2]))),
        upgrades=rng.random() < 0.05,
        answer=rng.choice(["stable", "delivery"]),
        shards=rng.choice([4, 4, 5, 6, 8]),
        roles=tuple(name for name, each in counts.items() for _ in range(rng.choice(each))),
        remote=rng.choice([0, 0.3, 0.6]),
        keep=rng.choice([None, None, True]) if timing.keep else None,
        max_pause=rng.choice([None, None, 3 * lease / SECOND]) if timing.keep else 3 * lease / SECOND,
        bad_serves=rng.choice([0, 0, 0.2]),
        mishaps=tuple(name for name, share in MISHAPS.items() if rng.random() < share),
        budgets={**_SHORT, **{name: rng.choice(each) for name, (p, each) in _TINY.items() if rng.random() < p}},
    )
