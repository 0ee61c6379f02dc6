"""The options of one run, drawn from its seed. Times are in µs."""

from __future__ import annotations

from dataclasses import dataclass, replace
from random import Random

from tests.lab.ring.simulator.options import SECOND

MOST_HOSTS = 8
_LONG_LEASE, _LONG_KEEP = (3 * SECOND, 10 * SECOND), (2 * SECOND, 13 * SECOND)
_DECLARED = (*[()] * 8, (_LONG_LEASE,), (_LONG_KEEP,), (_LONG_LEASE, _LONG_KEEP), (_LONG_KEEP, _LONG_LEASE))
_FOUNDING_FAULTS = ("kill", "kill", "partition", "partition", "add", "wipe", "renumber", "clone", "stop")
_PLANNED = ("add", "stop", "stop_several", "stop_all", "scale_down", "revoke")
_UNPLANNED = (
    "kill", "replace", "replace", "wipe", "forget", "renumber", "renumber", "clone", "partition", "isolate",
    "expel",
)  # fmt: skip
_ENDINGS = (
    "removed_hosts_return", "removed_hosts_return_unseen", "both_sides_remove_each_other",
    "override_beside_the_majority", "second_cluster", "reinstalled_seeds",
)  # fmt: skip
_ROUTINES = (
    ("replace_hosts",),
    ("replace_hosts", "restart_hosts"),
    ("add_standbys", "replace_hosts", "lose_standbys"),
    ("add_standbys", "restart_hosts", "lose_standbys"),
)


@dataclass(frozen=True, slots=True)
class Plan:
    """A run founds a cluster, scales it, and may end with routine operations.

    After each of these phases, everything is repaired.
    """

    seed: int
    expect: int = 3
    seeds: int = 3  #: hosts that the seeds name at the beginning
    others: int = 0  #: hosts that they do not name
    dns: bool = False  #: the seeds are one name instead of a list of addresses
    start_spread: int = 0
    declared: tuple[tuple[int, int], ...] = ()  #: lease and keep time in the files; the nodes use them in turn
    remove_after: int = 0
    settle: int = SECOND  #: see ``duties.SETTLE_S``
    leave_on_stop: float = 0.0  #: the share of hosts that have this option
    wrong_seeds: float = 0.0  #: the share of lookups or lists that are partial, outdated or empty
    split_seeds: bool = False  #: the other lookups and lists name only one half of the hosts, the caller's own
    lost_calls: float = 0.0  #: the share of requests and of replies that are lost
    slowest_call: int = 10_000
    step_faults: float = 0.0  #: the chance of a crash before, inside and after each durable step
    reckless: bool = False  #: faults may destroy a majority, or the disk of a committed host
    founding_faults: tuple[str, ...] = ()  #: names of methods of ``Faults``, in the order in which they happen
    scaling_faults: tuple[str, ...] = ()
    routine: tuple[str, ...] = ()  #: names of methods of ``Routine``, for a last phase
    voters: int = 0
    no_vote: int = 0  #: further hosts, which have ``--no-vote``
    outdated: float = 0.0  #: the share of hosts that run the last release
    founding_interval: int = SECOND // 3  #: the mean time between two faults; a calm founding takes about that
    scaling_interval: int = SECOND
    ask: int = 5 * SECOND  #: see ``supervisor.ASK_S``
    dual_stack: bool = False  #: the name also has an IPv6 address of each host
    ending: str = ""  #: the name of a method of ``Endings``

    @property
    def least_voters(self) -> int:
        return min(self.expect, self.voters or self.expect)

    @property
    def is_gentle(self) -> bool:
        """True if the scaling phase has only planned operations."""
        return set(self.scaling_faults) <= set(_PLANNED)


