"""What a seed of the swarm draws. Times are in µs."""

from __future__ import annotations

from dataclasses import dataclass, fields, replace
from random import Random

from dlm.table.lockspace_options import Options as SpaceOptions
from tests.lab.locks.programs.habits import CACHING, CONVERTING, HEALTHY, Habits
from tests.lab.locks.random_clients import LockOptions
from tests.lab.locks.swarm.budgets import LARGE_VALUES, SMALL_CAPS, Budgets, draw_budgets
from tests.lab.locks.swarm.full_stops.scripts import Script, draw_script
from tests.lab.locks.swarm.overload.scripts import (
    NODES,
    SCALE,
    SCALED,
    SECOND,
    Overload,
    draw_overload_script,
    with_stores,
)
from tests.lab.ring.faults.health import LEAST_LEASE, ROTATIONS
from tests.lab.ring.simulator.options import LinkOptions, Options, scaled
from vsync.types.settings import Settings
from vsync.types.views import QuorumConfig

#: Few rotations of an idle token and a short lease: a run spends its time on requests, not on waiting.
TIMING = replace(scaled(0.1), hold=22_000, lease=150_000)
TOKEN, LEASE = TIMING.token, TIMING.lease
KEEP_TIMES = (2 * LEASE, 3 * LEASE, 5 * LEASE)  #: of seeds with episodes
WARM = TOKEN // 3 + TIMING.lease  #: a new cluster grants nothing before

#: What operators and clients do beside locking. Each is a method of ``Operators`` or ``SwarmClients``.
ACTS = (
    "release", "force", "tighten", "loosen", "close", "purge", "drain", "look", "record", "stop", "crash",
    "restart", "fence", "odd", "orphan", "burst", "damage",
)  # fmt: skip
#: Each is a method of ``Episodes``. Those that are listed twice are twice as likely.
_OPERATIONS = ("restart", "rolling_restart", "drain_and_undo", "drain_and_restart", "change_and_restart")
_MOVES = ("rolling_restart", "crash", "crash_after_confirmation", "lose_disk", "lose_disk")
_DISASTERS = ("break_kept", "break_kept", "lose_all_disks", "lose_quorum", "stall_after_grant", "strand_holder")
#: Each is a method of ``Outages``.
_OUTAGES = (
    "stall", "stall_all", "partition", "crash", "crash_majority", "stop", "reboot", "freeze", "cut", "full_stop",
)  # fmt: skip
_PROGRAMS_ALONE = 0.06  #: the share of seeds that have only programs
_KEPT = 0.15  #: the share of seeds that have a keep time
_LIMITED = 0.2  #: the share of all seeds in which programs use ``max_hold``
_OPTS_IN = 0.15  #: the share of seeds in which ``locks.answer`` changes
_MIXED = 0.2  #: the share of seeds with a keep time that have a node of the last release
_SICK = 0.08  #: the share of seeds without episodes that have sick hosts
_STALLS = 0.1  #: the share of seeds with a keep time in which a majority stalls, and nothing else fails
_FULL_STOPS = 0.03  #: the share of all seeds in which all nodes, or a majority, are stopped
_WITH_OUTAGES = 0.04  #: the share of all seeds in which outages outlast the keep time
_SHORT_MEMORY = 0.03  #: the share of seeds with a memory limit
_OVERLOAD = 0.01  #: the share of seeds with slow CPUs and a burst
_RANDOM_FAULTS, _PLANNED = 0.2, 0.35  #: shares of those seeds; the others have disasters
_YOUNG = 0.5  #: the share of planned seeds that end with a restart right after a burst of grants
_RESTARTED_FIRST = 0.6  #: with ``kept``, the share of seeds with disasters whose locks have all been resumed before
_TAKE_OVER = 0.6  #: the share of seeds with the focus "force" that get the act "take_over" instead
#: The share of seeds that have an act, if it is not the usual one.
_SHARES = {"damage": 0.1, "restart": 0.05, "stop": 0.2, "crash": 0.2, "look": 0.5, "odd": 0.5}
_USUAL = 0.3
#: With these budgets a node has no room for the locks of another one, or needs the keep time to fetch the table.
_TOO_TIGHT = ("vsync.types.limits.", "dlm.table.copies.state_transfer.", "dlm.table.copies.catch_up.")
#: With these a small table takes several rotations of the token to transfer.
_SLOW_TRANSFER = {"dlm.table.copies.state_transfer.STEP": 16, "dlm.table.copies.state_transfer.STEP_US": 10_000}
#: With this a node can acknowledge a packet, and leave before it has delivered it.
_SLOW_DELIVERY = {"vsync.ring.engine_state.DELIVERIES": 1}
#: A short run has about ten acts. If all were equally likely, two that matter together would seldom meet.
_FOCUSES = (
    (), ("odd", "look"), ("release",), ("force",), ("crash", "tighten"), ("crash", "release"), ("loosen",),
    ("restart",),
)  # fmt: skip


