"""A remote caller writes its own requests, and its reply crosses only the tunnel's thread."""

import asyncio
import contextlib
import signal
import subprocess
import sys
import threading
from functools import partial

import pytest

import dlm
from tests.mutation import fails_with, reverted
from tests.waiting import until
from vsync.helpers.clock import boot_us
from vsync.ipc.remote import tunnel
from vsync.ipc.remote.channel import RemoteChannel
from vsync.ipc.remote.shared_tls import SharedTls
from vsync.ipc.reply import Reply

pytestmark = pytest.mark.live

LONG_S = 30
ROUND_TRIP = "dlm", "waiting", {"space": "default"}


def test_a_release_of_an_event_loop_leaves_without_the_tunnel(site, monkeypatch):
    async def work():
        async with dlm.AsyncClient(site.url("a"), keep=False) as locks:
            held = await locks.acquire("own write")
            own, stands, may_run = held._session.channel._tunnel, threading.Event(), threading.Event()
            wait, rival = own._wait, site.local("b")
            monkeypatch.setattr(tunnel, "wait_until", lambda *_: pytest.fail("the loop was blocked"))
            own._wait = lambda us: stands.set() or (may_run.wait() and wait(us))
            try:
                assert await asyncio.to_thread(stands.wait, LONG_S)
                own._starved_until = 0  # the machine may be busy
                await held.release()
                assert not own._far.unsent
                rival.acquire("own write", timeout=LONG_S).release()
            finally:
                may_run.set()

    asyncio.run(work())


def test_callers_leave_the_connection_to_a_starved_tunnel_until_it_recovers(site):
    channel, own_writes = site.connect(site.url("a"))._latest_session.channel, []
    own, interval = channel._tunnel, channel.pace.interval

    def slowly(now):
        until(lambda: boot_us() > now + interval // 2)
        return tunnel.Tunnel._from_node(own, now)

    own._from_node = slowly
    until(lambda: channel.call(*ROUND_TRIP) is not None and own._starved_until > boot_us())
    own._far.try_write = lambda *args: own_writes.append(args)
    channel.call(*ROUND_TRIP)
    assert not own_writes
    del own._from_node
    until(lambda: channel.call(*ROUND_TRIP) is not None and own_writes)


@pytest.mark.smoke
@fails_with(reverted(RemoteChannel._take_replies, "if would_overtake or", "if"))
def test_a_reply_does_not_overtake_a_frame_that_the_reader_is_handling(site):
    channel = site.connect(site.url("a"))._latest_session.channel
    is_handling, may_continue, reply = threading.Event(), threading.Event(), Reply()
    channel.request(*ROUND_TRIP, lambda *_: is_handling.set() or may_continue.wait(), quick=False)
    try:
        assert is_handling.wait(LONG_S)
        before = channel._tunnel._news_end
        channel.exchange(*ROUND_TRIP, reply, LONG_S)
        until(lambda: reply.settled or (not channel._tunnel._down and channel._tunnel._news_end > before))
        assert not reply.settled
    finally:
        may_continue.set()
    until(reply.done)


def test_an_interrupted_caller_does_not_shorten_the_lease_with_an_old_request(site):
    channel = site.connect(site.url("a"))._latest_session.channel
    pace, far, answers = channel.pace, channel._tunnel._far, []

    def interrupted(data, *is_current):
        if is_current:
            began = boot_us()
            until(lambda: pace.answer.asked > began, "a later lease", LONG_S)
            answers.append(pace.answer.asked)
            channel.renewed.listeners.add(lambda: answers.append(pace.answer.asked))
            del far.try_write
        return SharedTls.try_write(far, data, *is_current)

    far.try_write = interrupted
    while not answers:
        until(lambda: boot_us() > pace.asked + pace.interval, "a rest", LONG_S)
        channel.call(*ROUND_TRIP)
    channel.call(*ROUND_TRIP)
    assert min(answers) == answers[0]


@pytest.mark.long
@pytest.mark.timeout(120, method="thread")
def test_a_handler_that_interrupts_a_write_for_three_leases_costs_no_lock(site):
    locks = site.connect(site.url("a"), keep=False)
    held, channel, verdicts = locks.acquire("long handler"), locks._latest_session.channel, []

    def handler(_, frame):
        if frame.f_code is SharedTls._write.__code__:
            with contextlib.suppress(BufferError):  # it shows that the builtin is running
                frame.f_locals["turn"].view.release()
                return
            signal.setitimer(signal.ITIMER_REAL, 0)
            end = boot_us() + 3 * channel.pace.answer.lease
            until(lambda: verdicts.append(held.valid) or boot_us() > end, "three leases", LONG_S)
            locks.acquire("in the handler", timeout=LONG_S).release(wait=True)

    previous = signal.signal(signal.SIGALRM, handler)
    try:
        signal.setitimer(signal.ITIMER_REAL, 0.001, 0.001)
        while not verdicts:
            locks.acquire("interrupted", timeout=LONG_S).release()
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, previous)
    assert all(verdicts)
    assert held.valid


