"""What becomes of the facts of nodes that were absent while an operator continued without them."""

import pytest

from dlm.table.copies import surviving_state
from dlm.table.facts import DOUBT
from tests.dlm.disks import DiskStage
from tests.dlm.raw_sessions import Raw
from tests.lab.ring.simulator.host import SESSION
from tests.mutation import fails_with, reverted
from tests.vsync.store_views import copy, view_of
from vsync.services.states.log import Log
from vsync.store.copies import OVERRIDDEN
from vsync.store.lineage import LINEAGE_ASIDE, Lineage
from vsync.store.store import Store


@pytest.mark.long
@fails_with(
    reverted(Store.installed, "self.keep(lineage)", "pass"),
    reverted(Log._progress, "not any(each.is_keeping for each in self._other_stores)", "True"),
)
def test_a_returning_node_keeps_its_facts_even_if_it_crashes_meanwhile():
    stage = DiskStage()
    survivor, returning = stage.cluster[1], stage.cluster[2]
    stage.hang(1)
    assert stage.add(2, 7) == 7
    stage.power_cut()
    survivor.start()
    unseen = dict(returning.copies["facts"].rows)
    stage.cluster.advance(1)
    survivor.request(SESSION, 1 << 20, "node", "bootstrap", {"override": True})
    stage.until(lambda: survivor.core.stores["facts"].confirmed, 30)
    assert Raw(stage, 1).call("accept_loss") == {"accepted": True}
    write_rows = returning._write_rows
    returning._write_rows = lambda write: write.store == "facts" or write_rows(write)  # only that file hangs
    returning.start()
    stage.until(lambda: returning.core.states.log.is_current, 30)
    stage.cluster.advance(0.1)
    stage.crash(2)
    del returning._write_rows
    returning.start()
    stage.until(lambda: returning.core.stores["facts"].is_complete, 30)
    assert [file.copy.rows for file in returning.set_aside] == [unseen] != [returning.copies["facts"].rows]


@fails_with(reverted(surviving_state._stored_facts, " or doubt_of_divergence(view, FACTS_ASIDE)", ""))
def test_a_table_from_facts_that_have_overtaken_a_recovery_is_in_doubt():
    view = view_of(copy(6), copy(8), copy(8))
    for entry, seq, lineage in zip(view.entries.values(), (6, 8, 8), (5, 1, 1), strict=True):
        entry.announcements.update({0: copy(seq).encode(), LINEAGE_ASIDE: Lineage(lineage, True).encode()})
    assert surviving_state.decide_view(view).facts.doubt == OVERRIDDEN


def test_the_doubt_alone_is_not_worth_a_file():
    stage = DiskStage()
    survivor = stage.cluster[1]
    stage.power_cut()
    survivor.start()
    stage.cluster.advance(1)
    survivor.request(SESSION, 1 << 20, "node", "bootstrap", {"override": True})
    store = survivor.core.stores["facts"]
    stage.until(lambda: store.confirmed and DOUBT in store.rows, 30)
    store.keep(lineage=1)
    assert not store.is_keeping