@dataclass(frozen=True, slots=True)
class Plan:
    """One run."""

    seed: int
    start: int  #: when clients, operators and faults begin
    ring: Options  #: its ``chaos`` counts from ``start``
    locks: LockOptions
    budgets: Budgets
    turn: int  #: how long one turn of long work takes
    walk: int  #: until a deferred change reaches the names that clients use, as in a large table
    spaces: tuple[str, ...]
    created: SpaceOptions  #: the options with which programs create lockspaces
    habit: str  #: the option that programs turn on whenever they have opened a lockspace, if any
    acts: tuple[str, ...]
    focus: tuple[str, ...]  #: those of them that make up half of all, if any
    acting: int  #: mean time between two of them
    stops: float  #: chance that a client is stopped just before it would read of a loss
    trouble: float  #: chance that a node fails just when a lockspace changes
    handles: int  #: of one client, at most
    threads: int  #: in one client, for deadlock detection
    owned: bool  #: the files name an owner of lockspace ``s``, so the nodes make it again
    agents: bool  #: the nodes have fence agents
    remote: bool  #: the nodes serve remote clients
    episodes: tuple[str, ...] = ()  #: they replace the random faults and acts
    planned: bool = False  #: nothing fails, so no lock may be lost
    opts_in: bool = False  #: operators change the setting ``locks.answer``, and lockspace ``default`` follows it
    mixed: bool = False  #: the last node runs the last release
    full_stop: Script | None = None  #: it replaces the random faults and acts
    outages: tuple[str, ...] = ()  #: likewise
    overload: Overload | None = None  #: likewise
    memory_limit: int = 0  #: of each daemon, in the bytes of ``MemoryLimit``

    @property
    def names(self) -> int:
        """How many names all nodes use in each lockspace: ``r0``, ``r1`` and so on."""
        return self.locks.names

    def lines(self) -> list[str]:
        """The plan for people."""
        return [f"{field.name} = {getattr(self, field.name)}" for field in fields(self)]


def draw_plan(seed: int, kept: bool = False) -> Plan:
    """Return the plan of a seed. Some have a keep time; with ``kept`` all."""
    rng = Random(f"swarm/{seed}")
    for share, draw in (
        (_FULL_STOPS, draw_full_stop), (_WITH_OUTAGES, draw_outages), (_SHORT_MEMORY, draw_short_memory),
        (_OVERLOAD, draw_overload),
    ):  # fmt: skip
        if rng.random() < share:
            return draw(seed)
    plan = _draw_plan(seed, kept, rng)
    has_disasters = plan.episodes and not plan.planned
    if kept and has_disasters and rng.random() < _RESTARTED_FIRST:
        plan = replace(plan, episodes=("rolling_restart", *plan.episodes))
    return _with_hold_limits(_with_young_locks(plan, rng), rng)


def _with_young_locks(plan: Plan, rng: Random) -> Plan:
    """End some planned runs with a restart right after a burst of grants, at a node with room for few tickets."""
    if not plan.planned or rng.random() >= _YOUNG:
        return plan
    budgets = {**plan.budgets, "dlm.protocol.restart_limits.MAX_TICKETS_PER_NODE": rng.choice([1, 4, 100])}
    return replace(plan, episodes=(*plan.episodes, "restart_after_burst"), budgets=budgets)


