"""What a seed is made of: its cluster, its kinds of calls, and its kinds of faults. Each has only some of them."""

from __future__ import annotations

from dataclasses import dataclass, replace
from random import Random

from tests.lab.locks.swarm.budgets import SHORT_PAUSES, TINY, Budgets
from tests.lab.ring.simulator.options import LinkOptions, Options, scaled
from vsync.types import QuorumConfig

#: An idle ring and a stalled one send as few frames as the timers allow.
TIMING = replace(scaled(0.2), hold=44_000, join=20_000, lease=300_000)
CALLS = ("count", "job", "group", "space", "hold", "recover")
#: Methods of ``Episodes``, with the share of the seeds that have them. Each seed has power cuts.
EPISODES = {
    "crash": 0.4, "stop": 0.3, "partition": 0.4, "sicken": 0.6, "lose": 0.3, "vote": 0.2, "resize": 0.15,
    "override": 0.12, "downgrade": 0.06, "probe_disks": 0.2, "probe_silence": 0.1, "split_disks": 0.2,
    "outvote": 0.12, "shrink": 0.1, "strand": 0.12, "cut_short": 0.15, "abandon": 0.1,
    "replace": 0.1, "configure": 0.1,
}  # fmt: skip
_POLICIES = {"majority": 12, "last_man_standing": 4, "manual": 2, "two_node": 1, "none": 1}
_NODE_CHANGES = {"vote", "resize", "outvote", "replace", "configure"}
#: The simulated timers are shorter than the real ones.
_SHORT: Budgets = {
    **SHORT_PAUSES,
    "vsync.store.store.REPAIR_US": 50_000,
    "vsync.store.store.LISTEN_US": 400_000,
    "vsync.store.store.STALL_US": 200_000,
    "vsync.services.nodes.DISK_PATIENCE_US": 300_000,
}
_SHRUNK = ("dlm.table.facts.", "dlm.table.budget.", "dlm.replication.backlog.", "dlm.table.names.packing.",
           "dlm.table.protocol.VACANT", "dlm.table.protocol.DEMOTE", "dlm.replication.state_transfer.CHUNK",
           "vsync.store.store.LISTEN")  # fmt: skip


@dataclass(frozen=True, slots=True)
class Plan:
    """The same seed always gives the same plan."""

    options: Options
    calls: tuple[str, ...] = CALLS
    episodes: tuple[str, ...] = ()  #: in the order in which they are played
    diskless: tuple[int, ...] = ()  #: nodes without a state directory
    upgrades: bool = False  #: all nodes begin with the last release
    remote: bool = False  #: one program has a host of its own
    budgets: Budgets | None = None

    def __str__(self) -> str:
        options = self.options
        return (
            f"{options.nodes} nodes, votes {options.votes}, {options.quorum}, keep {options.timing.keep}, "
            f"{options.links}, without disks {self.diskless}, upgrades {self.upgrades}, remote {self.remote}\n"
            f"calls {self.calls}, episodes {self.episodes}"
        )


def draw(seed: int) -> Plan:
    """Return the plan of a seed."""
    rng = Random(f"facts/plan/{seed}")
    options = _options(seed, rng)
    policy, nodes = options.quorum.policy, range(1, options.nodes + 1)
    diskless = rng.sample(nodes, rng.choice([1, 1, rng.choice(nodes)])) if rng.random() < 0.08 else []
    upgrades = rng.random() < 0.1
    kinds = {kind for kind, share in EPISODES.items() if rng.random() < share}
    if policy == "last_man_standing" and rng.random() < 0.6:
        kinds.add("shrink")
    # Without disks a node list is forgotten, and these policies refuse changes of the list or an override.
    if diskless or kinds & {"lose", "override"} or policy in ("manual", "two_node", "none"):
        kinds -= _NODE_CHANGES
    if diskless or policy in ("manual", "two_node", "none"):
        kinds.discard("override")
    pool = ["power_cut", "power_cut", *sorted(kinds)]
    episodes = [rng.choice(pool) for _ in range(rng.randint(2, 4))]
    calls = tuple(kind for kind in CALLS if rng.random() < 0.5) or ("count",)
    tiny = {
        name: rng.choice(each) for name, each in TINY.items() if name.startswith(_SHRUNK) and rng.random() < 0.3
    }
    is_remote = rng.random() < 0.15 and options.quorum.excludes
    return Plan(options, calls, tuple(episodes), tuple(diskless), upgrades, is_remote, {**_SHORT, **tiny})


def _options(seed: int, rng: Random) -> Options:
    (policy,) = rng.choices(list(_POLICIES), list(_POLICIES.values()))
    nodes = 2 if policy == "two_node" else rng.choice([1, 2, 2, *[3] * 12, 4, 5])
    if policy in ("two_node", "none"):
        quorum = QuorumConfig(policy, unsafe=True)
    elif policy == "manual":
        quorum = QuorumConfig(policy)
    else:
        breaks_ties = rng.random() < (0.2 if policy == "majority" else 0.6)
        quorum = QuorumConfig(policy, wait_for_all=rng.random() < 0.1, auto_tie_breaker=breaks_ties)
    votes = [1] * nodes
    if policy != "two_node" and nodes > 1 and rng.random() < 0.25:
        votes = [1, *(rng.choice([0, 0, 1, 1, 2]) for _ in range(nodes - 1))]
        rng.shuffle(votes)
    hop = rng.choice([200, 1_000])
    links = LinkOptions(hop // 2, hop, cut_in_flight=rng.random() < 0.5)
    if rng.random() < 0.25:
        links = replace(links, loss=rng.choice([0.005, 0.02]), duplicate=0.02, reorder=rng.choice([0, 0.05]))
    timing = replace(TIMING, keep=rng.choice([0, TIMING.lease, 2 * TIMING.lease]))
    return Options(seed, nodes, timing=timing, links=links, quorum=quorum, votes=tuple(votes))
