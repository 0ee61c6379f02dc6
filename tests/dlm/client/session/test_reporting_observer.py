"""The log of a client and the reports of its locks, on a simulated cluster."""

import gc
import logging

import pytest

import dlm
from dlm.client.session import reporting as observer
from dlm.client.session.core.states import Attention
from dlm.client.session.keeping.verdicts import LONG_WAIT_US
from tests.dlm.keeping import KEEP_S, LEASE_S, KeepStage

LONG_WAIT_S = LONG_WAIT_US / 1e6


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
def stage(only_own_log, caplog):
    caplog.set_level(logging.INFO, "dlm")
    return BusyStage()


def logged(caplog, event):
    return [record for record in caplog.records if getattr(record, "event", None) == event]


def reporting(stage, node=1):
    program, reports = stage.program(node), []
    program.client.on_report(reports.append)
    return program, reports


def outcomes(reports):
    return [(report.kind, report.name, report.outcome, report.reason) for report in reports]


@pytest.mark.parametrize("has_handle", [True, False])
def test_a_suspension_and_its_return_are_logged_without_a_look(only_own_log, caplog, has_handle):
    caplog.set_level(logging.INFO, "dlm")
    stage = BusyStage(stable=True)
    holder = stage.program(1)
    handles = []

    async def take():
        handles.append(await holder.client.acquire("r"))

    stage.call(holder, take)
    record = handles[0]._record
    if not has_handle:
        handles.clear()
        gc.collect()
    stage.cluster.advance(3)
    stage.crash(1)
    stage.until(lambda: logged(caplog, "lock_suspended"), KEEP_S)
    stage.start(1)
    stage.until(lambda: logged(caplog, "lock_returned"), 10 * KEEP_S)
    stage.cluster.advance(2)
    (suspended,), (returned,) = logged(caplog, "lock_suspended"), logged(caplog, "lock_returned")
    assert (suspended.name, suspended.levelname, suspended.lock) == ("dlm.locks", "INFO", "r")
    assert suspended.getMessage().startswith(f"lock 'r' (fence {record.fence}) is suspended: the daemon exited")
    assert returned.suspended_s > 0
    assert (record.doubt, record.told, record.attention) == (False, False, Attention.ATTENDED)
    assert not has_handle or stage.call(holder, handles[0].release) is None


def test_sessions_are_logged(stage, caplog):
    holder, _ = stage.holder(remote=False, keep=False)
    stage.crash(1)
    stage.cluster.advance(LEASE_S)
    stage.call(holder, holder.client.close)
    (opened,), (closed,) = logged(caplog, "session_opened"), logged(caplog, "session_closed")
    assert (opened.name, opened.levelname) == ("dlm.sessions", "INFO")
    assert (closed.session, closed.node, closed.reason) == (opened.session, opened.node, "daemon_gone")
    assert not logged(caplog, "lock_granted")


REQUESTS = {
    "lock": lambda client, **how: client.acquire("r", **how),
    "multi-lock": lambda client, **how: client.acquire_all("r", "s", **how),
    "permit": lambda client, **how: client.semaphore("r", 1).acquire(**how),
    "term": lambda client, **how: client.election("r").campaign(**how),
}


@pytest.mark.parametrize("kind", REQUESTS)
@pytest.mark.long(except_every=3)
def test_a_long_wait_is_logged_once_with_the_holder(stage, caplog, kind):
    holder, waiter = stage.program(1), stage.program(2)
    held = stage.call(holder, lambda: REQUESTS[kind](holder.client))
    stage.begin(waiter, lambda: REQUESTS[kind](waiter.client))
    stage.cluster.advance(LONG_WAIT_S - 1)
    assert not logged(caplog, "long_wait")
    stage.cluster.advance(2 * LONG_WAIT_S)
    (line,) = logged(caplog, "long_wait")
    assert line.levelname == "INFO"
    assert f"process {holder.pid} " in line.getMessage()
    assert held.valid


