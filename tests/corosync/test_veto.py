"""Corosync's "no" at any moment, in the simulator with all its checkers."""

from dataclasses import replace
from random import Random

import pytest

from tests.lab.locks.workload import lock_plugins
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.options import draw
from tests.lab.ring.simulator.plugin import Plugin
from tests.lab.ring.simulator.run import run
from vsync.ring import State
from vsync.testing.evs_views import Violation


@pytest.mark.parametrize("state", [State.GATHER, State.COMMIT, State.RECOVERY, State.OPERATIONAL])
@pytest.mark.parametrize("vetoed", [True, False])
def test_the_last_word_counts_in_whichever_state_it_comes(state, vetoed):
    with SimCluster(n=3, seed=1) as cluster:
        node = cluster[2]
        node.veto(vetoed)
        cluster.settle()
        node.veto(not vetoed)
        cluster.run_until(lambda: node.core.engine.state is state, 5)
        node.veto(vetoed)
        cluster.advance(2)
        assert {(each.view.nodes, each.view.primary) for each in cluster} == {((1, 2, 3), not vetoed)}


def test_the_checkers_notice_a_veto_that_is_ignored(monkeypatch):
    monkeypatch.setattr("vsync.quorum.policy.vetoed_at", lambda entries: [])
    with SimCluster(n=3, seed=1) as cluster:
        cluster[2].veto(True)
        with pytest.raises(Violation, match="corosync forbids"):
            cluster.settle()


def test_a_node_that_crashes_in_a_forbidden_view_does_not_take_it_for_primary():
    """It stores a view of a majority as pending before it has read the other entries."""
    with SimCluster(n=3, seed=1) as cluster:
        cluster.settle()
        last = cluster[1].view.id
        cluster[3].veto(True)
        cluster.run_until(lambda: any(node.view.id != last for node in cluster), 5)
        late = next(node for node in cluster if node.view.id == last)
        late.crash()
        late.start()
        assert not late.core.engine.record.pending_views


class Vetoes(Plugin):
    def begin(self, cluster):
        self.cluster, self.chance, self.calm = cluster, Random(f"vetoes/{cluster.options.seed}"), False
        self._later()

    def settle(self, cluster):
        self.calm = True
        self._say(())

    def _later(self):
        token = self.cluster.options.timing.token
        self.cluster.scheduler.after(
            int(token * self.chance.choice((0.01, 0.3, 3)) * self.chance.random()), self._turn
        )

    def _turn(self):
        if not self.calm:
            self._say([node for node in self.cluster.nodes if self.chance.random() < 0.15])
            self._later()

    def _say(self, vetoed):
        for node in self.cluster:
            if node.up:
                node.veto(node.id in vetoed)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(1, 9))
def test_locks_under_vetoes_and_all_other_faults(seed):
    result = run(replace(draw(seed, 3), upgrade=0), [*lock_plugins(seed), Vetoes()])
    assert result.violation is None, result.violation
