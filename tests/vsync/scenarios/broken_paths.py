"""Simulated clusters with broken paths."""

from __future__ import annotations

from dataclasses import replace
from random import Random

from tests.lab.ring.frame_faults import TYPE_AT
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.options import quiet
from vsync.ring import State
from vsync.types.settings import QuorumConfig
from vsync.wire.frames import FrameType

WITHOUT_ROLL_CALL = "none"  #: a quorum policy under which only the rules of Gather fail members


def cluster_under(policy, nodes, seed, timing=None):
    return SimCluster(options=replace(quiet(seed, nodes, timing), quorum=QuorumConfig(policy=policy)))


def broken(nodes, *paths, seed=1, policy="majority"):
    """A cluster that has had its first pause."""
    cluster = cluster_under(policy, nodes, seed)
    for node in cluster:
        node.start()
    cluster.settle()
    cluster.advance(Random(seed).random())
    for path in paths:
        cluster.network.cut(*path)
    cluster.advance(3)
    return cluster


def lose_the_next_packet(cluster):
    def drop(source, target, frame):
        if frame[TYPE_AT] == FrameType.DATA:
            cluster.network.drop = None
        return cluster.network.drop is None

    cluster.network.drop = drop


def both(a, b):
    return (a, b), (b, a)


def primary(cluster):
    """The nodes that work in a primary view."""
    return [n.id for n in cluster if n.up and n.core.engine.state is State.OPERATIONAL and n.view.primary]


def pauses(cluster, seconds):
    """How often nodes leave their rings in this time."""
    counters = [node.core.engine.counters for node in cluster if node.up]
    before = sum(each["gather_entered"] for each in counters)
    cluster.advance(seconds)
    return sum(each["gather_entered"] for each in counters) - before


def named(node):
    return [(path["from"], path["to"]) for path in node.core.engine.status()["broken_paths"]]
