"""Which locks outlive which fault of node a, as their programs see it. Each has a waiter at node c."""

import asyncio
import contextlib
import os
import signal
import subprocess
import sys
import threading

import pytest

import dlm
from dlm.client.session.connection import Connection
from tests.dlm.client.fakes import InThread
from tests.dlm.client.session.restarts.site import KEEP_MS, LONG_S, Watch
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timeout(240)]


def waiter_for(site, name):
    locks = site.local("c")
    waiter = InThread(lambda: locks.acquire(name, timeout=LONG_S))
    until(lambda: locks.lock(name).contenders())
    return waiter


def passes_on(held, waiter):
    assert waiter.is_alive()
    held.release()
    assert waiter.outcome().fence > held.fence


def test_a_crash_costs_only_an_ordinary_local_lock(site):
    handles = {
        "remote": site.remote().acquire("remote"),
        "local": site.local("a").acquire("local", keep=True),
        "client": site.local("a", keep=True).acquire("client"),
        "pair": site.remote().acquire_all("pair", "other", keep=True),
    }
    ordinary, unkept = site.local("a").acquire("ordinary"), site.remote().acquire("unkept", keep=False)
    waiters = {name: waiter_for(site, name) for name in handles}
    heir = waiter_for(site, "ordinary")
    until(lambda: handles["remote"].kept)
    assert (ordinary.kept, unkept.kept) == (False, False)
    with Watch(handles.values()):
        site.cluster.kill("a")
        assert heir.outcome().valid  # long before the keep time is over
        assert (ordinary.valid, unkept.valid) == (False, False)
        until(lambda: site.locks("c")["parked"] == 2)
        assert site.local("c").show("local", fresh=True).holders[0].parked
        status = site.start("vsync", "status", url=site.cluster["c"].url).communicate(timeout=LONG_S)[0]
        assert "by 60 s; kept now: 5, 2 of them parked until their programs reconnect" in status
        site.heal()
    for name, waiter in waiters.items():
        assert waiter.is_alive()
        handles[name].release()
        assert waiter.outcome().valid


def test_a_local_lock_is_kept_only_during_a_planned_restart(site):
    held, waiter = site.local("a").acquire("planned"), waiter_for(site, "planned")
    with Watch([held]):
        site.restart("a")
        until(lambda: not held.kept and not site.locks("c")["kept"])
    site.cluster.kill("a")
    assert waiter.outcome().fence > held.fence
    assert not held.valid


def test_a_call_waits_for_a_daemon_that_has_left_unless_it_has_a_limit(site):
    usual, hasty = site.local("a"), site.local("a", patience=0)
    assert site.cluster.leave("a") == 0
    calls = [InThread(lambda: usual.acquire("old")), InThread(lambda: site.local("a").acquire("new"))]
    with pytest.raises(dlm.NotConnected):
        hasty.acquire("hasty")
    calls.append(InThread(lambda: usual.acquire("try", timeout=0)))
    with pytest.raises(dlm.LockTimeout):
        usual.acquire("short", timeout=0.2)
    site.heal()
    assert all(call.outcome().valid for call in calls)


def test_a_new_program_does_not_fail_if_the_daemon_returns_right_after_its_attempt(site, monkeypatch):
    """The new daemon has already removed its restart note when the call decides whether to wait."""
    note_setback, has_failed, is_back = Connection._note_setback, threading.Event(), threading.Event()

    def stall_until_the_daemon_is_back(connection, error):
        note_setback(connection, error)
        has_failed.set()
        is_back.wait(LONG_S)

    monkeypatch.setattr(Connection, "_note_setback", stall_until_the_daemon_is_back)
    assert site.cluster.leave("a") == 0
    with contextlib.closing(dlm.Client(site.cluster["a"].url)) as locks:
        call = InThread(lambda: locks.acquire("report", timeout=LONG_S))
        assert has_failed.wait(LONG_S)
        site.heal()
        is_back.set()
        assert call.outcome().valid


def test_a_program_that_began_during_a_restart_does_not_take_a_crash_for_another_one(site):
    assert site.cluster.leave("a") == 0
    with contextlib.closing(dlm.Client(site.cluster["a"].url)) as locks:
        call = InThread(lambda: locks.acquire("first", timeout=LONG_S).release())
        until(lambda: locks._connection.failed_dials)
        site.heal()
        call.outcome()
        assert not locks._connection.expects_daemon()  # elections would not report a lost quorum
        site.cluster.kill("a")
        until(lambda: locks.state == "offline")
        with pytest.raises(dlm.NotConnected, match="is not running"):
            locks.try_lock("second")
        assert not locks._connection.follows_restart()


