"""What a program must not notice of the record behind its handle."""

import gc
import weakref

import pytest

from dlm.client.session.core import states
from tests.dlm.client.session.keeping.faults import LONG_S, TICKET_S, blip, crash, holding, is_free
from tests.dlm.keeping import KeepStage
from tests.lab.locks.programs.beliefs import would_be_valid


@pytest.fixture
def without_collector():
    gc.collect()
    gc.disable()
    yield
    gc.enable()


@pytest.mark.parametrize("end", ["released", "lost"])
def test_a_kept_lock_leaves_no_cycle(without_collector, end):
    stage = KeepStage()
    holder = stage.program(1)

    async def hold():  # it does not return the handle, which the stage would store
        held = await holder.client.acquire("r", keep=True)
        if end == "released":
            await held.release(wait=True)
        else:
            held._record.mark_lost("broken")
            assert not held.valid
        return weakref.ref(held._record)

    record = stage.call(holder, hold)
    stage.cluster.advance(TICKET_S)
    assert record() is None


def test_a_review_does_not_undo_a_use_that_overlaps_it(monkeypatch):
    """Otherwise the lock would be released 90 s after its return, although the program has just used it."""
    stage, holder, held = holding()
    end = blip(stage)
    assert not held.valid
    end()
    stage.until(lambda: would_be_valid(held) and held._record.ignored_since)
    record, returned_at = held._record, held._record.ignored_since
    stage.cluster.advance(TICKET_S)

    def use_during(rule):
        def overlapped(*facts):
            record.ignored_since = 0  # as a conversion in another thread does
            return rule(*facts)

        return overlapped

    monkeypatch.setattr(states, "is_ignored", use_during(states.is_ignored))
    holder.client._connection.keeper.verdicts.release_forgotten()
    assert record.ignored_since > returned_at


def test_session_lost_names_no_lock_that_another_thread_has_just_released(monkeypatch):
    stage = KeepStage()
    holder, held = stage.holder(keep=False)
    crash(stage)()
    stage.cluster.advance(LONG_S)
    untold, calls = holder.client._connection.untold, []

    def release_afterwards(*who):
        calls.append(found := untold(*who))
        if len(calls) == 2:
            held._abandon()
        return found

    monkeypatch.setattr(holder.client._connection, "untold", release_afterwards)
    assert stage.call(holder, lambda: holder.client.acquire("s")).valid
    assert calls[1] == [held._record]


def test_a_lock_without_a_handle_outlasts_a_crash_in_a_lockspace_that_was_not_always_stable():
    """The record knows the fencing token, which is the proof (M23)."""
    stage = KeepStage()
    first, before = stage.holder(remote=False, keep=False, node=2)
    stage.call(first, before.release)
    stage.call(first, lambda: first.client.set_space("default", answer="stable"))
    stage.cluster.advance(LONG_S)
    holder = stage.program(1)

    async def acquire_and_drop():
        await holder.client.acquire("r")

    stage.call(holder, acquire_and_drop)
    stage.cluster.advance(TICKET_S)
    crash(stage)()
    stage.cluster.advance(LONG_S)
    assert stage.call(holder, lambda: holder.client.acquire("s")).valid
    assert not is_free(stage)
