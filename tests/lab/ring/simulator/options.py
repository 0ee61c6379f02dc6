"""The options of one run, drawn from its seed.

Each kind of fault is switched on or off at random for itself, so that a run with heavy loss is not always a run
with crashes, too. The same seed and number of nodes always give the same options.
"""

from __future__ import annotations

from dataclasses import asdict, dataclass, field, replace
from random import Random

from vsync.types.timing import Timing
from vsync.types.views import QuorumConfig

SECOND = 1_000_000
UNKEPT = Timing(keep=0)  #: a run that wants kept locks asks for a keep time


@dataclass(frozen=True, slots=True)
class LinkOptions:
    """How frames travel. Times in µs, the others are probabilities per frame."""

    delay_low: int = 500
    delay_high: int = 1_500
    loss: float = 0.0
    duplicate: float = 0.0
    reorder: float = 0.0  #: share of frames that take a much longer way and are overtaken
    reorder_delay: int = 20_000
    cut_in_flight: bool = False  #: a cut also loses the frames that are under way


@dataclass(frozen=True, slots=True)
class Options:
    """What a run is made of. Weights are relative; 0 means never."""

    seed: int = 0
    nodes: int = 5
    chaos: int = 4 * SECOND  #: µs of trouble before everything is healed
    timing: Timing = UNKEPT
    leases: tuple[int, ...] = ()  #: µs, of node 1, 2, ..; empty: all have that of ``timing``
    links: LinkOptions = field(default_factory=LinkOptions)
    drift_ppm: int = 0  #: each node's clock runs up to so much too fast or too slow
    fault_interval: int = 300_000  #: mean time between two actions of the nemesis
    crash: int = 0
    leave: int = 0
    partition: int = 0
    one_way: int = 0
    pause: int = 0
    herd: int = 0  #: all nodes die and start again together
    slow: int = 0  #: a node takes what it receives late
    nested: int = 0  #: something breaks at one frame of one type in one state (``frame_faults``)
    rumour: int = 0  #: a transport reports that a living process has ended
    mtu: int = 0  #: links lose what is larger than so many bytes
    frozen: float = 0.0  #: share of pauses during which the node's clock stands still, too
    lost_disk: float = 0.0  #: share of restarts that find an empty disk
    foreign: int = 0  #: a node starts with the disk of another cluster, until an operator clears it
    evidence: float = 0.0  #: chance that a transport sees a peer die
    fast_restart: float = 0.5  #: share of restarts that are quicker than any timeout
    start_spread: int = 0  #: the nodes start within so many µs
    send_interval: int = 20_000  #: mean time between two submissions of one node
    big: float = 0.0  #: share of messages that are cut in pieces
    safe: float = 0.0  #: share of messages that are SAFE
    chat: float = 0.0  #: share of messages after whose delivery their sender sends the next one, again and again
    forwarded: float = 0.0  #: share of messages that are forwarded to the holder of the token
    packet_bytes: int = 60_000  #: small ones give many packets: recoveries of more than a visit, more pieces
    accelerated: int = 0  #: packets sent behind the token
    send_queue: int = 4_096  #: messages that may wait for the token: small ones give back-pressure
    messages_per_visit: int = 512  #: with small ones, messages wait for several visits of the token
    quorum: QuorumConfig = field(default_factory=QuorumConfig)
    votes: tuple[int, ...] = ()  #: of node 1, 2, ..; empty: each has one
    bootstrap: bool = False  #: an operator makes the first view primary before all nodes are there
    group_interval: int = 0  #: mean time between two actions of the members of process groups; 0: there are none
    nodes_interval: int = 0  #: mean time between two changes of the node list; 0: it stays as it is
    upgrade: int = 0  #: mean time between two upgrades from a former release; 0: all nodes run the present one
    settings_interval: int = 0  #: mean time between two changes of the settings; 0: they stay as they are
    key_store_interval: int = 0  #: mean time between two changes of the key store; 0: none. See ``managed``
    lossy_interval: int = 0  #: mean time for which one host loses packets, then another; 0: none does
    sick_interval: int = 0  #: mean time for which a minority of the hosts is sick, again and again; 0: none is
    stall_interval: int = 0  #: mean time between two stalls of a majority; 0: there are none
    slow_udp: int = 0  #: nodes have direct paths, which delay datagrams by up to so many µs; 0: they have none
    silence: int = 0  #: the network stands still for up to so many µs, again and again; 0: never

    @property
    def longest_lease(self) -> int:
        """The longest lease that a node may have in this run, in µs."""
        changes = self.settings_interval
        return max((self.timing.lease, *self.leases, *(other_leases(self.timing) if changes else ())))

    def lines(self) -> list[str]:
        """The options for people, one ``name=value`` each; defaults are printed too."""
        flat = asdict(self)
        flat.update({f"links.{k}": v for k, v in flat.pop("links").items()})
        flat.update({f"quorum.{k}": v for k, v in flat.pop("quorum").items()})
        flat.update({f"timing.{k}": v for k, v in flat.pop("timing").items()})
        return [f"{k}={v:.4g}" if isinstance(v, float) else f"{k}={v}" for k, v in flat.items()]


