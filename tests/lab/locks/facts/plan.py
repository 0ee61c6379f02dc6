"""What a seed is made of: its cluster, its kinds of calls, and its kinds of faults. Each has only some of them."""

from __future__ import annotations

from dataclasses import dataclass
from random import Random

from dlm.table.facts import LEAST_BYTES
from tests.lab.locks.swarm.budgets import SHORT_PAUSES, TINY, Budgets
from tests.lab.ring.disks.plan import FaultPlan, draw_faults

CALLS = ("count", "job", "group", "space", "hold", "recover")
#: Methods of ``Episodes``, with the share of the seeds that have them. Each seed has power cuts.
EPISODES = {
    "crash": 0.4, "stop": 0.3, "partition": 0.4, "sicken": 0.6, "lose": 0.3, "vote": 0.2, "resize": 0.15,
    "override": 0.12, "downgrade": 0.06, "probe_disks": 0.2, "probe_silence": 0.1, "split_disks": 0.2,
    "outvote": 0.12, "shrink": 0.1, "strand": 0.12, "cut_short": 0.15, "abandon": 0.1,
    "replace": 0.1, "configure": 0.1,
}  # fmt: skip
#: Methods of ``DiskEpisodes``, likewise. They follow the others.
DISK_EPISODES = {"drop_pages": 0.15, "decay": 0.15, "diverge": 0.25, "overtake": 0.12}
#: The simulated timers are shorter than the real ones.
_SHORT: Budgets = {
    **SHORT_PAUSES,
    "vsync.store.store.REPAIR_US": 50_000,
    "vsync.store.store.LISTEN_US": 400_000,
    "vsync.store.store.STALL_US": 200_000,
    "vsync.services.nodes.DISK_PATIENCE_US": 300_000,
}
_SHRUNK = ("dlm.table.facts.", "dlm.table.turn_budget.", "dlm.table.copies.backlog.", "dlm.table.names.packing.",
           "dlm.table.constants.VACANT", "dlm.table.constants.DEMOTE", "dlm.table.copies.state_transfer.CHUNK",
           "vsync.store.store.LISTEN")  # fmt: skip


@dataclass(frozen=True)
class Plan(FaultPlan):
    """The same seed always gives the same plan."""

    calls: tuple[str, ...] = CALLS
    remote: bool = False  #: one program has a host of its own
    budgets: Budgets | None = None
    quota: int = 0  #: how many small facts a user may have; 0: the real quota, which no seed reaches

    def __str__(self) -> str:
        return f"{super().__str__()}, remote {self.remote}, calls {self.calls}, quota {self.quota}"


def draw(seed: int) -> Plan:
    """Return the plan of a seed."""
    rng = Random(f"facts/plan/{seed}")
    faults = draw_faults(seed, rng, EPISODES)
    calls = tuple(kind for kind in CALLS if rng.random() < 0.5) or ("count",)
    tiny = {
        name: rng.choice(each) for name, each in TINY.items() if name.startswith(_SHRUNK) and rng.random() < 0.3
    }
    is_remote = rng.random() < 0.15 and faults.options.quorum.excludes
    calls += ("install",) * ("count" in calls and rng.random() < 0.6)
    episodes = (*faults.episodes, *(kind for kind, share in DISK_EPISODES.items() if rng.random() < share))
    quota = rng.randint(1, 4) if rng.random() < 0.2 else 0
    budgets = {**_SHORT, **tiny, **({"dlm.node.facts.QUOTA": quota * LEAST_BYTES} if quota else {})}
    return Plan(faults.options, episodes, faults.diskless, faults.upgrades, calls, is_remote, budgets, quota)
