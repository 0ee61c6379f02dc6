"""What a seed is made of: its faults, its kinds of calls, and the thresholds that it shrinks."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from random import Random

from tests.lab.locks.swarm.budgets import SHORT_PAUSES, Budgets
from tests.lab.ring.disks.plan import FaultPlan, draw_faults
from tests.lab.ring.states import plan as states
from vsync.types.views import QuorumConfig

#: Methods of ``Episodes``. A seed plays a few, and those that are here twice more often.
EPISODES = (
    "power_cut", "power_cut", "crash", "stop", "partition", "reform", "sicken", "compete", "outlast", "outlast",
    "fall_behind", "move", "recover",
)  # fmt: skip
#: Methods of ``Calls``, each with its weight in the seeds that have it.
CALLS = {"commit": 4, "modify": 4, "write": 2, "clear": 1, "read": 2, "watch": 2, "hold": 6}
#: What happens to programs beside their calls, with the share of the seeds that have it.
MISHAPS = {"pause": 0.4, "cut": 0.4, "hang_up": 0.5, "kill": 0.3, "close": 0.2, "break_lock": 0.3, "plant": 0.25}
HOLDS = ("lock", "all", "permit", "term")

_SHORT = {**SHORT_PAUSES, **states.SHORT, "dlm.client.guard.TRY_PATIENCE_S": 0.1}
#: Of the thresholds of ``states``, these decide when a checkpoint is due and who needs one.
_OF_STATES = ("TAIL_BYTES", "WRITERS_KEPT", "LEAST_LOG", "LEAST_REMOVAL", "CREDIT_BYTES", "BATCH_CALLS")
_TINY = {
    "vsync.replicas.claims.CLAIMS_KEPT": (0.35, (2, 2, 3)),  # a multi-lock has two
    "vsync.replicas.key_index.RUN": (0.7, (1, 2)),
    **{name: each for name, each in states.TINY.items() if name.endswith(_OF_STATES)},
}


@dataclass(frozen=True)
class Plan(FaultPlan):
    """The same seed always gives the same plan."""

    calls: tuple[str, ...] = ()
    holds: tuple[str, ...] = ()  #: what guards the blocks
    mishaps: tuple[str, ...] = ()
    budgets: Budgets = field(default_factory=dict)

    def __str__(self) -> str:
        tiny = {name.rpartition(".")[2]: value for name, value in self.budgets.items() if name in _TINY}
        return f"{super().__str__()}, calls {self.calls}, holds {self.holds}, mishaps {self.mishaps}, {tiny}"


def draw(seed: int) -> Plan:
    """Return the plan of a seed. Under a policy that lets two parts act, a lock could have two holders."""
    rng = Random(f"dictionary/plan/{seed}")
    options = draw_faults(seed, rng, {}).options
    nodes = min(options.nodes, 3)  # the ring takes most of the time, and ``states`` has larger ones
    options = replace(options, nodes=nodes, votes=(1,) * nodes, quorum=QuorumConfig("majority"))
    return Plan(
        options,
        tuple(rng.choice(EPISODES) for _ in range(rng.choice([1, 1, 2, 2, 3]))),
        calls=tuple(name for name in CALLS if rng.random() < 0.8) or ("commit",),
        holds=tuple(rng.sample(HOLDS, rng.randint(1, 3))),
        mishaps=tuple(name for name, share in MISHAPS.items() if rng.random() < share),
        budgets=_SHORT | {name: rng.choice(each) for name, (share, each) in _TINY.items() if rng.random() < share},
    )
