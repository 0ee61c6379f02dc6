"""The cluster of a seed, and its kinds of faults. Each seed has only some of them."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from random import Random

from tests.lab.ring.simulator.options import LinkOptions, Options, scaled
from vsync.types.views import QuorumConfig

#: An idle ring and a stalled one send as few frames as the timers allow.
TIMING = replace(scaled(0.2), hold=44_000, join=20_000, lease=300_000)
_POLICIES = {"majority": 12, "last_man_standing": 4, "manual": 2, "two_node": 1, "none": 1}
_NODE_CHANGES = {"vote", "resize", "outvote", "replace", "configure"}


@dataclass(frozen=True)
class FaultPlan:
    """The same seed always gives the same plan."""

    options: Options
    episodes: tuple[str, ...] = ()  #: in the order in which they are played
    diskless: tuple[int, ...] = ()  #: nodes without a state directory
    upgrades: bool = False  #: all nodes begin with the last release

    def __str__(self) -> str:
        options = self.options
        return (
            f"{options.nodes} nodes, votes {options.votes}, {options.quorum}, keep {options.timing.keep}, "
            f"{options.links}, without disks {self.diskless}, upgrades {self.upgrades}\nepisodes {self.episodes}"
        )


def draw_faults(seed: int, rng: Random, shares: Mapping[str, float]) -> FaultPlan:
    """``shares``: the episodes, with the share of the seeds that have them. Each seed has power cuts."""
    options = _options(seed, rng)
    policy, nodes = options.quorum.policy, range(1, options.nodes + 1)
    diskless = rng.sample(nodes, rng.choice([1, 1, rng.choice(nodes)])) if rng.random() < 0.08 else []
    upgrades = rng.random() < 0.1
    kinds = {kind for kind, share in shares.items() if rng.random() < share}
    if policy == "last_man_standing" and rng.random() < 0.6:
        kinds.add("shrink")
    # Without disks a node list is forgotten, and these policies refuse changes of the list or an override.
    if diskless or kinds & {"lose", "override"} or policy in ("manual", "two_node", "none"):
        kinds -= _NODE_CHANGES
    if diskless or policy in ("manual", "two_node", "none"):
        kinds.discard("override")
    pool = ["power_cut", "power_cut", *sorted(kinds)]
    episodes = [rng.choice(pool) for _ in range(rng.randint(2, 4))]
    return FaultPlan(options, tuple(episodes), tuple(diskless), upgrades)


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
