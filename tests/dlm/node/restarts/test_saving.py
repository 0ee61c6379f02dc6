"""Which saved table continues, and what it waits for (M17 to M21)."""

from dataclasses import replace

import pytest

from dlm.node.failures.node_fencing import STARTUP_US
from dlm.table.copies import saved_table
from dlm.table.copies.keep_time import KeepTime
from tests.dlm.keeping import KEEP_S, LEASE_S, KeepStage
from tests.lab.locks.swarm.mutants import MUTANTS
from tests.mutation import fails_with, named, reverted
from vsync.core import saved_state
from vsync.testing.observations import Noted


def absent_holder(stage):
    """Return a kept lock whose program will reach no node again."""
    program, held = stage.holder(remote=True)
    program.cut_off()
    return held


def test_the_first_grant_waits_only_for_the_grace_period():
    stage = KeepStage()
    stage.stop_together(1, 2, 3)
    stage.start(1, 2, 3)
    began, waiter = stage.cluster.now, stage.waiter()
    assert stage.result(waiter).valid
    assert LEASE_S * 0.9 < waiter.ended_at - began < LEASE_S * 1.2


def test_a_lock_that_is_not_resumed_expires_before_its_successor_gets_it():
    stage = KeepStage()
    held = absent_holder(stage)
    stage.stop_together(1, 2, 3)
    stage.start(1, 2, 3)
    assert stage.parked()
    stage.takes_over(stage.waiter(), held)


def test_a_period_stays_recorded_however_long_the_stop_lasts():
    stage, runs = KeepStage(), []
    program = stage.program(1)

    async def job(held):
        runs.append(held.fence)

    def run():
        return stage.call(program, lambda: program.client.once_per("nightly", 1, job, clock=lambda: 7))

    assert run()
    stage.stop_together(1, 2, 3)
    stage.cluster.advance(3 * KEEP_S)
    stage.start(1, 2, 3)
    assert run() is False
    assert len(runs) == 1


@fails_with(named(MUTANTS, "full stop: a loaded table is not saved again"))
def test_a_node_that_is_stopped_again_before_a_quorum_has_formed_saves_its_table_again():
    stage = KeepStage()
    _, held = stage.holder(remote=False)
    stage.stop_together(1, 2, 3)
    for node in (1, 2, 3):
        stage.cluster.restart(node)
        stage.until(lambda node=node: stage.cluster[node].view is not None)
        assert not stage.cluster[node].saved
        stage.stop(node)
    stage.start(1, 2, 3)
    stage.outlives(held, stage.waiter(), at=1)


@fails_with(reverted(saved_table.newest_saved, "saved.ring == newest and ", ""))
def test_a_table_that_a_later_view_has_overtaken_does_not_continue():
    stage = KeepStage()
    stage.stop_together(1, 2, 3)
    stage.start(1, 2)
    stage.until(stage.grants)
    held = absent_holder(stage)
    stage.crash(1, 2)
    stage.start(2, 3)
    stage.takes_over(stage.waiter(), held)
    assert stage.origin(3) == "outdated"


@pytest.mark.parametrize("damage", [lambda file: file[:-1], lambda file: file[:40] + b"x" + file[41:]])
def test_one_intact_file_is_enough_and_none_means_an_empty_table(damage):
    stage = KeepStage()
    _, held = stage.holder(remote=False)
    for damaged, origin in [((1, 2), "saved"), ((1, 2, 3), "not_saved")]:
        stage.stop_together(1, 2, 3)
        for node in damaged:
            stage.cluster[node].saved = {"dlm": damage(stage.cluster[node].saved["dlm"])}
        stage.start(1, 2, 3)
        stage.until(lambda: all(stage.locks.lockers[node].table_origin for node in (1, 2, 3)))
        stage.cluster.advance(2 * LEASE_S)
        assert (stage.origin(3), held.valid) == (origin, origin == "saved")
    assert "corrupt" in stage.locks.lockers[3].table_origin["text"]


@fails_with(reverted(saved_state.content_of, "stamp.ring_seq != expected.ring_seq", "False"))
def test_a_file_that_is_put_back_after_its_node_has_run_is_refused():
    stage = KeepStage(nodes=1)
    stage.stop(1)
    old = stage.cluster[1].saved.copy()
    stage.start(1)
    stage.until(stage.grants)
    held = absent_holder(stage)
    stage.crash(1)
    stage.cluster[1].saved = old
    stage.start(1)
    assert "outdated" in stage.locks.lockers[1].table_origin["text"]
    stage.takes_over(stage.waiter(node=1), held)