def draw_short_memory(seed: int) -> Plan:
    """Return a run with kept locks, in which the programs of ordinary users fill the daemons' memory."""
    rng = Random(f"swarm/memory/{seed}")
    plan = draw_outages(seed) if rng.random() < 0.25 else _draw_plan(seed, kept=True, rng=rng)
    assert plan.locks.programs is not None
    locks = replace(plan.locks, programs=replace(plan.locks.programs, other_users=0.9))
    budgets = {name: value for name, value in plan.budgets.items() if name not in SMALL_CAPS}
    limit = rng.choice([85_000, 100_000, 120_000])
    return replace(plan, locks=locks, budgets={**budgets, **LARGE_VALUES}, memory_limit=limit)


def draw_overload(seed: int) -> Plan:
    """Return a run with the settings of ``vsync init``, slow CPUs, and a burst beside a few healthy programs."""
    rng = Random(f"swarm/overload/{seed}")
    script = with_stores(draw_overload_script(rng), Random(f"swarm/overload/stores/{seed}"))
    plan = _with_episodes(_with_kept_locks(_draw(seed, rng), rng), rng, planned=True)
    hop = rng.choice([200, 1_000])
    ring = replace(
        plan.ring, nodes=len(NODES), timing=Settings().timing, links=LinkOptions(hop // 2, hop),
        quorum=QuorumConfig(), packet_bytes=Options().packet_bytes // SCALE,
        messages_per_visit=Options().messages_per_visit // SCALE, send_queue=Options().send_queue // SCALE,
    )  # fmt: skip
    programs = Habits(programs=1, interval=2 * SECOND, holders=2, staying=0.8, keeping=0.5, remote=0.3, **HEALTHY)
    space = SpaceOptions(stable=True)
    return replace(
        plan, start=ring.timing.lease, ring=ring, locks=replace(plan.locks, programs=programs, space=space),
        budgets=SCALED, created=space, spaces=("default",), owned=False, remote=True, opts_in=False, mixed=False,
        episodes=(), planned=not script.loses_quorum, overload=script,
    )  # fmt: skip


def _with_hold_limits(plan: Plan, rng: Random) -> Plan:
    if rng.random() >= _LIMITED:
        return plan
    assert plan.locks.programs is not None
    programs = replace(plan.locks.programs, limited=rng.choice([0.1, 0.5, 0.9]), renewing=rng.random() < 0.5)
    return replace(plan, locks=replace(plan.locks, programs=programs))


def _draw_plan(seed: int, kept: bool, rng: Random) -> Plan:
    if rng.random() >= _KEPT and not kept:
        return _with_sick_hosts(_draw(seed, rng), rng)
    plan, kind = _with_kept_locks(_draw(seed, rng), rng), rng.random()
    if rng.random() < _STALLS:
        return _with_stalls(plan, rng)
    if kind < _RANDOM_FAULTS:
        return _with_sick_hosts(plan, rng)
    return _with_episodes(plan, rng, planned=kind < _RANDOM_FAULTS + _PLANNED)


def draw_full_stop(seed: int) -> Plan:
    """Return a short run in which a few programs hold locks while all nodes, or a majority, are restarted."""
    rng = Random(f"swarm/full stop/{seed}")
    script = draw_script(rng)
    plan = _with_episodes(_with_kept_locks(_draw(seed, rng), rng), rng, planned=False)
    hop = TOKEN // (script.nodes * rng.choice([10, 20, 40]))
    # Most of the time the nodes only wait. An idle token then rests for as long as the lease allows.
    timing = replace(plan.ring.timing, hold=36_000, token_retransmit=49_000, keep=LEASE * script.keep_leases)
    ring = replace(
        plan.ring, nodes=script.nodes, timing=timing,
        links=LinkOptions(hop // 2, hop), quorum=QuorumConfig(auto_tie_breaker=script.nodes == 2 and seed % 3 == 0),
    )  # fmt: skip
    assert plan.locks.programs is not None
    programs = replace(
        plan.locks.programs, programs=1, holders=rng.choice([1, 2, 3]), interval=TOKEN // 2, staying=0.8,
        periodic=rng.random() < 0.4, end=0.0, remote=rng.choice([0.0, 0.0, 0.0, 0.4]),
        keeping=rng.choice([0.0, 0.0, 0.5]), spaces=rng.choice([("default",), ("default", "s")]),
    )  # fmt: skip
    if script.has_healthy_programs:
        programs = replace(programs, **HEALTHY)
    if script.has_cached_locks:
        programs = replace(programs, **CACHING, programs=3, interval=TOKEN // 10, remote=0.0, keeping=0.0)
    delay = rng.choice([0, 0, 0, TOKEN // 1000])
    space = plan.locks.space._replace(fencing=script.has_fencing, lock_delay_ms=delay)
    space = space._replace(recovery=True) if script.has_recovery else space
    budgets = {
        **plan.budgets,
        **(_SLOW_TRANSFER if script.has_slow_transfers else {}),
        **(_SLOW_DELIVERY if script.during == "traffic" else {}),
    }
    plan = replace(
        plan, ring=ring, locks=replace(plan.locks, programs=programs, space=space), episodes=(), full_stop=script,
        budgets=budgets, mixed=False,
        agents=script.has_fencing, remote=bool(programs.remote), opts_in=False, owned=False,
    )  # fmt: skip
    return _with_hold_limits(plan, rng)


def draw_outages(seed: int) -> Plan:
    """Return a run with outages that outlast the keep time. Most holders have no rival."""
    rng = Random(f"swarm/outages/{seed}")
    plan = _with_episodes(_with_kept_locks(_draw(seed, rng), rng), rng, planned=False)
    hop = TOKEN // rng.choice([30, 60, 120])
    timing = replace(plan.ring.timing, hold=36_000, token_retransmit=49_000, keep=2 * LEASE)
    ring = replace(plan.ring, nodes=3, timing=timing, links=LinkOptions(hop // 2, hop), quorum=QuorumConfig())
    spaces = rng.choice([("default",), ("default", "s")])
    assert plan.locks.programs is not None
    programs = replace(
        plan.locks.programs, programs=rng.choice([0, 0, 1]), holders=1, interval=TOKEN, staying=0.9, end=0.0,
        remote=0.3, spaces=spaces, batch=rng.choice([2, 128]), periodic=False,
    )  # fmt: skip
    space = SpaceOptions(stable=rng.random() < 0.9, lock_delay_ms=rng.choice([*[0] * 5, TOKEN // 1000]))
    caps = {name: value for name, value in SMALL_CAPS.items() if rng.random() < 0.1}
    budgets = {**plan.budgets, **caps, "dlm.protocol.restart_limits.OVERDUE_US": 9 * LEASE}
    plan = replace(
        plan, ring=ring, locks=replace(plan.locks, programs=programs, space=space), created=space, spaces=spaces,
        budgets=budgets, owned=len(spaces) > 1, remote=True, opts_in=False, episodes=(),
        outages=tuple(rng.choices(_OUTAGES, k=2)),
    )  # fmt: skip
    return _with_hold_limits(plan, rng)


def _with_sick_hosts(plan: Plan, rng: Random) -> Plan:
    """Give some runs sick hosts, and the lease and the links with which a healthy majority keeps its locks."""
    if rng.random() >= _SICK:
        return plan
    assert plan.locks.programs is not None
    nodes = rng.choice([3, 3, 3, 5])
    hop = TOKEN // (ROTATIONS * nodes)
    ring = replace(
        plan.ring, nodes=nodes, timing=replace(plan.ring.timing, lease=LEAST_LEASE * TOKEN), chaos=8 * TOKEN,
        links=LinkOptions(hop // 2, hop), fault_interval=100 * TOKEN, sick_interval=TOKEN * rng.choice([3, 6]),
    )  # fmt: skip
    programs = replace(plan.locks.programs, interval=TOKEN // 2, staying=0.9)
    locks = replace(plan.locks, programs=programs, interval=4 * plan.locks.interval)
    return replace(plan, ring=ring, locks=locks, start=TOKEN // 3 + ring.timing.lease, acting=8 * plan.acting)


def _with_episodes(plan: Plan, rng: Random, planned: bool) -> Plan:
    """Return a run in which only programs hold locks, and one thing happens at a time."""
    assert plan.locks.programs is not None
    episodes = rng.sample(_OPERATIONS, 2) if planned else _draw_disasters(rng)
    hop = min(plan.ring.links.delay_high, TOKEN // (10 * plan.ring.nodes))  # a new view takes less than a lease
    ring = replace(
        plan.ring, timing=replace(plan.ring.timing, keep=rng.choice([KEEP_TIMES[0], *KEEP_TIMES[:2]])), chaos=0,
        links=LinkOptions(hop // 2, hop), fault_interval=10**9 * TOKEN, lost_disk=0.0, evidence=0.0,
        send_queue=Options().send_queue, messages_per_visit=Options().messages_per_visit,
    )  # fmt: skip
    programs = _with_lasting_locks(plan.locks.programs, rng)
    if planned:
        programs = replace(programs, **HEALTHY)
    elif "lose_disk" in episodes and rng.random() < 0.6:  # the node with the empty disk has to resume the locks
        programs = replace(programs, remote=0.8, one_address=1.0)
    space = plan.locks.space._replace(fencing=False, recovery=False)
    return replace(
        plan, ring=ring, locks=replace(plan.locks, clients=0, programs=programs, space=space), start=WARM,
        budgets={name: value for name, value in plan.budgets.items() if not name.startswith(_TOO_TIGHT)},
        turn=TOKEN // 1000, walk=0, created=space, habit="", acts=(), focus=(), agents=False,
        episodes=tuple(episodes), planned=planned,
    )  # fmt: skip


def _with_stalls(plan: Plan, rng: Random) -> Plan:
    """Return a run with healthy programs, most of them remote, and a keep time of five leases, as by default."""
    plan = _with_episodes(plan, rng, planned=True)
    assert plan.locks.programs is not None
    programs = replace(plan.locks.programs, remote=rng.choice([0.5, 1.0]))
    return replace(
        plan, ring=replace(plan.ring, timing=replace(plan.ring.timing, keep=5 * LEASE)), remote=True,
        locks=replace(plan.locks, programs=programs), episodes=("stall_majority",) * 2, planned=False,
    )  # fmt: skip


def _draw_disasters(rng: Random) -> list[str]:
    """First the locks move, and then something worse happens to them."""
    episodes = [rng.choice(_MOVES), rng.choice(_DISASTERS)]
    if rng.random() < 0.3:
        episodes.insert(rng.randrange(2), "change_keep")
    return episodes


def _with_lasting_locks(habits: Habits, rng: Random) -> Habits:
    holders = min(rng.choice([8, 12]) // habits.programs, 4 * habits.batch)
    habits = replace(habits, holders=holders, interval=TOKEN // 2, staying=0.98, end=habits.end / 3)
    if habits.batch <= 2:  # each batch takes a trip round the ring, and all must fit into the keep time
        return replace(habits, together=0.0, nesting=0.0, late=0)
    return replace(habits, late=min(habits.late, TOKEN // 10))


def _with_kept_locks(plan: Plan, rng: Random) -> Plan:
    """Return a run in which programs hold their locks through faults and restarts."""
    assert plan.locks.programs is not None
    keep = TIMING.lease * rng.choice([1, 2, 3, 4])
    ring = replace(
        plan.ring, nodes=max(plan.ring.nodes, 3), timing=replace(plan.ring.timing, keep=keep),
        crash=rng.choice([1, 2]), leave=rng.choice([1, 3, 6]), chaos=2 * keep + 3 * TOKEN,
        fault_interval=TOKEN * rng.choice([1, 2, 3]), lost_disk=rng.choice([0.0, 0.0, 0.3]),
    )  # fmt: skip
    programs = replace(
        plan.locks.programs, programs=rng.choice([1, 1, 2]), interval=TOKEN // rng.choice([2, 4]),
        remote=rng.choice([0.0, 0.5, 1.0]), cut=rng.choice([0.0, 0.03, 0.1]), keeping=rng.choice([0.0, 0.9, 0.9]),
        staying=rng.choice([0.7, 0.95, 0.98]), apart=rng.choice([0.5, 0.9]), breaking=rng.choice([0.0, 0.0, 0.05]),
        tasks=1, holders=1, counting=rng.choice([0.0, 0.5]), periodic=plan.seed % 4 == 0,
        keeping_clients=rng.choice([0.0, 0.5]), one_address=rng.choice([0.0, 0.5, 1.0]),
        batch=rng.choice([1, 2, 128, 128]), moving_together=rng.choice([1, 1, 8]),
        handshake=rng.choice([0, LEASE // 500, LEASE // 50]),
    )  # fmt: skip
    locks = replace(plan.locks, programs=programs, interval=3 * plan.locks.interval)
    if rng.random() < 0.7:  # with fencing or recovery no lock is kept
        plan = replace(plan, habit="", created=plan.created._replace(fencing=False, recovery=False))
        locks = replace(locks, space=locks.space._replace(fencing=False, recovery=False))
    plan = replace(plan, mixed=rng.random() < _MIXED)
    return replace(
        plan, ring=ring, locks=locks, acting=3 * plan.acting, remote=plan.remote or bool(programs.remote)
    )


def _draw(seed: int, rng: Random) -> Plan:
    focus = rng.choice(_FOCUSES)
    agents = "restart" in focus or rng.random() < 0.35
    habit = "fencing" if "restart" in focus else rng.choice([*[""] * 8, "recovery", "fencing" * agents])
    ring, walk = _draw_ring(seed, focus, rng), rng.choice([0, TOKEN, 2 * TOKEN, 2 * TOKEN])
    others = rng.choice([0.0, 1.0, 1.0]) if focus else 1.5  # how much else happens
    plan = Plan(
        seed=seed,
        start=WARM if rng.random() < 0.9 else 0,
        ring=ring,
        locks=_draw_locks(ring, _draw_options(focus, agents, rng), rng),
        budgets=draw_budgets(rng),
        turn=max(rng.choice([TOKEN // 1000, TOKEN // 100, TOKEN // 20]), walk // 20),
        walk=walk,
        spaces=rng.choice([("s",), ("s",), ("s",), ("default", "s"), ("default", "s", "t"), ("default",)]),
        created=_draw_options(focus, agents, rng),
        habit=habit,
        acts=tuple(act for act in ACTS if rng.random() < others * _SHARES.get(act, _USUAL) or act in focus),
        focus=focus,
        acting=TOKEN // rng.choice([2, 4, 8]),
        stops=rng.choice([0.0, 0.5, 0.9]),
        trouble=0.9 if "loosen" in focus else rng.choice([0.0, 0.0, 0.5]),
        handles=rng.choice([1, 3, 6]),
        threads=rng.choice([1, 1, 3]),
        owned=rng.random() < 0.15,
        agents=agents,
        remote=rng.random() < 0.3,
        opts_in=rng.random() < _OPTS_IN,
    )
    plan = replace(plan, locks=replace(plan.locks, programs=_draw_programs(plan)))
    if rng.random() < _PROGRAMS_ALONE:
        return _programs_alone(plan)
    return _taking_over(plan) if "force" in focus and rng.random() < _TAKE_OVER else plan


def _taking_over(plan: Plan) -> Plan:
    """Return a run in which little but the lease of a stopped holder keeps others from its locks."""
    ring = replace(plan.ring, nodes=3, quorum=QuorumConfig(), evidence=1.0)
    ring = replace(ring, chaos=5 * TOKEN, fault_interval=1_000 * TOKEN)
    acts = ("take_over", *(act for act in plan.acts if act in ("look", "record", "burst", "tighten")))
    return replace(plan, ring=ring, spaces=("s",), stops=0.9, acts=acts, focus=("take_over",))


def _programs_alone(plan: Plan) -> Plan:
    """Return a run without faults: conversions and caches need many grants in a row to show a fault."""
    assert plan.locks.programs is not None
    focus = CONVERTING if plan.seed % 3 else CACHING
    programs = replace(plan.locks.programs, **focus, spaces=("default",), interval=TOKEN // 12, late=TOKEN // 10)
    return replace(
        plan,
        ring=replace(plan.ring, chaos=12 * TOKEN, fault_interval=1_000 * TOKEN),
        locks=replace(plan.locks, clients=0, unheard=0, contended=TOKEN // 20, programs=programs),
        acts=(),
        focus=(),
    )


def _draw_programs(plan: Plan) -> Habits:
    """The programs use the names of the model clients."""
    drawn = Habits.draw(plan.seed, plan.ring.chaos, TOKEN, plan.names)
    return replace(
        drawn,
        programs=1,
        interval=max(drawn.interval // 2, TOKEN // 12),
        spaces=plan.spaces if plan.seed % 2 else ("default",),  # only a lockspace with few users is ever empty
        late=min(drawn.late, TOKEN // 3),
        stop=drawn.stop / 5,
        end=drawn.end / 3,
        remote=0.5 * plan.remote,
        breaking=drawn.breaking / 3,
    )


def _draw_options(focus: tuple[str, ...], agents: bool, rng: Random) -> SpaceOptions:
    """Options that leave the focus something to change."""
    if "loosen" in focus:
        return SpaceOptions(stable=True)
    if "crash" in focus and "release" in focus:
        return SpaceOptions(fencing=agents, recovery=True)
    if "tighten" in focus or "restart" in focus or rng.random() < 0.3:
        return SpaceOptions()
    delay = rng.choice([0, 0, 2 * TOKEN // 1000])
    return SpaceOptions(rng.random() < 0.6, delay, agents and rng.random() < 0.6, rng.random() < 0.5)


def _draw_ring(seed: int, focus: tuple[str, ...], rng: Random) -> Options:
    """Few faults of the ring, which has its own seeds: locks need time in which it works."""
    nodes, hop = rng.choice([2, 2, *[3] * 9, 4]), TOKEN // rng.choice([20, 30])
    if "loosen" in focus or "tighten" in focus:
        hop = TOKEN // 45  # the next view must come while leases still run
    if "crash" in focus or "restart" in focus:
        nodes = max(nodes, 3)  # the others must have a quorum
    kinds = ("crash", "leave", "partition", "one_way", "pause")
    crash, leave, partition, one_way, pause = (rng.choice([0, 1, 2]) for _ in kinds)
    return Options(
        seed=seed,
        nodes=nodes,
        chaos=TOKEN * (5 if "restart" in focus else rng.choice([2, 2, 3, 4])),
        timing=replace(TIMING, linger=rng.choice([0, TIMING.linger])),
        links=LinkOptions(hop // 2, hop, rng.choice([0.0, 0.0, 0.01]), cut_in_flight=rng.random() < 0.5),
        drift_ppm=rng.choice([0, 10_000]),
        fault_interval=TOKEN * rng.choice([1, 4, 100, 100]),
        evidence=rng.choice([0.0, 1.0, 1.0, 1.0]),
        packet_bytes=rng.choice([60_000, 60_000, 60_000, 400]),
        send_queue=rng.choice([4_096, 4_096, 4]),
        messages_per_visit=rng.choice([512, 512, 512, 512, 512, 3]),
        quorum=QuorumConfig(auto_tie_breaker=nodes % 2 == 0),
        crash=crash,
        leave=leave,
        partition=partition,
        one_way=one_way,
        pause=pause,
    )


def _draw_locks(ring: Options, default: SpaceOptions, rng: Random) -> LockOptions:
    drawn = LockOptions.draw(ring.seed, ring.chaos, TOKEN)
    clients = rng.choice([1, 1, 2])
    return replace(
        drawn,
        clients=clients,
        names=rng.choice([1, 3, 3, 8]),
        interval=TOKEN * clients // rng.choice([3, 6, 10]),
        end=rng.choice([0.0, 0.005, 0.05]),
        late=rng.choice([0, 0, TOKEN // 10, TIMING.lease]),
        space=default,
        sudden=drawn.sudden / 3,
        unheard=0,
        breaking=drawn.breaking / 3,
    )
