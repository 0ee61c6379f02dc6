"""What becomes of the facts of nodes that were absent while an operator continued without them."""

import msgpack
import pytest

from dlm.node.facts import Storing
from dlm.table.facts import DOUBT, LINEAGE, lineage
from tests.dlm.disks import COUNTER, DiskStage
from tests.dlm.raw_sessions import Raw
from tests.lab.locks.facts.mutants import MUTANTS
from tests.lab.ring.simulator.host import SESSION
from tests.mutation import fails_with, named, reverted
from vsync.services.states.log import Log
from vsync.store.copies import Copy
from vsync.store.store import Store

KEY = b"\0" + COUNTER


def override(stage, node=1):
    stage.cluster.advance(1)
    stage.cluster[node].request(SESSION, 1 << 20, "node", "bootstrap", {"override": True})
    stage.until(lambda: stage.cluster[node].core.stores["facts"].confirmed, 30)


def accept(stage, node=1):
    assert Raw(stage, node).call("accept_loss") == {"accepted": True}


def meet(stage):
    """Start all nodes, and wait until their disks have the same facts."""
    for node in [node for node in stage.cluster if not node.up]:
        node.start()
    stage.until(lambda: all(node.view and len(node.view.nodes) == 3 for node in stage.cluster), 30)
    stage.until(lambda: all(node.core.stores["facts"].is_complete for node in stage.cluster), 30)


def doubts(stage):
    return [DOUBT in node.copies["facts"].rows for node in stage.cluster]


def kept(node):
    """Return the value of the counter in each file of facts that the node has set aside."""
    rows = [file.copy.rows for file in node.set_aside if file.store == "facts"]
    return [int(msgpack.unpackb(each[KEY])[1]) for each in rows]


def overridden():
    """Node 1 has continued alone, with the counter at 7."""
    stage = DiskStage()
    assert stage.add(2, 7) == 7
    stage.power_cut()
    stage.cluster[1].start()
    override(stage)
    return stage


def majority_runs_again(stage):
    """Node 2 learns the number of the ring, and stores nothing. It then continues with node 3."""
    stage.hang(2)
    stage.cluster[2].start()
    stage.until(lambda: stage.cluster[2].view and 1 in stage.cluster[2].view.nodes, 30)
    stage.power_cut(2, 3)
    assert stage.add(2, 1) == 8


@pytest.mark.parametrize("table", ["running", "saved", "lost"])
@fails_with(reverted(lineage.overtakes, "return ", "return False and "))
def test_a_majority_that_overtakes_a_recovery_is_in_doubt(table):
    stage = overridden()
    accept(stage)
    assert stage.add(1, 100) == 107
    majority_runs_again(stage)
    if table == "saved":
        stage.stop_together(2, 3)
    elif table == "lost":
        stage.crash(2, 3)
    meet(stage)
    assert (doubts(stage), kept(stage.cluster[1])) == ([True] * 3, [107])
    accept(stage, 2)
    stage.crash(1)
    meet(stage)
    assert (doubts(stage), kept(stage.cluster[1]), stage.add(1, 1)) == ([False] * 3, [107], 9)


@fails_with(reverted(lineage._last_accepted, "lineage.accepted if DOUBT in rows else ", ""))
def test_an_override_without_a_recovery_leaves_the_majority_in_no_doubt():
    stage = overridden()
    majority_runs_again(stage)
    meet(stage)
    assert doubts(stage) == [False] * 3


@fails_with(reverted(lineage._last_accepted, "lineage.accepted if", "0 if"))
def test_a_further_loss_does_not_hide_a_recovery():
    stage = overridden()
    accept(stage)
    stage.crash(1)
    stage.cluster[1].start()
    override(stage)
    majority_runs_again(stage)
    meet(stage)
    assert doubts(stage) == [True] * 3


def facts_alone_are_lost():
    """Node 3 has the counter at 7, and is off. The others have continued with 2, and with intact states."""
    stage = DiskStage()
    assert stage.add(2, 2) == 2
    stage.until(lambda: KEY in stage.cluster[1].copies["facts"].rows)
    stage.hang(1)
    assert stage.add(3, 5) == 7
    stage.power_cut()
    stage.cluster[2].copies["facts"] = Copy(is_new=False)
    for node in (1, 2):
        stage.cluster[node].start()
    override(stage)
    accept(stage)
    assert not stage.cluster[1].core.states.log.catalog.doubt
    return stage


@fails_with(
    reverted(Storing._write, "store.keep()", "pass"),
    reverted(lineage.has_diverged, " and (ring, table.ring.seq) != (lineage.parent, lineage.ring)", ""),
)
def test_a_returning_node_keeps_its_facts_after_a_loss_of_only_those():
    stage = facts_alone_are_lost()
    stage.power_cut()
    meet(stage)
    assert ([kept(node) for node in stage.cluster], doubts(stage)) == ([[], [], [7]], [False] * 3)


@fails_with(named(MUTANTS, "a corrupt file of facts is deleted after a loss that the node has missed"))
def test_a_loss_of_only_the_facts_is_remembered_after_a_restart():
    """A backup from before it is then not replaced, and a corrupt file from before it is not deleted."""
    stage = facts_alone_are_lost()
    loss = stage.cluster[1].core.stores["facts"].last_loss
    stage.power_cut()
    stage.cluster[3].corrupt_file("facts")
    meet(stage)
    stage.cluster.advance(1)
    assert kept(stage.cluster[3]) == [7]
    assert all(0 < node.core.stores["facts"].last_loss <= loss for node in stage.cluster)


@fails_with(
    reverted(Store.installed, "self.keep()", "pass"),
    reverted(Log._progress, "not any(map(_IS_KEEPING, self._other_stores))", "True"),
)
def test_after_a_loss_beside_the_last_release_a_returning_node_keeps_its_facts_even_if_it_crashes(monkeypatch):
    monkeypatch.setattr(lineage, "older_members", lambda view, release: [1])
    stage = overridden()
    accept(stage)
    returning = stage.cluster[2]
    write_rows = returning._write_rows
    returning._write_rows = lambda write: write.store == "facts" or write_rows(write)  # only that file hangs
    returning.start()
    stage.until(lambda: returning.core.states.log.is_current, 30)
    stage.cluster.advance(0.1)
    stage.crash(2)
    del returning._write_rows
    returning.start()
    stage.until(lambda: returning.core.stores["facts"].is_complete, 30)
    assert kept(returning) == [7]
    assert LINEAGE not in returning.copies["facts"].rows


def test_the_doubt_alone_is_not_worth_a_file():
    stage = DiskStage()
    survivor = stage.cluster[1]
    stage.power_cut()
    survivor.start()
    stage.cluster.advance(1)
    survivor.request(SESSION, 1 << 20, "node", "bootstrap", {"override": True})
    store = survivor.core.stores["facts"]
    stage.until(lambda: store.confirmed and DOUBT in store.rows, 30)
    store.keep()
    assert not store.is_keeping
