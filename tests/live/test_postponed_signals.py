"""A blocking call in the main thread runs the handler of a signal that has not interrupted it."""

import io
import queue
import signal
import sys
import threading
import time

import pytest

import dlm
import vsync
from dlm.cli.record import STOP, _follow
from tests.timers import LiveCluster
from tests.waiting import until
from vsync.helpers.cpython import running_code

pytestmark = [pytest.mark.live, pytest.mark.long]


@pytest.fixture(scope="module")
def url():
    with LiveCluster(1) as cluster:
        yield cluster["a"].url


def is_handled_during(call, waits_in, unblock):
    """Another thread receives a signal while the main thread is in the function ``waits_in``."""
    handled, in_time = threading.Event(), []

    def send():
        try:
            main = threading.main_thread().ident
            until(lambda: running_code(main).co_qualname == waits_in, "the wait")
            signal.pthread_kill(threading.get_ident(), signal.SIGUSR1)
            in_time.append(handled.wait(30))
        finally:
            unblock()

    previous, sender = signal.signal(signal.SIGUSR1, lambda *_: handled.set()), threading.Thread(target=send)
    try:
        sender.start()
        call()
    finally:
        sender.join()
        signal.signal(signal.SIGUSR1, previous)
    return in_time == [True]


@pytest.mark.parametrize("timeout", [None, 200])
def test_an_acquire_that_reads_its_own_reply(url, timeout):
    with dlm.connect(url) as holder, dlm.connect(url) as locks:
        for number in range(10):  # only a session that locks repeatedly gets a reply socket
            locks.acquire(f"first/{number}").release(wait=True)
        held = holder.acquire("x")
        assert is_handled_during(lambda: locks.acquire("x", timeout=timeout), "ReplySocket.receive", held.release)


@pytest.mark.parametrize("receive", [vsync.Group.receive, next])
def test_a_receive_in_a_group(url, receive):
    with vsync.connect(url) as client:
        group = client.join("g")
        group.receive()
        assert is_handled_during(lambda: receive(group), "wait_until", lambda: group.send(b"x"))


def test_a_receive_times_out_although_a_handler_has_outlasted_the_timeout(url):
    """``SimpleQueue.get`` of Python 3.11 blocks forever in that case."""
    previous = signal.signal(signal.SIGUSR1, lambda *_: time.sleep(1))
    with vsync.connect(url) as client:
        group = client.join("slow")
        group.receive()
        interrupt = threading.Timer(0.2, signal.pthread_kill, (threading.get_ident(), signal.SIGUSR1))
        rescue = threading.Timer(30, group.send, (b"too late",))
        try:
            rescue.start()
            interrupt.start()
            with pytest.raises(TimeoutError):
                group.receive(1)
        finally:
            rescue.cancel()
            interrupt.join()
            signal.signal(signal.SIGUSR1, previous)


def test_a_wait_for_the_next_view(url):
    def follow():
        with pytest.raises(vsync.NotConnected):
            list(views)

    with vsync.connect(url) as client:
        next(views := client.views())
        assert is_handled_during(follow, "ClusterViews._iterate", client.close)


def test_a_wait_for_a_lock_status_block(url):
    with dlm.connect(url) as holder, dlm.Lockspace(url) as space:
        held = holder.acquire("y")
        assert is_handled_during(space.lock(dlm.Mode.EX, "y").wait, "wait_until", held.release)


def test_a_wait_for_a_lock_status_block_takes_no_mutex(url):
    """An exception from a handler could leave it locked, and the session's reader would then block on it."""
    called = []
    with dlm.connect(url) as holder, holder.lock("z"), dlm.Lockspace(url) as space:
        block = space.lock(dlm.Mode.EX, "z")
        sys.setprofile(lambda frame, *_: called.append(frame.f_code.co_qualname))
        try:
            block.wait(0.01)
        finally:
            sys.setprofile(None)
    assert "Lksb.wait" in called
    assert "Condition.__enter__" not in called


def test_the_recording_of_an_idle_table():
    rows = queue.SimpleQueue()
    assert is_handled_during(lambda: _follow(rows, io.BytesIO(), None), "_follow", lambda: rows.put(STOP))