COUNTS_WAKEUPS = """
import resource, sys, dlm
with dlm.connect(sys.argv[1]) as locks:
    for _ in range(5):
        before = resource.getrusage(resource.RUSAGE_SELF).ru_nvcsw
        for number in range(100):
            locks.acquire(f"wake-ups/{number}", timeout=30).release()
        print((resource.getrusage(resource.RUSAGE_SELF).ru_nvcsw - before) / 100)
"""


@pytest.mark.alone
def test_a_remote_lock_wakes_its_program_at_most_four_times(site):
    rounds = subprocess.check_output([sys.executable, "-c", COUNTS_WAKEUPS, site.url("a")], timeout=LONG_S)
    assert 0.5 <= min(map(float, rounds.split())) <= 4  # the best round, because timers wake threads too


def test_a_burst_of_requests_does_not_take_a_record_each(site):
    async def work():
        async with dlm.AsyncClient(site.url("a"), keep=False) as locks, await locks.acquire("burst") as held:
            channel, own_writes, replies = held._session.channel, [], asyncio.Queue()
            channel._tunnel._far.try_write = lambda *args: own_writes.append(args)
            for number in range(400):
                channel._tunnel._starved_until = 0  # the machine may be busy
                channel.request(*ROUND_TRIP, lambda *_, number=number: replies.put_nowait(number))
            assert [await replies.get() for _ in range(400)] == list(range(400))
            assert 0 < len(own_writes) < 100

    asyncio.run(work())


CALLS = {
    "conversion": lambda locks, held: held.convert("PR"),
    "release": lambda locks, held: held.release(wait=True),
    "kept lock": lambda locks, held: locks.acquire("kept", keep=True).release(wait=True),
    "inspection": lambda locks, held: locks.show(held.name),
    "channel": lambda locks, held: locks._latest_session.channel.call(*ROUND_TRIP),
}


def in_the_tunnel(channel, action):
    """Call ``action`` in a quick handler. It may take several tries, because the reader may be busy."""
    called = []

    def on_reply(reply, *_):
        if threading.current_thread() is channel._tunnel.thread:
            called.append(True)
        reply.settle(None, None)
        if called:
            action()

    def try_once():
        reply = Reply()
        channel.request(*ROUND_TRIP, partial(on_reply, reply))
        return channel.wait_for(reply, LONG_S) and called

    until(try_once, "a reply in the tunnel")


@pytest.mark.parametrize("call", CALLS)
def test_the_reply_to_any_call_crosses_only_the_tunnel(site, call):
    locks, threads = site.connect(site.url("a"), keep=False), set()
    channel = locks._latest_session.channel
    resolve = channel._resolve
    channel._resolve = lambda *reply: threads.add(threading.current_thread()) or resolve(*reply)

    def bypasses_the_reader():
        with locks.acquire(f"crossing/{call}") as held:
            threads.clear()
            CALLS[call](locks, held)
        return threads == {channel._tunnel.thread}

    until(bypasses_the_reader)


def test_a_handler_of_the_reader_reads_the_replies_to_its_own_calls(site):
    channel, threads, done = site.connect(site.url("a"))._latest_session.channel, set(), threading.Event()
    resolve = channel._resolve
    channel._resolve = lambda *reply: threads.add(threading.current_thread()) or resolve(*reply)

    def handler(*_):
        for _ in range(50):
            if threads == {channel._reader}:
                channel.call(*ROUND_TRIP)
        done.set()

    channel.request(*ROUND_TRIP, handler, quick=False)
    assert done.wait(LONG_S)
    assert threads == {channel._reader}


def test_a_quick_handler_sends_many_requests_without_waiting_for_its_own_thread(site):
    channel, futures = site.connect(site.url("a"))._latest_session.channel, []

    def send_many():
        channel._tunnel._starved_until = boot_us() + 10**6  # each frame is queued
        futures.extend([channel.start(*ROUND_TRIP) for _ in range(2000)])

    in_the_tunnel(channel, send_many)
    until(lambda: futures)
    assert futures[-1].result(LONG_S) is not None


@pytest.mark.parametrize("fails", [False, True])
def test_a_quick_handler_that_ends_the_session_frees_its_locks(site, monkeypatch, fails):
    locks, reported = site.connect(site.url("a"), keep=False), []
    monkeypatch.setattr(threading, "excepthook", lambda args: reported.append(args.exc_type))
    held, channel = locks.acquire("ended"), locks._latest_session.channel
    in_the_tunnel(channel, (lambda: 1 / 0) if fails else channel.close)
    site.local("b").acquire("ended", timeout=LONG_S).release()
    assert not held.valid
    assert reported == [ZeroDivisionError] * fails
    assert ("a handler in this program failed" in channel.end_reason) == fails
