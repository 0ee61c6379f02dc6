"""The reader thread of a channel, and the threads that wait for it."""

from __future__ import annotations

import contextlib
import random
import signal
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from tests.vsync.served import Served
from tests.waiting import until
from vsync.core.core import Push, Reply
from vsync.errors import NotConnected
from vsync.ipc.socket_channel import SocketChannel


@pytest.fixture
def channel(served: Served) -> Iterator[SocketChannel]:
    with contextlib.closing(SocketChannel(str(served.path))) as channel:
        yield channel


def answer(served: Served, index: int, data: Any) -> None:
    session, rid, *_ = until(lambda: served.core.requests[index:])[0]
    served.loop.post(lambda: served.core.out.append(Reply(session, rid, True, data)))


def silent(served: Served) -> None:
    served.core.requests.clear()
    served.core.on_request = lambda *_: None


def test_a_turn_of_the_node_per_request_and_one_question_to_the_core(
    channel: SocketChannel, served: Served
) -> None:
    asked = 0
    deadline = served.core.next_deadline

    def next_deadline() -> int | None:
        nonlocal asked
        asked += 1
        return deadline()

    served.core.next_deadline = next_deadline  # type: ignore[method-assign]
    before = served.loop.counters["turns"]
    for n in range(100):
        channel.call("fake", "echo", {"n": n})
    spent = served.loop.counters["turns"] - before
    assert 90 <= spent <= 110
    assert asked <= spent + 10


def test_the_reader_thread_handles_pushes(channel: SocketChannel, served: Served) -> None:
    got: list[tuple[int, str]] = []
    channel.on_push("fake", lambda kind, data: got.append((data, threading.current_thread().name)))
    session = channel.welcome["session"]
    for n in range(5):
        channel.call("fake", "echo", {})
        served.loop.post(lambda n=n: served.core.out.append(Push(session, "fake", "k", n)))  # type: ignore[misc]
        until(lambda n=n: len(got) > n)  # type: ignore[misc]
    assert got == [(n, "vsync-channel") for n in range(5)]


def test_a_push_before_an_answer_is_handled_first_and_by_the_reader_thread(
    channel: SocketChannel, served: Served
) -> None:
    got: list[str] = []
    channel.on_push("fake", lambda kind, data: got.append(threading.current_thread().name))

    def both(session: int, rid: int, *_: Any) -> None:
        served.core.out += [Push(session, "fake", "k", 1), Reply(session, rid, True, "done")]

    served.core.on_request = both
    for n in range(1, 20):
        assert channel.call("fake", "x", {}, 20) == "done"
        assert got == ["vsync-channel"] * n


def test_a_callback_runs_on_the_reader_thread_at_once(channel: SocketChannel) -> None:
    got: list[str] = []
    for n in range(1, 10):
        channel.start("fake", "echo", {}).add_done_callback(lambda _: got.append(threading.current_thread().name))
        until(lambda n=n: len(got) == n)  # type: ignore[misc]
    assert set(got) <= {"vsync-channel", "MainThread"}  # here, if the answer was first


def test_a_callback_may_ask_for_the_result(channel: SocketChannel) -> None:
    got: list[Any] = []
    for n in range(10):
        asked = channel.start("fake", "echo", {"n": n})
        asked.add_done_callback(lambda done: got.append((done.exception(), done.result())))
        assert channel.call("fake", "echo", {}, 20) == {}
    until(lambda: len(got) == 10)
    assert got == [(None, {"n": n}) for n in range(10)]


def test_replies_may_come_in_any_order(channel: SocketChannel, served: Served) -> None:
    silent(served)
    order = [3, 0, 5, 1, 4, 2]
    with ThreadPoolExecutor(len(order)) as pool:
        asked = [pool.submit(channel.call, "fake", "x", {}) for _ in order]
        until(lambda: len(served.core.requests) == len(order))
        rows = {rid: n for n, (_, rid, *_) in enumerate(served.core.requests)}
        for index in order:
            answer(served, index, served.core.requests[index][1])
        assert sorted(each.result(20) for each in asked) == sorted(rows)