@pytest.mark.parametrize("kind", REQUESTS)
def test_each_kind_reports_its_times_and_its_outcome(stage, kind):
    holder, (waiter, reports) = stage.program(1), reporting(stage, 2)
    first = stage.call(holder, lambda: REQUESTS[kind](holder.client))
    for timeout in (0, 0.5):
        assert isinstance(
            stage.call(waiter, lambda t=timeout: REQUESTS[kind](waiter.client, timeout=t)), dlm.LockTimeout
        )
    call = stage.begin(waiter, lambda: REQUESTS[kind](waiter.client))
    stage.cluster.advance(1)
    stage.call(holder, first.release)
    held = stage.result(call)
    stage.cluster.advance(2)
    stage.call(waiter, held.release)
    stage.cluster.advance(2)
    name = "r + s" if kind == "multi-lock" else "r"
    assert outcomes(reports) == [
        (kind, name, *end) for end in [("busy", "held"), ("timeout", "held"), ("released", "")]
    ]
    assert [report.wait_s for report in reports] == pytest.approx([0, 0.5, 1], abs=0.2)
    assert [report.hold_s for report in reports] == [None, None, pytest.approx(2, abs=0.2)]


def test_a_loss_is_reported_once_although_nobody_looks(stage):
    holder, reports = reporting(stage)
    held = stage.call(holder, lambda: holder.client.acquire("r", max_hold=1))
    stage.until(lambda: reports, 3)
    assert isinstance(stage.call(holder, held.release), dlm.LockLost)
    stage.cluster.advance(2)
    assert outcomes(reports) == [("lock", "r", "lost", "max_hold")]


def test_a_lock_without_a_handle_is_reported(stage):
    holder, reports = reporting(stage)

    async def take():
        await holder.client.acquire("r", keep=False)

    stage.call(holder, take)
    gc.collect()
    stage.cluster.advance(2)
    assert not reports
    stage.crash(1)
    stage.until(lambda: reports, 3)
    assert outcomes(reports) == [("lock", "r", "lost", "daemon_gone")]


def test_a_level_that_is_lowered_later_takes_effect(stage, caplog):
    caplog.set_level(logging.WARNING, "dlm")
    holder, held = stage.holder(remote=False, keep=None)
    assert holder.client._connection.observer is None
    caplog.set_level(logging.DEBUG, "dlm")
    stage.call(holder, held.release)
    stage.call(holder, lambda: holder.client.acquire("other"))
    stage.until(lambda: holder.client._connection.observers, 3)


def test_many_locks_do_not_hide_a_suspension(stage, caplog, monkeypatch):
    monkeypatch.setattr(observer, "LOCKS_PER_POLL", 1)
    holder = stage.program(1)
    held = stage.call(holder, lambda: holder.client.acquire_all(*map(str, range(30)), keep=False))
    stage.cluster.advance(2)
    stage.cluster[1].pause()
    stage.cluster.advance(1.5 * LEASE_S)
    assert [record.count for record in logged(caplog, "lock_suspended")] == [len(held)]


def test_a_poll_does_not_lose_a_lock_whose_renewal_is_under_way(stage, monkeypatch):
    monkeypatch.setattr(observer, "POLL_US", 10_000)
    holder, reports = reporting(stage)
    held = stage.call(holder, lambda: holder.client.acquire("r", keep=False, max_hold=0.2))
    holder.beliefs.clear()  # the simulator would look at it
    stage.cluster.advance(0.15)
    monkeypatch.setattr(holder.channel, "_handle", (unread := []).append)

    async def renew():
        held.renew()

    stage.call(holder, renew)
    stage.cluster.advance(0.1)
    monkeypatch.undo()
    for frame in unread:
        holder.channel._handle(frame)
    stage.cluster.advance(0.01)
    assert held.valid
    assert not reports