def scaled(factor: float) -> Timing:
    """The default timers, all multiplied by ``factor``: shorter ones give more view changes per second."""
    base = UNKEPT
    names = [name for name in Timing.__dataclass_fields__ if isinstance(getattr(base, name), int)]
    return Timing(**{name: int(getattr(base, name) * factor) for name in names})


def other_leases(timing: Timing) -> tuple[int, ...]:
    """The leases that operators choose from, in µs: the shortest one that fits, the usual one, and a long one."""
    return timing.least_lease + 1, timing.lease, 4 * timing.lease


def quiet(seed: int = 0, nodes: int = 5, timing: Timing | None = None) -> Options:
    """No faults except those that a test asks for: what ``SimCluster`` uses when not told otherwise."""
    return Options(seed=seed, nodes=nodes, timing=timing or UNKEPT)


def usual_nodes(seed: int) -> int:
    """Return the number of nodes of a seed, unless a test or an option names another."""
    return (5, 3, 5, 4, 5, 2, 5, 7)[seed % 8]


def draw(seed: int, nodes: int, chaos: int | None = None, silence: int = 0) -> Options:
    """The options of seed ``seed``; ``chaos`` in µs overrides the drawn length.

    ``silence`` adds silences of up to so many µs with the default timers. Shorter timers shorten them alike.
    """
    options = _with_stalls(_with_sick_hosts(_draw(seed, nodes)))
    if silence:
        options = _with_silences(options, silence * options.timing.token // Timing().token)
    return options if chaos is None else replace(options, chaos=chaos)


def _with_sick_hosts(options: Options) -> Options:
    """Some runs have sick hosts. Most of those have little else, so that the majority stays healthy."""
    rng, token = Random(f"options/sick/{options.seed}/{options.nodes}"), options.timing.token
    if options.nodes < 3 or rng.random() >= 0.2:
        return options
    options = replace(options, sick_interval=token * rng.choice([2, 4, 8]))
    return options if rng.random() < 0.25 else _with_few_faults(options, rng)


def _with_stalls(options: Options) -> Options:
    """In some other runs a majority stalls. Most of those have little else, so that all nodes are healthy."""
    rng = Random(f"options/stall/{options.seed}/{options.nodes}")
    if options.nodes < 3 or options.sick_interval or rng.random() >= 0.06:
        return options
    if rng.random() < 0.25:
        return replace(options, stall_interval=options.timing.token)
    return replace(_with_few_faults(options, rng), stall_interval=7 * options.timing.token // 2)


def _with_few_faults(options: Options, rng: Random) -> Options:
    """Return a run within the limits of the guarantees for healthy nodes."""
    token = options.timing.token
    hop, chaos = token // (options.nodes * rng.choice([40, 40, 100])), 14 * token
    return replace(
        options, chaos=chaos, send_interval=chaos // rng.choice([5, 15, 60]), chat=0.0, leases=(), upgrade=0,
        links=LinkOptions(hop // 2, hop, duplicate=options.links.duplicate), lossy_interval=0, settings_interval=0,
        nodes_interval=0, group_interval=4 * options.group_interval,
        fault_interval=token * rng.choice([10, 1_000, 1_000]), quorum=replace(options.quorum, policy="majority"),
    )  # fmt: skip


def _with_silences(options: Options, longest: int) -> Options:
    """The run has room for the longest silence. Other faults are often rarer, so that it hits a working ring."""
    rng = Random(f"options/silence/{options.seed}/{options.nodes}")
    return replace(
        options,
        silence=longest,
        chaos=max(options.chaos, longest + 4 * options.timing.token),
        fault_interval=options.fault_interval * rng.choice([1, 4, 20]),
    )


def _draw(seed: int, nodes: int) -> Options:
    rng = Random(f"options/{seed}/{nodes}")
    factor = rng.choice([0.1, 0.2, 0.2, 0.5, 1.0])
    hop = int(rng.choice([500, 2_000, 5_000, 8_000]) * max(factor, 0.2))

    def sometimes(share: float, value: float) -> float:
        return value if rng.random() < share else 0.0

    links = LinkOptions(
        delay_low=hop // 2,
        delay_high=hop * rng.choice([1, 2, 4]),
        loss=sometimes(0.5, rng.choice([0.005, 0.02, 0.1])),
        duplicate=sometimes(0.4, rng.choice([0.01, 0.1])),
        reorder=sometimes(0.4, rng.choice([0.01, 0.1])),
        reorder_delay=hop * rng.choice([3, 20, 100]),
        cut_in_flight=rng.random() < 0.5,
    )
    weights = {
        name: rng.choice([1, 2, 4]) if rng.random() < 0.55 else 0
        for name in ("crash", "leave", "partition", "one_way", "pause")
    }
    if not any(weights.values()):
        weights["crash"] = weights["partition"] = 1
    drawn = int(rng.choice([2, 4, 6]) * SECOND * max(factor, 0.25) * 2)
    quorum, votes, bootstrap = _quorum(seed, nodes)
    lingers, chat = _lingering(seed, nodes, int(Timing().hold * factor))
    return Options(
        seed=seed,
        nodes=nodes,
        chaos=drawn,
        timing=replace(scaled(factor), linger=lingers),
        leases=_leases(seed, nodes, scaled(factor)),
        links=links,
        drift_ppm=rng.choice([0, 0, 100, 10_000]),
        fault_interval=int(rng.choice([0.15, 0.4, 1.0, 2.0]) * SECOND * factor),
        fast_restart=rng.choice([0.0, 0.5, 0.9]),
        start_spread=int(rng.choice([0, 0.2, 1.5]) * SECOND * factor),
        send_interval=drawn // rng.choice([15, 60, 150, 300]),
        big=sometimes(0.4, rng.choice([0.02, 0.1])),
        safe=sometimes(0.5, rng.choice([0.1, 0.5])),
        chat=chat,
        forwarded=Random(f"options/forwarded/{seed}/{nodes}").choice([0.0, 0.0, 0.5, 0.95, 1.0]),
        packet_bytes=rng.choice([60_000, 60_000, 1_400, 100]),
        accelerated=rng.choice([0, 0, 4, 20]),
        send_queue=rng.choice([4_096, 4_096, 4_096, 20]),
        messages_per_visit=Random(f"options/visit/{seed}/{nodes}").choice([512, 512, 512, 512, 512, 3]),
        group_interval=int(sometimes(0.4, drawn // rng.choice([60, 150, 300]))),
        lost_disk=sometimes(0.25, rng.choice([0.1, 0.5])),
        evidence=rng.choice([0.0, 0.5, 1.0]),
        frozen=sometimes(0.3, 0.5),
        herd=rng.choice([1, 2]) if rng.random() < 0.25 else 0,
        slow=rng.choice([1, 2, 4]) if rng.random() < 0.35 else 0,
        nested=rng.choice([2, 4, 8]) if rng.random() < 0.6 else 0,
        rumour=rng.choice([1, 2]) if rng.random() < 0.25 else 0,
        mtu=rng.choice([1, 2, 4]) if rng.random() < 0.25 else 0,
        quorum=quorum,
        votes=votes,
        bootstrap=bootstrap,
        foreign=0 if (changes := _changes(seed, nodes)) else _foreign(seed, nodes),
        nodes_interval=int(changes * SECOND * factor),
        upgrade=_upgrades(seed, nodes, drawn),
        settings_interval=int(_setting_changes(seed, nodes) * SECOND * factor),
        lossy_interval=int(_lossy_hosts(seed, nodes) * SECOND * factor),
        **weights,
    )


def _lingering(seed: int, nodes: int, hold: int) -> tuple[int, float]:
    """Return how long a node holds the token to send more, and how much traffic there is for which it does."""
    rng = Random(f"options/linger/{seed}/{nodes}")
    return rng.choice([0, min(1_000, hold // 4), hold // 4]), rng.choice([0.0, 0.02, 0.2])


def _changes(seed: int, nodes: int) -> float:
    """Return how often the node list changes, in token timeouts. Never together with disks of another cluster."""
    rng = Random(f"options/nodes/{seed}/{nodes}")
    return rng.choice([0.5, 1.0, 3.0]) if rng.random() < 0.15 else 0.0


def _upgrades(seed: int, nodes: int, chaos: int) -> int:
    """Return how often a node is upgraded: at times not all of them before the faults end."""
    rng = Random(f"options/upgrade/{seed}/{nodes}")
    return chaos // rng.choice([nodes, 2 * nodes, 4 * nodes]) if rng.random() < 0.15 else 0


def _leases(seed: int, nodes: int, timing: Timing) -> tuple[int, ...]:
    """Return the leases in the files at the first start."""
    rng = Random(f"options/leases/{seed}/{nodes}")
    return tuple(rng.choice(other_leases(timing)) for _ in range(nodes)) if rng.random() < 0.15 else ()


def _setting_changes(seed: int, nodes: int) -> float:
    """Return how often the settings change, in token timeouts."""
    rng = Random(f"options/settings/{seed}/{nodes}")
    return rng.choice([0.3, 1.0, 3.0]) if rng.random() < 0.25 else 0.0


def _lossy_hosts(seed: int, nodes: int) -> float:
    """Return for how long a host loses packets, in token timeouts."""
    rng = Random(f"options/lossy/{seed}/{nodes}")
    return rng.choice([1.0, 4.0]) if rng.random() < 0.15 else 0.0


def _foreign(seed: int, nodes: int) -> int:
    rng = Random(f"options/foreign/{seed}/{nodes}")
    return rng.choice([1, 2]) if rng.random() < 0.15 else 0


def _quorum(seed: int, nodes: int) -> tuple[QuorumConfig, tuple[int, ...], bool]:
    """Return policy and votes. Policies that let two parts act at once promise nothing, and are not drawn."""
    rng = Random(f"options/quorum/{seed}/{nodes}")
    votes = (1,) * nodes
    if rng.random() < 0.2:
        votes = tuple(rng.choice([0, 1, 1, 2]) for _ in range(nodes))
    quorum = QuorumConfig(
        policy="last_man_standing" if rng.random() < 0.25 else "majority",
        wait_for_all=rng.random() < 0.15,
        auto_tie_breaker=rng.random() < 0.25,
    )
    return quorum, votes if any(votes) else (1,) * nodes, rng.random() < 0.4