def test_two_threads_may_wait_for_one_answer(channel: SocketChannel, served: Served) -> None:
    silent(served)
    for n in range(20):
        asked = channel.start("fake", "x", {})
        with ThreadPoolExecutor(3) as pool:
            waiting = [pool.submit(asked.result, 20) for _ in range(3)]
            answer(served, n, n)
            assert [each.result(20) for each in waiting] == [n] * 3


def test_a_time_out_does_not_end_other_calls(channel: SocketChannel, served: Served) -> None:
    silent(served)
    with ThreadPoolExecutor(2) as pool:
        first = pool.submit(channel.call, "fake", "x", {}, 0.05)
        second = pool.submit(channel.call, "fake", "x", {})
        with pytest.raises(TimeoutError):
            first.result(20)
        for index in (0, 1):
            answer(served, index, "late")
        assert second.result(20) == "late"


def test_a_handler_may_call(channel: SocketChannel, served: Served) -> None:
    got: list[Any] = []
    channel.on_push("fake", lambda kind, data: got.append(channel.call("fake", "echo", {"n": data}, 20)))
    session = channel.welcome["session"]
    for n in range(3):
        served.loop.post(lambda n=n: served.core.out.append(Push(session, "fake", "k", n)))  # type: ignore[misc]
        assert channel.call("fake", "echo", {}, 20) == {}
    until(lambda: len(got) == 3 or channel.call("fake", "echo", {}, 20) is None)
    assert sorted(each["n"] for each in got) == [0, 1, 2]  # a push may come while the handler waits


def test_close_by_another_thread_ends_a_wait(channel: SocketChannel, served: Served) -> None:
    silent(served)
    with ThreadPoolExecutor(2) as pool:
        asked = [pool.submit(channel.call, "fake", "x", {}) for _ in range(2)]
        until(lambda: len(served.core.requests) == 2)
        channel.close()
        for each in asked:
            with pytest.raises(NotConnected, match="closed by this program"):
                each.result(20)


def test_the_end_of_the_node_ends_a_wait(channel: SocketChannel, served: Served) -> None:
    reasons: list[str] = []
    channel.on_close(lambda reason: reasons.append(threading.current_thread().name))
    silent(served)
    with ThreadPoolExecutor(1) as pool:
        asked = pool.submit(channel.call, "fake", "x", {})
        until(lambda: served.core.requests)
        served.stop()
        with pytest.raises(NotConnected, match="closed the session: left"):
            asked.result(20)
    assert reasons == ["vsync-channel"]


class Interrupted(BaseException):
    pass


@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")  # in a weak reference's callback
@pytest.mark.timeout(120, method="thread")  # SIGALRM, by which others are bounded, is its own
def test_no_interrupt_loses_or_tears_a_frame(channel: SocketChannel) -> None:
    """A timer interrupts the calls of this thread anywhere; those of another thread must not suffer."""
    rng, stop, others, armed = random.Random(7), threading.Event(), list[int](), list[int]()

    def interrupt(*_: Any) -> None:
        if armed:
            raise Interrupted

    def call() -> None:
        n = 0
        while not stop.is_set():
            n += 1
            assert channel.call("fake", "echo", {"other": n}, 10) == {"other": n}
        others.append(n)

    before = signal.signal(signal.SIGALRM, interrupt)
    thread = threading.Thread(target=call)
    thread.start()
    interrupts = 0
    try:
        for n in range(300):
            with contextlib.suppress(Interrupted):
                try:
                    armed.append(n)
                    # Again, if the first one is lost: where nothing can be raised it is swallowed.
                    signal.setitimer(signal.ITIMER_REAL, rng.uniform(2e-5, 1e-3), 0.5)
                    while True:
                        assert channel.call("fake", "echo", {"n": n}, 20) == {"n": n}
                finally:
                    armed.clear()
                    interrupts += 1
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)
        stop.set()
        thread.join(20)
    assert others
    assert interrupts == 300
    assert channel.call("fake", "echo", {"n": -1}, 20) == {"n": -1}