def test_a_pipe_in_place_of_the_restart_note_blocks_no_client(site):
    os.mkfifo(note := site.cluster["a"].url.removeprefix("unix://") + ".restarting")
    try:
        assert InThread(lambda: site.local("a").acquire("report", timeout=LONG_S)).outcome().valid
    finally:
        os.unlink(note)


def test_a_release_with_a_value_waits_for_the_daemon(site):
    held, waiter = site.local("a").acquire("value"), waiter_for(site, "value")
    assert site.cluster.leave("a") == 0
    held.value = b"written"
    release = InThread(held.release)
    site.heal()
    release.outcome()
    assert (waiter.outcome().value, waiter.outcome().value_valid) == (b"written", True)


@pytest.mark.parametrize("fault", ["reset", "cut"])
def test_a_remote_lock_outlives_its_connection(site, fault):
    relay, url = site.cable("b")
    locks = site.connect(url)
    held, first = locks.acquire(fault, keep=True), locks._latest_session
    waiter = waiter_for(site, fault)
    with Watch([held]):
        getattr(relay, fault)()
        until(lambda: held._session is not first)
    passes_on(held, waiter)


def test_tasks_keep_their_locks(site):
    async def program():
        async with dlm.AsyncClient(site.url(*"abc")) as remote, dlm.AsyncClient(site.cluster["a"].url) as local:
            handles = [await locks.acquire(f"task/{n}", keep=True) for n, locks in enumerate((remote, local))]
            fences = [held.fence for held in handles]
            fault = asyncio.create_task(asyncio.to_thread(site.cluster.kill, "a"))
            await fault
            site.cluster.restart("a")
            healed = asyncio.create_task(asyncio.to_thread(site.heal))
            while not healed.done():
                assert [held.fence for held in handles if held.valid] == fences
                await asyncio.sleep(0.01)
            await healed
            for held in handles:
                await held.release()

    asyncio.run(program())


def test_a_job_goes_on_and_its_lock_ends_with_it(site):
    job, waiter = site.job("job", site.cluster["a"].url), waiter_for(site, "job")
    site.restart("a")
    assert job.poll() is None
    assert waiter.is_alive()
    os.kill(job.pid, signal.SIGKILL)
    assert waiter.outcome().valid  # long before the keep time is over


def test_a_job_goes_on_when_its_next_session_has_the_same_number(site):
    job = site.job("same", site.cluster["a"].url)
    for _ in range(3):
        assert site.cluster.leave("a") == 0
        site.cluster.restart("a")
        until(lambda: not site.locks("c")["parked"])  # nobody else connects to node a
    site.heal()
    job.communicate("\n", LONG_S)
    assert job.returncode == 0


def test_a_holder_hears_of_a_waiter_that_came_while_its_lock_was_parked(site):
    held = site.local("a").acquire("wanted", on_blocking=lambda held, *_: held.release())
    assert site.cluster.leave("a") == 0
    waiter = waiter_for(site, "wanted")
    site.heal()
    assert waiter.outcome().fence > held.fence


def test_a_drain_ends_beside_a_leader(site):
    term = site.local("a").election("chair").campaign()
    with Watch([term]):
        command = site.start("vsync", "drain", url=site.cluster["a"].url)
        assert "1 kept lock" in command.communicate(timeout=LONG_S)[0]
        assert command.returncode == 0
        site.restart("a")


def test_a_remote_program_that_ends_is_not_waited_for(site):
    program = "import dlm, sys; held = dlm.connect(sys.argv[1]).acquire('to the end', keep=True); assert held.kept"
    subprocess.run([sys.executable, "-c", program, site.url("a")], check=True)
    assert site.local("c").acquire("to the end", timeout=KEEP_MS / 2000).valid


def test_a_kept_lock_that_is_released_twice_leaves_nothing(site):
    locks = site.remote()
    with locks.lock("twice", keep=True) as held:
        held.release(wait=True)
    until(lambda: not locks._connection.keeper.releasing)


def test_a_broken_lock_cannot_move_away(site):
    relay, url = site.cable()
    held, waiter = site.connect(url).acquire("broken", keep=3), waiter_for(site, "broken")
    relay.cut()
    breaking = InThread(lambda: site.local("b").break_lock("broken"))
    until(lambda: site.locks("c")["parked"] or not breaking.is_alive())
    relay.heal()
    assert waiter.outcome().valid
    assert not held.valid
    breaking.outcome()
