"""Nodes of different releases: which of them form a ring, and what the others are told."""

import pkgutil
import re
from dataclasses import replace
from itertools import permutations
from pathlib import Path

import pytest

import vsync
from tests.dlm.keeping import KeepStage
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.former_release import FormerCore
from tests.lab.ring.simulator.options import quiet
from tests.vsync.scenarios.broken_paths import pauses, primary
from vsync.core.core import Core
from vsync.ring import engine_state
from vsync.types.timing import Timing
from vsync.wire.versions import RELEASE_ASIDE, SPOKEN_VERSION


class TooOld(FormerCore):
    """It speaks the same wire version as the current code, but also accepts an older one."""

    wire_min, wire_max = 5, 6


class Unnamed(FormerCore):
    """Its JOINs are those of the current code, but it names no release in the commit token."""

    commit_keys = FormerCore.commit_keys - {RELEASE_ASIDE}


class Older(TooOld):
    wire_min, wire_max = 4, 5


def cluster_of(cores, keep=0):
    """``cores`` gives the class of each node, and may change before a restart."""
    options = quiet(1, len(cores), replace(Timing(), keep=keep))
    return SimCluster(options=options, core_factory=lambda config, *more: cores[config.node](config, *more))


def refusals(node):
    return {row["node"]: row["problem"] for row in node.core.engine.status()["refused"]}


@pytest.mark.parametrize("keep", [0, 10_000_000])
def test_a_rolling_upgrade_works_after_the_spoken_version_has_risen(keep, monkeypatch):
    monkeypatch.setattr(engine_state, "SPOKEN_VERSION", SPOKEN_VERSION + 1)
    cores = dict.fromkeys((1, 2, 3), FormerCore)
    with cluster_of(cores, keep) as cluster:
        cluster.settle()
        for node in cores:
            cores[node] = Core
            cluster.crash(node)
            cluster.restart(node)
            cluster.settle()
            assert primary(cluster) == [1, 2, 3]
            assert cluster[node].core.engine.info.wire_max == SPOKEN_VERSION + 1


@pytest.mark.parametrize("old", [Unnamed, TooOld, Older])
@pytest.mark.long(except_every=3)
def test_a_node_that_is_too_old_is_refused_with_advice(old):
    cores = dict.fromkeys((1, 2, 3), Core)
    with cluster_of(cores) as cluster:
        cluster.settle()
        cores[3] = old
        cluster.crash(3)
        cluster.restart(3)
        cluster.advance(5)
        assert primary(cluster) == [1, 2]
        problem = refusals(cluster[1])[3]
        assert problem["code"] == "release_too_old"
        assert problem["hint"].startswith("upgrade all nodes to 0.7.0 first")
        counters = [cluster[node].core.engine.counters for node in (1, 2)]  # node 3 may keep trying to join them
        before = [each["gather_entered"] for each in counters]
        cluster.advance(30)
        assert [each["gather_entered"] for each in counters] == before


@pytest.mark.parametrize(("old", "down_s"), [(Unnamed, 0), (TooOld, 0), (TooOld, 30)])
@pytest.mark.parametrize(("size", "new"), [(3, 1), (3, 2), (3, 3), (5, 1), (5, 4)])
@pytest.mark.long(except_every=4)
def test_a_node_that_is_upgraded_too_early_does_not_disturb_the_old_ones(size, new, down_s, old):
    """Only one side refuses the other: the old nodes would form a ring with it."""
    cores = dict.fromkeys(range(1, size + 1), old)
    with cluster_of(cores) as cluster:
        cluster.settle()
        cores[new] = Core
        cluster.crash(new)
        cluster.advance(down_s)
        cluster.restart(new)
        cluster.advance(10)
        assert primary(cluster) == [node for node in cores if node != new]
        assert {view.nodes for view in cluster[new].recorder.views} == {(new,)}
        assert {problem["code"] for problem in refusals(cluster[new]).values()} == {"release_too_old"}
        assert pauses(cluster, 20) == 0


@pytest.mark.long
@pytest.mark.parametrize("simultaneously", [False, True])
@pytest.mark.parametrize(
    ("size", "old", "new"), [*((3, *pair) for pair in permutations((1, 2, 3), 2)), (5, 2, 4), (5, 4, 2), (5, 1, 5)]
)
def test_nodes_of_the_last_release_do_not_bring_a_refused_node_into_the_ring(size, old, new, simultaneously):
    """They accept both nodes, and propose rings with both."""
    cores = dict.fromkeys(range(1, size + 1), FormerCore) | {old: Unnamed}
    with cluster_of(cores) as cluster:
        cluster.settle()
        cores[new] = Core
        for node in cores if simultaneously else [new]:
            cluster.crash(node)
            cluster.restart(node)
        cluster.advance(15)
        assert not [view for view in cluster[new].recorder.views if old in view.nodes]
        assert len(primary(cluster)) == size - 1
        assert pauses(cluster, 10) == 0
        assert refusals(cluster[new])[old]["code"] == "release_too_old"


def test_a_refused_node_is_welcome_after_its_upgrade():
    cores = {1: Core, 2: Core, 3: Core}
    with cluster_of(cores) as cluster:
        cluster.settle()
        for core, members in ((Unnamed, [1, 2]), (FormerCore, [1, 2, 3])):
            cores[3] = core
            cluster.crash(3)
            cluster.restart(3)
            cluster.advance(10)
            assert primary(cluster) == members


def test_the_design_page_lists_the_keys_of_the_commit_token():
    page = (Path(__file__).parents[3] / "docs/design/ring.md").read_text()
    listed = {int(key, 16): name for key, name in re.findall(r"(?m)^\| `(0x\w+)` \| `(\S+)`", page)}
    assert [pkgutil.resolve_name(name) for name in listed.values()] == list(listed)
    assert FormerCore.commit_keys <= listed.keys()
    sent = {key for key in KeepStage().cluster[1].view.entries[1].announcements if key > 0xFF}
    assert sent <= listed.keys()


def test_every_key_that_the_last_release_reads_is_still_sent():
    """A member of that release switches a feature off, or refuses this node, if its key is missing."""
    sent = KeepStage().cluster[1].view.entries[1].announcements.keys()
    only_when_needed = {0x301, 0x901, 0x203, 0x803, 0x100, 0xB03}
    assert FormerCore.commit_keys - only_when_needed - sent == set()


def test_each_member_names_its_release_in_the_commit_token():
    release = bytes(map(int, vsync.__version__.split(".")[:2]))
    assert {entry.announcements[RELEASE_ASIDE] for entry in KeepStage().cluster[1].view.entries.values()} == {
        release
    }
