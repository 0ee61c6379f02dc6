"""Simulated clusters for the tests of the roll call."""

from dataclasses import replace

from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.options import quiet
from tests.vsync.scenarios.broken_paths import primary


def running(nodes, seed=1, timing=None, former=(), **options):
    cluster = SimCluster(options=replace(quiet(seed, nodes, timing), **options))
    for node in cluster:
        node.former = node.id in former
        node.start()
    cluster.settle()
    cluster.advance(1 + seed * 0.037)
    for node in cluster:
        node.recorder.views.clear()
    return cluster


def isolate(cluster, *nodes):
    cluster.partition({node.id for node in cluster} - set(nodes))


def until_primary(cluster, nodes, within):
    def reached():
        return all(node in primary(cluster) and list(cluster[node].view.nodes) == nodes for node in nodes)

    cluster.run_until(reached, within, f"a primary view of {nodes}")


def flap(cluster, node, times=1):
    """The node is cut off until the others have gone on without it. Then it has the time to return."""
    for _ in range(times):
        isolate(cluster, node)
        cluster.advance(1.5)
        cluster.heal()
        cluster.advance(1.5)


def kill(cluster, victim):
    cluster[victim].crash()
    for node in cluster:
        node.peer_gone(victim)


def sick(node):
    return {row["node"]: row for row in node.core.engine.status()["sick_nodes"]}


def total(cluster, counter):
    return sum(node.core.engine.counters.get(counter, 0) for node in cluster if node.up)


def stayed_together(cluster, nodes):
    return all(set(nodes) <= set(view.nodes) for node in nodes for view in cluster[node].recorder.views)
