"""The lease changes while locks are held. The simulator's rule GRANT-Q2 watches that a lock has one holder."""

from __future__ import annotations

from dataclasses import replace

from tests.dlm.operated import LONG, SHORT, Operated


def test_a_newcomer_waits_for_a_longer_lease_that_only_the_vanished_node_has_installed() -> None:
    stage = Operated()
    stage.cluster.crash(3)
    stage.cluster.settle()
    held = {node: stage.holding(node, b"%d" % node)[1] for node in (1, 2)}
    before = stage.cluster[1].view.id
    stage.set_lease(LONG)
    stage.until(lambda: any(stage.cluster[node].view.id != before for node in held))
    first = max(held, key=lambda node: stage.cluster[node].view.id)
    stage.cluster.network.options = replace(stage.cluster.network.options, cut_in_flight=True)
    stage.cluster.partition({1, 2, 3} - {first})
    stage.cluster[first].pause()
    stage.cluster.restart(3)
    stage.takes_over(3, held[first])


def test_nodes_that_have_only_heard_of_a_longer_lease_remember_it_after_a_restart() -> None:
    stage = Operated()
    stage.change_lease(LONG)
    _, held = stage.holding(3)
    stage.cluster.crash(3)
    stage.cluster.settle()
    stage.change_lease(SHORT)
    for node in (3, 2):
        stage.restart(node, empty=True)
        stage.cluster.settle()
    stage.cluster.crash(1)
    stage.restart(2, 3)
    stage.takes_over(2, held)


def test_a_longer_lease_is_forgotten_when_its_locks_have_ended() -> None:
    stage = Operated(leases=(2 * SHORT,) * 3)
    stage.change_lease(SHORT)
    stage.cluster.advance(7 * SHORT / 1e6)
    stage.restart(1, 2, 3)
    assert [node.core.config._former_lease for node in stage.cluster] == [0, 0, 0]


def test_the_last_disk_that_knows_a_longer_lease_is_lost() -> None:
    """No node can know that lease. The simulator waits for its end, as ``docs/guarantees.md`` tells operators."""
    stage = Operated()
    stage.change_lease(LONG)
    _, held = stage.holding(3)
    stage.restart(1, 2, 3, empty=True)
    stage.takes_over(1, held)
