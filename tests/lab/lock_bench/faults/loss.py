"""``loss``: the rate of a bystander while another host loses 5 % of its packets, beside etcd's."""

from __future__ import annotations

import contextlib
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from tests.lab.lock_bench.faults.bystander import Bystander, Target
from tests.lab.lock_bench.faults.lossy_host import HEALTHY, LOSSY, losing
from tests.lab.lock_bench.lockers import until
from tests.lab.lock_bench.measuring import Bench, views_at
from tests.lab.lock_bench.peers import etcd
from tests.lab.lock_bench.peers.services import ETCD, present_peers
from tests.lab.ring.network_namespaces import NetnsCluster, Network
from tests.lab.ring_bench.report.options import Options, Tell
from tests.lab.ring_bench.report.rounds import Measure, contest
from tests.lab.ring_bench.report.rows import Row, Sample, sample
from vsync.testing.local_cluster import start_child

LOSS = "loss"
HOSTS = ("a", "b", "c")
PERCENT = 5  #: in both directions
LOSSY_S, CALM_S = 4.0, 1.0  #: of a turn
NET = "10.94"
CALM = "no loss"
#: The member at the lossy host stands for election only after 30 s, so it is a follower.
FOLLOWS = ("--election-timeout=30000", "--initial-election-tick-advance=false")


def loss(options: Options, tell: Tell) -> Iterator[Row]:
    """Yield the rows of all transports, which take turns with etcd. Raises ``VsyncError``."""
    views: Counter[str] = Counter()
    entrants: dict[str, Measure] = {}
    with contextlib.ExitStack() as stack:
        tell("the clusters are started")
        bystander = stack.enter_context(Bystander())

        def ours(transport: str, cluster: NetnsCluster, percent: float) -> Sample:
            before = views_at(cluster, HEALTHY)
            found = _turn(bystander, cluster[HEALTHY].url, cluster.network, percent)
            views[transport] += views_at(cluster, HEALTHY) - before if percent else 0
            cluster.wait_view(HOSTS)
            return found

        for transport in options.transports:
            cluster = stack.enter_context(NetnsCluster(prefix=f"vsl{transport}", net=NET, transport=transport))
            entrants[transport] = partial(ours, transport, cluster, PERCENT)
            entrants[f"{transport}, {CALM}"] = partial(ours, transport, cluster, 0)
        if present_peers(options.peers, [ETCD]):
            entrants[ETCD] = _etcd(stack)
        found = contest(entrants, options.rounds, lambda text: tell(f"{LOSS}: {text}"))
    for transport in options.transports:
        bench, case = Bench(transport, options, tell), f"{PERCENT} % loss"
        peers = {CALM: found[f"{transport}, {CALM}"]} | ({ETCD: found[ETCD]} if ETCD in found else {})
        yield from bench.rows(LOSS, case, found[transport], peers)
        yield from bench.rows(LOSS, f"{case}, view changes", Sample(views[transport]), {}, unit="views")


def _turn(bystander: Bystander, target: Target, network: Network, percent: float) -> Sample:
    with losing(network, percent, HOSTS):
        seen = bystander.watch(target, partial(time.sleep, LOSSY_S if percent else CALM_S))
    return sample(seen.times_us, value=seen.rate)


def _etcd(stack: contextlib.ExitStack) -> Measure:
    """Start etcd in a network of its own, and a bystander at its first host. Return their turn."""
    network = Network("vsletcd", NET, HOSTS)
    stack.callback(network.remove)
    network.make()
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="vsync-peer-")))
    for_clients, for_members = ([(network.address(host), port) for host in HOSTS] for port in (2379, 2380))
    members = []
    for host, command in zip(HOSTS, etcd.commands(folder, for_clients, for_members), strict=True):
        member = start_child([*network.inside(host), *command, *FOLLOWS * (host == LOSSY)], folder / "log")
        stack.callback(member.wait)
        stack.callback(member.kill)
        members.append(member)
    own_network = Path("/proc/self/ns/net").readlink()
    until(lambda: Path(f"/proc/{members[0].pid}/ns/net").readlink() != own_network, "etcd is not in its network")
    return partial(_turn, stack.enter_context(Bystander(members[0].pid)), for_clients[0], network, PERCENT)
