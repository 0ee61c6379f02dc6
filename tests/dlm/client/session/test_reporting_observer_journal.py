"""Log handlers and reports with real threads and event loops."""

import asyncio
import logging
import pickle
import threading
from contextlib import closing

import pytest

import dlm
from dlm.client.session import loss_log, reporting
from tests.waiting import until


def outcomes(reports):
    return [(report.kind, report.name, report.outcome) for report in reports]


def test_each_use_of_a_cached_lock_is_reported_outside_the_callers_thread(dlm_cluster, caplog):
    caplog.set_level(logging.DEBUG, "dlm.locks")
    locks, reports, threads = dlm_cluster.connect(), [], set()
    locks.on_report(reports.append)
    locks.on_report(lambda: threads.add(threading.current_thread().name))
    fences = []
    for _ in range(5):
        with locks.lock("r", cache=True) as held:
            fences.append(held.fence)
    assert locks._latest_session.cache.hits
    until(lambda: len(reports) == 5)
    assert outcomes(reports) == 5 * [("lock", "r", "released")]
    grants = [record for record in caplog.records if getattr(record, "event", "") == "lock_granted"]
    assert [(record.levelname, record.fence) for record in grants] == [("DEBUG", fence) for fence in fences]
    assert threads | {record.threadName for record in grants} == {"dlm-log"}


def test_clients_share_one_thread(dlm_cluster, caplog):
    caplog.set_level(logging.INFO, "dlm.sessions")
    caplog.set_level(logging.INFO, "dlm.locks")
    for _ in range(3):
        dlm_cluster.connect().open()

    def threads():
        return [record.thread for record in caplog.records if record.name == "dlm.sessions"]

    until(lambda: len(threads()) >= 3)
    assert len(set(threads())) == 1


def test_a_job_is_one_report_and_its_probe_is_none(dlm_cluster):
    locks, other, reports = dlm_cluster.connect(), dlm_cluster.connect("b"), []
    other.on_report(reports.append)
    assert locks.once_per("j", 86_400, lambda _: other.once_per("j", 86_400, print, timeout=0))
    assert other.once_per("k", 86_400, lambda _: None)
    until(lambda: len(reports) >= 2)
    assert outcomes(reports) == [("job", "j", "busy"), ("job", "k", "released")]


def test_a_job_that_is_found_done_without_its_lock_is_reported(dlm_cluster):
    locks, reports = dlm_cluster.connect(), []
    assert locks.once_per("j", 86_400, lambda _: None)
    locks.on_report(reports.append)
    assert not locks.once_per("j", 86_400, lambda _: None)
    locks.close()  # waits for the reports
    assert outcomes(reports) == [("job", "j", "released")]


def test_tasks_report_cancellations_errors_and_cached_locks(dlm_cluster):
    reports = []

    async def main():
        locks = dlm_cluster.async_client()
        locks.on_report(reports.append)
        for _ in range(3):
            async with locks.lock("c", cache=True):
                pass
        async with locks.lock("r"):
            with pytest.raises(dlm.Deadlock):
                await locks.acquire("r")
            waiter = asyncio.create_task(locks.acquire("r"))
            await asyncio.sleep(0)
            waiter.cancel()
            await asyncio.wait([waiter])

    asyncio.run(main())
    assert [report.outcome for report in reports] == [*3 * ["released"], "error", "cancelled", "released"]
    assert reports[3].reason == "Deadlock"


def test_a_callback_that_hangs_or_raises_does_not_stop_the_locks(dlm_cluster, caplog, monkeypatch):
    monkeypatch.setattr(reporting, "MAX_QUEUED", 3)
    locks, may_return = dlm_cluster.connect(), threading.Event()
    locks.on_report(lambda: may_return.wait() / 0)
    try:
        for _ in range(10):
            locks.acquire("r").release()
        assert len(locks._connection.observer._holds) <= 4
    finally:
        may_return.set()
    until(lambda: "were dropped" in caplog.text and "ZeroDivisionError" in caplog.text)


def test_a_client_with_a_callback_cannot_be_pickled():
    with closing(dlm.Client()) as locks:
        locks.on_report(print)
        with pytest.raises(TypeError, match="on_report"):
            pickle.dumps(locks)


@pytest.mark.live
@pytest.mark.long
def test_a_paused_daemon_is_logged_although_the_program_never_looks(dlm_daemons, caplog):
    caplog.set_level(logging.INFO, "dlm.locks")
    with dlm_daemons.connect("a").lock("r") as held:
        until(lambda: held._record.kept and held._record.kept.has_ticket)  # without one, the lock cannot return
        dlm_daemons.pause("a")
        until(lambda: "is suspended" in caplog.text)
        dlm_daemons.resume("a")
        until(lambda: "is valid again" in caplog.text)


def test_close_waits_for_the_report_that_is_being_delivered(dlm_cluster, monkeypatch):
    locks, has_begun, may_end, reports = dlm_cluster.connect(), threading.Event(), threading.Event(), []
    monkeypatch.setattr(reporting, "GRACE_S", 60)
    locks.on_report(lambda report: (has_begun.set(), may_end.wait(), reports.append(report)))
    locks.acquire("r").release()
    has_begun.wait()
    threading.Timer(0.1, may_end.set).start()
    locks.close()
    assert reports


def test_the_exit_delivers_what_the_worker_has_begun_and_the_rest(dlm_cluster, monkeypatch):
    locks, has_begun, may_end, reports = dlm_cluster.connect(), threading.Event(), threading.Event(), []
    monkeypatch.setattr(reporting, "GRACE_S", 60)
    locks.on_report(lambda report: (has_begun.set(), may_end.wait(), reports.append(report)))
    locks.acquire("r").release()
    has_begun.wait()
    threading.Timer(0.1, may_end.set).start()
    loss_log._write_all()
    assert reports


def test_a_log_handler_that_always_raises_costs_no_report(dlm_cluster, caplog, monkeypatch):
    class Broken(logging.Handler):
        def emit(self, record):
            raise OSError("the disk is full")

    caplog.set_level(logging.DEBUG, "dlm")
    monkeypatch.setattr(logging.getLogger("dlm"), "handlers", [Broken()])
    reports = []

    async def main():
        async with dlm_cluster.async_client() as locks:
            locks.on_report(reports.append)
            for _ in range(3):
                async with locks.lock("r"):
                    pass

    asyncio.run(main())
    assert len(reports) == 3