def draw(seed: int) -> Plan:
    """Return the plan of a seed. Even seeds have a short and stormy founding, and odd ones a scaling phase."""
    rng, scales = Random(f"autopilot/plan/{seed}"), seed % 2 == 1
    expect = rng.choice((1, 2, 2, 3, 3, 3, 3, 3, 3, 4) if scales else (1, 2, 2, 3, 3, 3, 3, 4, 5))
    seeds = expect + rng.choice((0, 0, 1) if scales else (0, 0, 0, 1, 1, 2, 3, 3))
    others = min(max(rng.choice((0, 0, 0, 1)), 3 - seeds), MOST_HOSTS - seeds)
    founding = rng.sample(_FOUNDING_FAULTS, rng.randint(1, 4))
    scaling = rng.sample(_PLANNED if rng.random() < 0.25 else _PLANNED + _UNPLANNED, rng.randint(1, 4))
    plan = Plan(
        seed=seed,
        declared=Random(f"autopilot/plan/declared/{seed}").choice(_DECLARED),
        expect=expect,
        seeds=seeds,
        others=others,
        dns=rng.random() < 0.6,
        start_spread=0 if scales else rng.choice((0, SECOND // 4, 2 * SECOND)),
        remove_after=rng.choice((0, 5, 5, 5, 5, 8)) * SECOND,
        settle=rng.choice((SECOND, SECOND, SECOND // 4, 1_000)),
        leave_on_stop=rng.choice((0.0, 0.7, 1.0, 1.0)),
        wrong_seeds=rng.choice((0.0, 0.2, 0.6)),
        split_seeds=seeds >= 2 * expect and not scales and rng.random() < 0.6,
        lost_calls=rng.choice((0.0, 0.05, 0.25)),
        slowest_call=rng.choice((5_000, 50_000, 400_000)),
        step_faults=rng.choice((0.0, 0.05, 0.2)),
        reckless=rng.random() < (0.15 if scales else 0.3),
        founding_faults=() if scales else tuple(rng.choices(founding, k=rng.randint(1, 8))),
        scaling_faults=tuple(rng.choices(scaling, k=rng.randint(2, 5))) if scales else (),
        founding_interval=rng.choice((SECOND // 4, SECOND // 2, SECOND)),
        scaling_interval=rng.choice((SECOND // 4, SECOND, 3 * SECOND)),
    )
    rng = Random(f"autopilot/plan/seeds/{seed}")
    plan = replace(plan, ask=rng.choice((2, 5, 10)) * SECOND, dual_stack=plan.dns and rng.random() < 0.4)
    if seed % 4 != 2:  # the seeds with locks must have no ending, because two primary views break their rules
        plan = _with_votes(plan, Random(f"autopilot/plan/votes/{seed}"))
        # Only a view with exactly half of the votes both needs an override and can gain a majority by one vote.
        may_split = plan.voters == 4 and not plan.routine and seed % 8 >= 2
        return replace(plan, ending="override_beside_a_standby") if may_split else _with_no_vote(plan)
    if expect == 1 and rng.random() < 0.5:
        return replace(plan, seeds=1, others=0, split_seeds=False, ending="only_node_moves")
    return replace(plan, ending=rng.choice(_ENDINGS))


def _with_no_vote(plan: Plan) -> Plan:
    rng, room = Random(f"autopilot/plan/no_vote/{plan.seed}"), MOST_HOSTS - plan.seeds - plan.others
    if plan.expect < 3 or plan.routine or plan.outdated or room < 2 or rng.random() < 0.5:
        return plan
    faults = ("withhold",) * rng.randint(0, 1) + plan.scaling_faults if plan.scaling_faults else ()
    return replace(plan, no_vote=rng.randint(1, 2), scaling_faults=faults)


def _with_votes(plan: Plan, rng: Random) -> Plan:
    plan = replace(plan, voters=rng.choice((0, 0, 0, 3, 3, 3, 4, 5)))
    if not plan.scaling_faults:
        return plan
    if plan.seed % 100 == 49:  # it is rare, because a large ring needs much CPU time
        plan = replace(plan, expect=3, seeds=3, scaling_faults=(), routine=("grow_and_shrink",), settle=SECOND)
        return replace(plan, voters=3) if plan.voters else replace(plan, leave_on_stop=1.0)
    if rng.random() < 0.4:
        routine: tuple[str, ...] = rng.choice(_ROUTINES)
        if plan.voters and plan.leave_on_stop == 1 and plan.settle == SECOND:
            routine += ("add_standbys", "stop_voters")
        elif plan.voters and plan.settle == SECOND:
            routine += ("add_standbys", rng.choice(("stop_voters_in_turn", "stop_all_together")))
        return replace(plan, scaling_faults=plan.scaling_faults[:1], routine=routine)
    if plan.voters and plan.seed % 10 == 1:  # a stop that is still being announced when a handover becomes due
        slow_stop = replace(plan, leave_on_stop=1.0, settle=6 * SECOND, seeds=max(plan.seeds, plan.voters + 1))
        return replace(slow_stop, scaling_faults=("isolate", "stop"), scaling_interval=SECOND)
    if plan.voters and plan.seed % 10 in (3, 7):
        faults = ("interrupt_handover", *plan.scaling_faults[:1])
        return replace(plan, seeds=max(plan.seeds, plan.voters + 1), scaling_faults=faults)
    if plan.voters:
        return replace(plan, scaling_faults=("promote",) * rng.randint(0, 1) + plan.scaling_faults)
    return replace(plan, outdated=rng.choice((0.0, 0.0, 0.5)))
