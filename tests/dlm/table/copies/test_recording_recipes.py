"""A recording has the waiters of semaphores and barriers, and ends them in the same view as its node."""

from dlm.protocol.modes import EX, NL
from dlm.protocol.permits import FORMER_RECIPE
from dlm.table.copies import recording
from dlm.table.copies.stored_facts import FACTS_ASIDE
from tests.dlm.raw_sessions import Raw, stable_stage
from tests.dlm.replaying import replayed
from tests.lab.ring.simulator.former_release import FormerCore
from tests.mutation import fails_with, reverted


def ask_for_permit(client, h):
    return client.send("lock", h=h, name=b"s/permits", mode=EX, permits=1)


def arrive(client, h):
    return client.send("lock", h=h, name=b"b/barrier", mode=NL, parties=2)


@fails_with(reverted(recording._view_from, "if any(more[1:2]):", "if True:"))
def test_waiters_in_the_first_table_are_granted_and_later_ones_are_dismissed(monkeypatch):
    """Release 0.7.0 has recorded such views, with a member that stores no facts."""
    stage = stable_stage()
    holder, waiter, recorder = Raw(stage, 1), Raw(stage, 3), Raw(stage, 1)
    waits = stage.locks.lockers[1].table.waits
    assert holder.result(ask_for_permit(holder, 1))["permit"] == 0
    granted = [ask_for_permit(waiter, 1), arrive(waiter, 2)]
    stage.until(lambda: len(waits.queued) == 2)
    rows = [("head", recorder.call("record"))]
    while piece := recorder.call("record_read"):
        rows.append(("table", piece))

    stage.stop(2)
    holder.call("unlock", h=1)
    granted = [holder.result(arrive(holder, 2)), *map(waiter.result, granted)]
    assert all(result["fence"] for result in granted)
    _, party = ask_for_permit(holder, 3), arrive(holder, 4)
    stage.until(lambda: len(waits.queued) == 2)
    monkeypatch.setattr(FormerCore, "commit_keys", FormerCore.commit_keys - {FACTS_ASIDE})
    monkeypatch.setattr("tests.lab.locks.rules._check_queues", lambda *_: None)  # this view must end the waits
    stage.cluster[2].former = True
    stage.start(2)
    assert holder.result(party) == FORMER_RECIPE
    assert not waits.queued

    end = recorder.call("record_end")
    rows += [*recorder.pushes("record"), ("end", end["position"], end["digest"], "stopped")]
    replay = replayed(recording.header() + b"".join(map(recording.frame, rows)))
    assert (replay.problems, replay.ended) == ([], "stopped")
