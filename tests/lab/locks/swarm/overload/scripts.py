"""What a seed with overload draws. Times are in µs."""

from __future__ import annotations

from dataclasses import dataclass, replace
from random import Random

from dlm.client.session.core import base_session
from dlm.node import jobs
from tests.lab.locks.swarm.budgets import Budgets
from tests.lab.ring.simulator.slow_cpu import PAIR_US, CpuOptions
from vsync.core import overload
from vsync.ring.ordering import forwarding
from vsync.services.groups import deferred_work
from vsync.types import limits

SECOND = 1_000_000
NODES = (1, 2, 3)
SCALE = 4  #: A simulated request stands for so many real ones. Costs are multiplied by it, and counts divided.
FAST = CpuOptions(SCALE, share=1.0)
SCALED: Budgets = {
    "vsync.core.overload.LEAST": overload.LEAST // SCALE,
    "vsync.core.overload.LEAST_WINDOW": overload.LEAST_WINDOW // SCALE,
    "vsync.core.overload.MOST_WINDOW": overload.MOST_WINDOW // SCALE,
    "dlm.client.session.core.base_session.FIRST_SIZE": base_session.FIRST_SIZE // SCALE,
    "dlm.node.jobs.WINDOW": jobs.WINDOW // SCALE,
    "vsync.ring.ordering.forwarding.BYTES_UNDER_WAY": forwarding.BYTES_UNDER_WAY // SCALE,
    "vsync.services.groups.deferred_work.PORTION": deferred_work.PORTION // SCALE,
    "vsync.types.limits.MESSAGES": limits.MESSAGES // SCALE,
    "vsync.types.limits.POSTPONED": limits.POSTPONED // SCALE,
}
_CALLS = (
    ("timed",), ("timed",), ("patient",), ("try",), ("timed", "cancelled", "multi"),
    ("timed", "patient", "try", "multi", "cancelled", "waiter"), ("waiter", "timed", "timed", "timed"),
)  # fmt: skip
CONTENDING = ("crowd", "crowd", "conversion")  #: some seeds add these calls
WRITE = "write"  #: to a dictionary
_STORING = (("count",), (WRITE,), ("count", WRITE))  #: likewise
CROWD = 200 // SCALE


@dataclass(frozen=True, slots=True)
class Overload:
    """One burst."""

    cpu: CpuOptions
    slow: tuple[int, ...]  #: the nodes with that CPU; the others have ``FAST``
    home: int  #: the node of the greedy programs
    programs: int
    are_remote: bool
    has_window: bool  #: otherwise they send each request immediately, like ``dlm.Lockspace``
    calls: tuple[str, ...]  #: each is the end of the name of a method of ``Greedy``, or ``WRITE``
    load: int  #: a multiple of ``capacity``
    duration: int
    clump: int  #: so many calls begin simultaneously
    was_fast: bool  #: an earlier burst has met fast CPUs
    kills: bool  #: one of the programs is killed during the burst
    loses_quorum: bool  #: their node is cut off during the burst
    writers: int = 0  #: the members of the dictionary that gets the calls ``WRITE``
    large_bytes: int = 0  #: of the values that a second greedy user writes to a dictionary with ``CROWD`` members

    @property
    def contends(self) -> bool:
        """True if the calls need the names that another user holds."""
        return not set(CONTENDING).isdisjoint(self.calls)

    @property
    def capacity(self) -> float:
        """The locks per second that a slow node could grant to its own clients, and release."""
        return SECOND * self.cpu.share / (PAIR_US * self.cpu.factor)


def draw_overload_script(rng: Random) -> Overload:
    """The CPUs have 100 millicores, on hardware that is up to three times slower than the measured one."""
    home, slowness = rng.choice(NODES), rng.choice([1, 2, 3, 3])
    programs = rng.choice([1, 1, 1, 3, 30])
    script = Overload(
        cpu=CpuOptions(SCALE * slowness, 0.1, has_quota=rng.random() < 0.5),
        slow=rng.choice([NODES, NODES, (home,), (home % len(NODES) + 1,)]),
        home=home,
        programs=programs,
        are_remote=rng.random() < 0.25,
        has_window=rng.random() < 0.7,
        calls=rng.choice(_CALLS) + (CONTENDING if rng.random() < 0.3 else ()),
        load=rng.choice([3, 4] if slowness > 1 else [2]),
        duration=3 * SECOND,
        clump=rng.choice([10, 10, 100, 400]),
        was_fast=rng.random() < 0.2,
        kills=programs > 1 and rng.random() < 0.5,
        loses_quorum=rng.random() < 0.2,
    )
    is_cheap = script.calls == ("timed",) and script.has_window and not script.loses_quorum
    return replace(script, duration=6 * SECOND) if is_cheap else script  # a collapse may take a few seconds


def with_stores(script: Overload, rng: Random) -> Overload:
    """Let some bursts also add to counters and write to dictionaries. A steady one keeps its stricter rule."""
    if script.calls != ("timed",) and rng.random() < 0.6:
        calls = rng.choice(_STORING)
        script = replace(script, calls=script.calls + calls, writers=rng.choice([1, 3, 10]) * (WRITE in calls))
    if script.calls != ("timed",) and rng.random() < 0.3:
        script = replace(script, large_bytes=rng.choice([100_000, 1_000_000]))
    return script
