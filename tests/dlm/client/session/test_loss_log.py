"""The library logs each lost lock once, even if the program never looks at its handle."""

import gc

import pytest

from dlm.client.session import refusals
from tests.dlm.keeping import KEEP_S, LEASE_S, KeepStage


class BusyStage(KeepStage):
    """A simulated process does its background chores only when a task runs, so each program gets one."""

    def program(self, node, remote=False):
        program = super().program(node, remote)

        async def tick():
            while True:
                await program.process.sleep(50_000)

        program.process.spawn(tick)
        return program


@pytest.fixture
def stage(only_own_log):
    return BusyStage()


def lines(caplog):
    return [record.getMessage() for record in caplog.records if record.name == "dlm.losses"]


@pytest.mark.parametrize(("keep", "more"), [(False, ""), (True, "; the kept lock could not be resumed")])
def test_a_loss_is_logged_once_with_the_text_of_its_exception(stage, caplog, keep, more):
    holder, held = stage.holder(remote=False, keep=keep)
    stage.crash(1)
    stage.until(lambda: lines(caplog), 2 * KEEP_S)
    error = stage.call(holder, held.release)
    stage.call(holder, holder.client.close)
    cause = f"the daemon exited or the connection to it was lost{more}"
    assert lines(caplog) == [str(error)] == [f"lock 'r' (fence {held.fence}) was lost: {cause}"]
    assert error.reason == "daemon_gone"


@pytest.mark.parametrize("keep", [False, True])
@pytest.mark.parametrize("end", [KeepStage.crash, KeepStage.stop])
@pytest.mark.long(except_every=3)
def test_many_locks_without_handles_make_a_few_lines(stage, caplog, keep, end):
    holder = stage.program(1)

    async def take():
        for number in range(40):
            await holder.client.acquire(f"job{number}", keep=keep)

    stage.call(holder, take)
    gc.collect()
    end(stage, 1)
    stage.cluster.advance(2 * KEEP_S)
    assert sum(record.count for record in caplog.records if record.name == "dlm.losses") == 40
    assert len(lines(caplog)) <= 2
    assert max(line.count("'job") for line in lines(caplog)) == 10


@pytest.mark.parametrize("keep", [False, True])
def test_closing_the_client_is_no_loss(stage, caplog, keep):
    holder, held = stage.holder(keep=keep)
    stage.call(holder, holder.client.close)
    stage.cluster.advance(2 * KEEP_S)
    assert held.lost.reason == "session_closed"
    assert not lines(caplog)


def test_a_stop_is_named_even_if_its_pushes_are_not_read_first(stage, caplog):
    holder, held = stage.holder(remote=False, keep=False)
    held._session.root._on_lost = lambda *push: None
    stage.cluster[1].leave()
    stage.until(lambda: held.lost.reason not in (None, "lease"))
    stage.call(holder, holder.client.close)
    assert held.lost.reason == "evicted"
    assert lines(caplog) == [f"lock 'r' (fence {held.fence}) was lost: the node is leaving the cluster"]


def test_a_request_that_waits_loses_nothing(stage, caplog):
    stage.holder(node=2)
    stage.waiter(node=1)
    stage.crash(1)
    stage.cluster.advance(KEEP_S)
    assert not lines(caplog)


def test_a_suspension_is_logged_only_if_the_lock_ends_in_it(stage, caplog):
    holder, held = stage.holder(remote=False, keep=False)
    stage.crash(2, 3)
    stage.cluster.advance(2 * LEASE_S)
    assert held.suspended
    assert not lines(caplog)
    stage.call(holder, held.release)
    stage.until(lambda: lines(caplog))
    assert refusals.LOST_TEXT["lease"] in lines(caplog)[0]


def test_a_program_that_was_too_slow_is_not_told_that_the_daemon_has_gone(stage, caplog):
    holder, _ = stage.holder(remote=False, keep=False)
    holder.channel._read(["error", "slow", "this client is too slow"])
    stage.until(lambda: lines(caplog))
    assert "this client is too slow" in lines(caplog)[0]
