"""Most machines are permanently gone, and an operator continues with the rest as ``docs/disasters.md`` says.

A minority is cut off while the others go on for a few views. These are switched off, and the operator overrides the
quorum and removes or replaces them. Later they are switched on again one by one, and are then partitioned away.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from random import Random

from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SESSION

PATIENCE_S = 60
FIRST_RID = 1 << 21
SUCCESSOR_PORTS = 8000  #: no successor starts, because the simulator has one host for each id


def lose_the_majority(cluster: SimCluster, rng: Random) -> None:
    """Play this on a cluster of at least three nodes with one vote each. Its checkers judge."""
    nodes = sorted(cluster.nodes)
    rest = set(rng.sample(nodes, rng.randint(1, (len(nodes) - 1) // 2)))
    gone = [node for node in nodes if node not in rest]
    desk, lease_s = cluster[rng.choice(sorted(rest))], cluster.options.timing.lease / 1e6

    def until(condition: Callable[[], bool]) -> None:
        cluster.run_until(condition, PATIENCE_S)
        cluster.advance(rng.uniform(0, 2 * lease_s))

    def is_out(node: int) -> bool:
        return desk.core.node_list.added_in(node) != 0

    def insist(done: Callable[[], bool], service: str, verb: str, **args: object) -> None:
        """Repeat a command, as it may be lost with its view."""
        for rid in range(FIRST_RID, FIRST_RID + 100):
            if done():
                return
            cluster.disturbed()
            desk.request(SESSION, rid, service, verb, args)
            cluster.advance(lease_s)
        raise AssertionError(f"{verb} has no effect")

    cluster.partition(rest, set(gone))
    until(lambda: desk.view is not None and set(desk.view.nodes) == rest)
    for _ in range(rng.randrange(4)):
        node = rng.choice(gone)
        cluster.crash(node)
        cluster.restart(node)
        cluster.advance(rng.uniform(0, 3 * lease_s))
    for node in gone:
        cluster.crash(node)
    cluster.heal()
    insist(lambda: desk.view is not None and desk.view.primary, "node", "bootstrap", override=True)
    for node in gone:
        if rng.random() < 0.5:
            insist(partial(is_out, node), "nodes", "remove", node=node)
        else:
            successor = f"127.0.0.1:{SUCCESSOR_PORTS + node}"
            insist(partial(is_out, node), "nodes", "replace", node=node, addresses=[successor], votes=0)
    for node in gone:
        cluster.restart(node)
        until(lambda: cluster[node].core.nodes.status()["outside"])  # noqa: B023
    cluster.partition(rest, set(gone))
    for node in rng.sample(gone, rng.randint(0, len(gone))):
        cluster.crash(node)
        cluster.restart(node)
    cluster.advance(5 * lease_s)
    for node in gone:
        cluster.crash(node)
