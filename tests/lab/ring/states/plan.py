"""What a seed is made of: its faults, its kinds of calls, and the thresholds that it shrinks."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from random import Random

from tests.lab.ring.disks.plan import FaultPlan, draw_faults

#: Methods of ``Episodes``, with the share of the seeds that have them.
EPISODES = {
    "crash": 0.4, "stop": 0.2, "partition": 0.4, "sicken": 0.5, "lose": 0.3, "vote": 0.2, "resize": 0.15,
    "override": 0.12, "downgrade": 0.06, "split_disks": 0.2, "outvote": 0.15, "shrink": 0.1, "strand": 0.12,
    "replace": 0.1, "configure": 0.1, "renew_disks": 0.15, "fill": 0.15, "pause": 0.15, "reform": 0.3,
    "blank": 0.15, "crowd": 0.2, "overtake": 0.1, "dispute": 0.3,
}  # fmt: skip
#: Further episodes, which follow the others. A generator of their own chooses them and their faults.
DISK_EPISODES = {"decay": 0.25, "diverge": 0.15, "rescue": 0.15, "revert": 0.05, "drop_pages": 0.12, "hoard": 0.12}
#: What happens besides plain reads and writes, with the share of the seeds that have it.
TRAITS = {
    "invalid": 0.5, "risky": 0.2, "kill": 0.6, "close": 0.4, "disconnect": 0.6, "stall": 0.4, "delete": 0.2,
    "discard": 0.3, "moves": 0.5, "stuck": 0.5,
}  # fmt: skip
DICTIONARY, REPLICA = "dictionary", "replica"
MB = "vsync.services.states.quotas.MB"  #: If it is tiny, states reach their limit.

#: The simulated timers are shorter than the real ones.
SHORT = {
    "vsync.store.store.REPAIR_US": 50_000,
    "vsync.store.store.LISTEN_US": 400_000,
    "vsync.services.nodes.DISK_PATIENCE_US": 300_000,
    "vsync.services.states.service.UPLOAD_US": 600_000,
    "vsync.services.states.log.READ_US": 100_000,
    "vsync.services.states.log.OVERDUE_US": 150_000,
    "vsync.replicas.link.LONGEST_PAUSE_S": 0.1,
    "vsync.replicas.applier.SILENT_S": 0.15,
    "vsync.replicas.compaction.LEAST_PAUSE_S": 0.05,
    "vsync.replicas.member.SAVE_AGAIN_S": 0.3,
}
#: Each with the share of the seeds that shrink it, and its values.
TINY: dict[str, tuple[float, tuple[int, ...]]] = {
    "vsync.services.states.catalog.TAIL_BYTES": (0.9, (1, 40, 100)),
    "vsync.services.states.catalog.WRITERS_KEPT": (0.5, (1, 2)),
    "vsync.services.states.catalog.PASTS_KEPT": (0.2, (1,)),
    "vsync.services.states.quotas.LEAST_LOG": (0.8, (1, 60, 200)),
    "vsync.services.states.quotas.UNCONFIRMED_BYTES": (0.2, (1, 400)),
    "vsync.services.states.quotas.SENT_BYTES": (0.2, (1,)),
    MB: (0.05, (1,)),
    "vsync.services.states.followers.CREDIT_BYTES": (0.4, (1, 500)),
    "vsync.services.states.service.BLOCKS_AT_ONCE": (0.4, (1, 2)),
    "vsync.services.states.own_copy.UNWRITTEN_BYTES": (0.5, (0, 60)),
    "vsync.services.states.log.EARLY_BYTES": (0.4, (0, 400)),
    "vsync.services.states.log.FETCHED_BYTES": (0.4, (1, 100)),
    "vsync.services.states.reads.ASK_ALL_US": (0.2, (1, 20_000)),
    "vsync.services.states.reads.ASK_ALL_EVERY": (0.3, (1, 3)),
    "vsync.services.states.transfer.BURST_BYTES": (0.4, (100, 300)),
    "vsync.services.states.transfer.AT_ONCE": (0.3, (2,)),
    "vsync.services.states.service.UPLOAD_US": (0.2, (100_000,)),
    "vsync.store.blocks.CACHE_BYTES": (0.7, (0, 100)),
    "vsync.store.store.LISTEN_US": (0.2, (2, 20_000)),
    "vsync.replicas.upload.PIECE_BYTES": (0.7, (20, 60)),
    "vsync.replicas.own_calls.BATCH_CALLS": (0.3, (1, 2)),
    "vsync.replicas.own_calls.LONGEST_WAIT_S": (0.2, (0, 1)),
    "vsync.services.states.quotas.LEAST_REMOVAL": (0.7, (1, 100)),
    "vsync.services.groups.deferred_work.PORTION": (0.6, (1, 4, 20)),
    "vsync.services.groups.deferred_work.PAUSE_US": (0.6, (100, 1000)),
    "vsync.services.groups.deferred_work.MAX_BYTES": (0.2, (1000,)),
    "vsync.services.states.followers.SLOW_US": (0.3, (-1,)),
    "vsync.services.states.catch_up.EXCERPTS_AT_ONCE": (0.3, (1,)),
    "vsync.services.states.catch_up.PATIENCE": (0.5, (0, 1)),
    "vsync.services.states.service.BYTES_PER_WORK": (0.2, (4,)),
    "vsync.services.states.service.PUSHES_PER_WORK": (0.2, (1,)),
    "vsync.services.states.followers.WAITING_PUSHES": (0.4, (0, 2)),
}


@dataclass(frozen=True)
class Plan(FaultPlan):
    """The same seed always gives the same plan."""

    kinds: tuple[str, ...] = (DICTIONARY,)  #: There is one state of each.
    traits: tuple[str, ...] = ()
    budgets: Mapping[str, float] = field(default_factory=dict)

    def __str__(self) -> str:
        tiny = {name.rpartition(".")[2]: value for name, value in self.budgets.items() if SHORT.get(name) != value}
        return f"{super().__str__()}, {self.kinds}, {self.traits}, {tiny}"


def draw(seed: int) -> Plan:
    """Return the plan of a seed."""
    rng = Random(f"states/plan/{seed}")
    faults = draw_faults(seed, rng, EPISODES)
    kinds = rng.choice([(DICTIONARY,), (DICTIONARY,), (REPLICA,), (REPLICA,), (DICTIONARY, REPLICA)])
    traits = tuple(name for name, share in TRAITS.items() if rng.random() < share)
    tiny = {name: rng.choice(values) for name, (share, values) in TINY.items() if rng.random() < share}
    traits += ("shrinks",) * (rng.random() < 0.4)  # programs declare some writes as removals, although none is one
    traits += ("peeks",) * (rng.random() < 0.3)  # opening a dictionary waits for its entries
    disks = Random(f"states/plan/disks/{seed}")
    episodes = *faults.episodes, *(name for name, share in DISK_EPISODES.items() if disks.random() < share)
    if faults.options.quorum.policy != "majority" or faults.diskless or "configure" in episodes:
        episodes = tuple(each for each in episodes if each not in ("rescue", "hoard"))
    if {"rescue", "revert"} & {*episodes} or disks.random() < 0.1:
        # Each member applies the log of a backup by itself, so ``apply`` must be deterministic.
        traits = (*(each for each in traits if each != "risky"), "backups")
    if "hoard" in episodes:  # only blocks take space, and no limit of states may come first
        tiny = {"vsync.services.states.catalog.TAIL_BYTES": 40} | {key: tiny[key] for key in tiny if key != MB}
    return Plan(faults.options, episodes, faults.diskless, faults.upgrades, kinds, traits, SHORT | tiny)
