"""The hold limit on real daemons: the lock passes on by itself, and the first handle is invalid by then."""

import asyncio
import ctypes
import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import dlm
import vsync
from tests.dlm.cli.run.guards import alive
from tests.dlm.client.session.restarts.site import KEEP_MS, LONG_S
from tests.live.programs import python
from tests.vsync.running import alone
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long]

PAUSING = """
import dlm, os, signal, sys
with dlm.connect(sys.argv[1]) as locks:
    held = locks.acquire(sys.argv[2], max_hold=int(sys.argv[3]), keep=True)
    print(held.fence, flush=True)
    os.kill(os.getpid(), signal.SIGSTOP)
    print(held.valid, held.lost.wait(60), held.lost.reason)
"""


def url_of(site, where):
    return site.cluster["a"].url if where == "local" else site.url("a")


@pytest.mark.parametrize("where", ["local", "remote"])
def test_a_hung_holder_loses_only_its_limited_lock(site, where):
    holder, rival, told = site.connect(url_of(site, where)), site.local("b"), []
    other = holder.acquire(f"other/{where}")
    lock = holder.lock(f"hung/{where}", max_hold=1, on_lost=lambda _, reason: told.append(reason))
    held = lock.acquire()
    with rival.lock(f"hung/{where}", timeout=LONG_S) as following:
        assert not held.valid
        assert following.fence > held.fence
        with pytest.raises(dlm.LockLost) as lost:
            lock.release()
        assert (lost.value.reason, following.valid, other.valid) == ("max_hold", True, True)
    until(lambda: told == ["max_hold"], "the callback", LONG_S)


@pytest.mark.parametrize(("where", "limit"), [("local", 2), ("remote", 2), ("remote", 15)])
def test_a_paused_holder_finds_its_lock_invalid(site, where, limit):
    with python("-c", PAUSING, url_of(site, where), f"paused/{where}", str(limit)) as process:
        fence = int(process.stdout.readline())
        os.waitpid(process.pid, os.WUNTRACED)
        # A remote session expires before the longer limit. Without a limit, its lock would stay for the keep time.
        with site.local("b").lock(f"paused/{where}", timeout=KEEP_MS / 2000) as following:
            assert following.fence > fence
            process.send_signal(signal.SIGCONT)
            assert process.stdout.readline() == "False True max_hold\n"


def test_a_blocked_event_loop_does_not_delay_the_limit(site):
    async def hang():
        async with dlm.AsyncClient(site.cluster["a"].url) as locks, locks.lock("loop", max_hold=1) as held:
            with ThreadPoolExecutor() as pool:  # a blocking call in the loop's own thread would be reported
                following = pool.submit(site.local("b").acquire, "loop", timeout=LONG_S).result()
            seen.append((held.valid, following.valid))

    seen = []
    with pytest.raises(dlm.LockLost) as lost:
        asyncio.run(hang())
    assert (seen, lost.value.reason) == ([(False, True)], "max_hold")


def test_a_remote_run_that_is_paused_leaves_no_command_running(site):
    words = "dlm", "run", "--max-hold", "2s", "run", "sh", "-c", "echo $$; read line"
    run = site.start(*words, url=site.url("a"))
    command = int(run.stdout.readline())
    run.send_signal(signal.SIGSTOP)
    with site.local("b").lock("run", timeout=KEEP_MS / 2000):
        assert not alive(command)
    run.send_signal(signal.SIGCONT)
    assert run.wait(LONG_S) == 76


def test_the_limit_of_a_kept_lock_continues_through_a_restart(site):
    holders = {"local": site.local("a"), "remote": site.remote("a")}
    handles = {where: locks.acquire(f"kept/{where}", max_hold=20, keep=True) for where, locks in holders.items()}
    site.restart("a")
    assert all(held.valid for held in handles.values())
    for where, held in handles.items():
        with site.local("b").lock(f"kept/{where}", timeout=LONG_S):
            assert (held.valid, held.remaining_hold, held.lost.reason) == (False, 0, "max_hold")


LEADER = """
import dlm, os, signal, sys, threading
for term in dlm.Client(sys.argv[1]).election(sys.argv[2], max_hold=1):
    for _ in range(20):
        assert not term.ending.wait(0.1)
        term.renew()
    print(term.fence, flush=True)
    os.kill(os.getpid(), signal.SIGSTOP) if sys.argv[3] == "paused" else threading.Event().wait()
"""


@pytest.mark.timing
@pytest.mark.parametrize("how", ["hangs", "paused"])
@pytest.mark.parametrize("where", ["local", "remote"])
def test_a_leader_outlasts_its_limit_while_it_renews_and_is_then_replaced(site, where, how):
    name = f"wedged/{where}/{how}"
    with python("-c", LEADER, url_of(site, where), name, how) as process:
        fence = int(process.stdout.readline())
        with site.local("b").election(name).campaign(timeout=KEEP_MS / 2000) as following:
            assert following.fence > fence
        process.kill()


@pytest.mark.timing
@pytest.mark.parametrize("where", ["local", "remote"])
def test_work_in_a_thread_renews_the_handle_of_an_event_loop(site, where):
    def work(held):
        first = held._hold_until()
        until(lambda: held.renew() or held._hold_until() > first + 1_500_000, "the renewals", LONG_S)

    async def main():
        async with dlm.AsyncClient(url_of(site, where)) as locks, locks.lock("thread", max_hold=1) as held:
            await asyncio.to_thread(work, held)
            return held.valid

    assert asyncio.run(main(), debug=True)


@pytest.mark.timing
@pytest.mark.parametrize("step_s", [0, 0.6], ids=["busy", "long steps"])
@pytest.mark.parametrize("where", ["local", "remote", "embedded"])
def test_work_that_blocks_its_event_loop_keeps_a_lock_by_renewals(site, where, step_s):
    async def main(target):
        async with dlm.AsyncClient(target) as locks, locks.lock("blocked", max_hold=1) as held:
            end = time.monotonic() + 1.5
            while time.monotonic() < end:
                held.renew()
                time.sleep(step_s)

    if where == "embedded":
        with vsync.Node(config=alone()) as node:
            asyncio.run(main(node))
    else:
        asyncio.run(main(url_of(site, where)))


@pytest.mark.timing
@pytest.mark.parametrize("keep", [False, True])
@pytest.mark.parametrize("where", ["local", "remote"])
def test_steps_that_hold_the_gil_keep_a_lock_by_renewals(site, where, keep):
    sleep_with_gil = ctypes.PyDLL(None).usleep
    with site.connect(url_of(site, where)).lock("gil", max_hold=0.5, keep=keep) as held:
        for _ in range(8):
            held.renew()
            sleep_with_gil(300_000)
        assert "held" in repr(held)


@pytest.mark.timing
def test_locks_whose_renewals_stay_unanswered_expire_without_a_wait_for_each(site, monkeypatch):
    locks, waits = site.local("a"), []
    handles = locks.acquire_all(*(f"unanswered/{n}" for n in range(100)), max_hold=1, keep=False)
    channel = handles._session.channel
    let_frames_in = channel._let_frames_in
    monkeypatch.setattr(channel, "_let_frames_in", lambda: waits.append(let_frames_in()))
    site.cluster.stop("a")
    try:
        handles.renew()
        time.sleep(1.5)
        assert [held.lost.reason for held in handles] == ["max_hold"] * 100
    finally:
        site.cluster.cont("a")
    assert 0 < len(waits) < 1000