@fails_with(reverted(KeepTime._wait_in, "saved[node].empty_wait", "0"))
def test_the_wait_of_an_empty_table_outlasts_a_graceful_restart():
    stage = KeepStage()
    held = absent_holder(stage)
    stage.crash(1, 2, 3)
    stage.start(1, 2, 3)
    stage.stop_together(1, 2, 3)
    stage.start(1, 2, 3)
    assert stage.origin(1) == "saved"
    stage.takes_over(stage.waiter(), held)


@pytest.mark.parametrize("loses_disk", [False, True])
def test_a_single_node_waits_for_kept_locks_after_an_empty_start(loses_disk):
    stage = KeepStage(nodes=1)
    held = absent_holder(stage)
    stage.crash(1)
    if loses_disk:
        stage.cluster[1].lose_disk()
    stage.start(1)
    stage.takes_over(stage.waiter(node=1), held)


@pytest.mark.parametrize("how", ["stop_together", "crash"])
def test_lockspaces_continue_but_what_the_file_sets_wins(how):
    stage = KeepStage()
    program = stage.program(1)
    stage.call(program, lambda: program.client.create_space("billing", lock_delay=0.25, answer="stable"))
    stage.call(program, lambda: program.client.set_space("default", lock_delay=0.5))
    getattr(stage, how)(1, 2, 3)
    for node in stage.cluster:
        node.config = replace(node.config, sections={"dlm": {"lockspace": {"billing": {"lock_delay_ms": 100}}}})
    stage.start(2, 3)
    stage.until(stage.grants)
    options = {space.name: space.options[:2] for space in stage.locks.lockers[3].table.spaces}
    assert options == {"default": (False, 500), "billing": (True, 100)}


def test_default_gets_the_options_of_the_file_although_a_node_joins_while_the_table_is_loaded():
    stage = KeepStage()
    stage.stop_together(1, 2, 3)
    stage.configure_default(fencing=True)
    stage.start_loading(1, 2)
    stage.start(3)
    stage.until(stage.grants)
    assert stage.locks.lockers[3].table.spaces.by_name["default"].options.fencing


DURING_THE_LOAD = {
    "view": lambda stage: stage.cluster[2].reform(),
    "stop": lambda stage: (stage.stop(1), stage.start(1)),
    "stop of all": lambda stage: (stage.stop_together(1, 2, 3), stage.start(1, 2, 3)),
    "crash": lambda stage: (stage.crash(1), stage.start(1)),
}


@pytest.mark.parametrize("event", DURING_THE_LOAD)
@pytest.mark.long(except_every=3)
def test_locks_survive_what_happens_while_the_table_is_loaded(event):
    stage = KeepStage()
    _, held = stage.holder(remote=False)
    stage.stop_together(1, 2, 3)
    stage.start_loading(1, 2, 3)
    assert stage.locks.lockers[1].status()["state"] == "joining"
    DURING_THE_LOAD[event](stage)
    stage.outlives(held, stage.waiter(), at=1)


def without_the_last_node():
    """Stop the nodes of a cluster with fencing in order, and start two. Also return the times of fencing."""
    stage, fenced_at = KeepStage(), []
    stage.cluster.trace.subscribe(
        Noted, lambda it: it.name == "dlm.fencing" and fenced_at.append(stage.cluster.now)
    )
    stage.configure_default(fencing=True)
    stage.stop_together(1, 2, 3)
    stage.start(1, 2, 3)
    stage.holder(remote=False, keep=None, node=3)
    for node in (1, 2, 3):
        stage.stop(node)
    stage.start(1, 2)
    return stage, fenced_at


def test_a_node_that_stopped_without_a_quorum_has_time_to_start_before_it_is_fenced():
    stage, fenced_at = without_the_last_node()
    began = stage.cluster.now
    stage.until(lambda: fenced_at, 2 * STARTUP_US / 1e6)
    assert fenced_at[0] - began == pytest.approx(STARTUP_US / 1e6, abs=LEASE_S)


def test_a_node_that_has_started_is_fenced_immediately_when_it_fails():
    stage, fenced_at = without_the_last_node()
    stage.start(3)
    stage.holder(remote=False, keep=None, node=3)
    assert not fenced_at
    stage.crash(3)
    stage.until(lambda: fenced_at, 2 * LEASE_S)
