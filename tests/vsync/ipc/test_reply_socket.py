"""A waiting thread reads its own reply, and nothing but the speed depends on that."""

import contextlib
import gc
import math
import os
import random
import resource
import socket
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.dlm.client.session.scenarios.steps import Stepper
from tests.mutation import fails_with, reverted
from tests.waiting import until
from vsync.core import outputs
from vsync.errors import NotConnected, RequestFailed
from vsync.ipc import room, socket_channel, socket_session
from vsync.ipc.framing import Decoder, encode
from vsync.ipc.reply import Reply
from vsync.ipc.reply_socket import MAX_DIRECT_REPLY
from vsync.ipc.sessions import LARGE_PUSH
from vsync.ipc.socket_channel import SocketChannel
from vsync.ipc.socket_session import SocketSession

LONG_S = 20


class NotedReply(Reply):
    """Notes which thread has settled it."""

    def settle(self, result, error):
        self.thread = threading.current_thread()
        super().settle(result, error)


def ask(channel, verb="echo", args=None, timeout=LONG_S):
    reply = NotedReply()
    channel.exchange("fake", verb, args or {}, reply, timeout)
    return reply


def answered(channel, verb="echo", args=None):
    reply = ask(channel, verb, args)
    assert channel.wait_for(reply, LONG_S)
    return reply


def is_direct(channel):
    return answered(channel).thread is threading.current_thread()


def warm_up(channel):
    assert any(is_direct(channel) for _ in range(2 * socket_channel.ASK_AGAIN_AFTER))
    return channel


@pytest.fixture
def connect(served):
    with contextlib.ExitStack() as stack:
        yield lambda: stack.enter_context(contextlib.closing(SocketChannel(str(served.path))))


@pytest.fixture
def channel(connect):
    return warm_up(connect())


def unanswered(served, count=1):
    """Wait for so many requests that the fake core ignores. Return the session and the id of the last one."""
    return until(lambda: [each[:2] for each in served.core.requests if each[3] == "ignore"][count - 1 :])[0]


def answer(served, request, data):
    served.loop.post(lambda: served.core.out.append(outputs.Reply(*request, True, data)))


def open_descriptors():
    gc.collect()
    return len(os.listdir("/proc/self/fd"))


@pytest.mark.parametrize("timeout", [LONG_S, 1e12, math.inf])
def test_the_caller_reads_results_and_refusals_itself(channel, timeout):
    granted, refused = ask(channel, args={"n": 1}, timeout=timeout), ask(channel, "refuse", timeout=timeout)
    assert granted.thread is refused.thread is threading.current_thread()
    assert (granted.result, granted.error) == ({"n": 1}, None)
    assert isinstance(refused.error, RequestFailed)
    assert refused.error.code == "no"
    assert not channel._pending


def test_a_brief_session_gets_no_reply_socket(connect):
    channel = connect()
    for _ in range(socket_channel.ASK_AT_EXCHANGE - 1):
        answered(channel)
    channel.call("fake", "echo", {})
    assert channel._reply_socket is None


def test_a_daemon_that_does_not_announce_it_is_not_asked(connect, monkeypatch):
    monkeypatch.setattr(SocketSession, "offers_reply_socket", False)
    channel = connect()
    assert not any(is_direct(channel) for _ in range(10))
    assert channel.end_reason is None


@fails_with(reverted(SocketChannel.exchange, "self._frames_handled < (frames_before", "math.inf < (frames_before"))
def test_a_reply_does_not_overtake_a_push(channel):
    may_return, handled = threading.Event(), []
    channel.on_push("fake", lambda kind, data: handled.append(may_return.wait(LONG_S)))
    try:
        reply = ask(channel, "push", {"kind": "k", "data": 1})
        assert not reply.settled
    finally:
        may_return.set()
    assert channel.wait_for(reply, LONG_S)
    assert handled == [True]
    warm_up(channel)


def test_a_large_push_is_encoded_once_for_all_its_portions(channel, served, monkeypatch):
    data, received, frames = {"entry": bytes(LARGE_PUSH)}, [], []
    channel.on_push("fake", lambda kind, data: received.append(data))
    monkeypatch.setattr(socket_session, "encode", lambda frame: frames.append(frame) or encode(frame))
    for _ in range(3):
        served.loop.post(
            lambda: served.core.out.append(outputs.Push(channel.welcome["session"], "fake", "k", data))
        )
    until(lambda: received == [data] * 3)
    assert len(frames) == 1


def test_both_ends_count_the_frames_alike(channel, connect, served):
    other, chance = connect(), random.Random(1)
    data = {"shared": True}  # one push for several sessions is encoded once

    def push_to_both():
        served.core.out += [outputs.Push(each.welcome["session"], "fake", "k", data) for each in (other, channel)]

    for _ in range(50):
        chance.choice([lambda: served.loop.post(push_to_both), lambda: channel.call("fake", "echo", {})])()
        answered(channel, chance.choice(["echo", "refuse"]))
    channel.call("fake", "echo", {})
    session = served.loop._sessions[channel.welcome["session"]]
    until(lambda: channel._frames_handled == session._frames_queued)
    assert is_direct(channel)


def test_concurrent_callers_use_the_main_socket(channel, served):
    with ThreadPoolExecutor(1) as pool:
        first = pool.submit(answered, channel, "ignore")
        request = unanswered(served)
        assert answered(channel, args={"n": 2}).thread is channel._reader
        answer(served, request, "first")
        assert first.result(LONG_S).result == "first"
    assert is_direct(channel)


def test_a_reply_after_the_timeout_arrives_on_the_main_socket(channel, served):
    reply = ask(channel, "ignore", timeout=0.01)
    assert reply.is_overdue
    assert not reply.settled
    request = unanswered(served)
    answer(served, request, "late")
    for _ in range(2):  # the second call follows the flush that has sent the late reply
        channel.call("fake", "echo", {})
    assert reply.result == "late"
    warm_up(channel)


def test_a_long_reply_arrives_on_the_main_socket(channel):
    args = {"data": bytes(MAX_DIRECT_REPLY)}
    assert answered(channel, args=args).result == args
    warm_up(channel)


def test_a_reply_that_cannot_be_encoded_is_refused(channel, served):
    served.core.on_request = lambda session, rid, *_: served.core.out.append(outputs.Reply(session, rid, True, id))
    assert answered(channel).error.code == "too_large"


def test_a_reply_never_goes_to_a_later_socket(channel, served):
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(answered, channel, "ignore")
        request, first = unanswered(served), channel._reply_socket
        channel._writer.write(encode(["reply_socket"]))
        channel.call("fake", "echo", {})
        until(lambda: channel._reply_socket is not first and channel._reply_socket.is_open)
        answer(served, request, "old")
        assert waiting.result(LONG_S).result == "old"
    until(lambda: is_direct(channel))


@pytest.mark.parametrize("ended_by", ["client", "node"])
def test_the_end_of_the_session_wakes_the_caller(channel, served, ended_by):
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(ask, channel, "ignore", None, math.inf)
        unanswered(served)
        channel.close() if ended_by == "client" else served.stop()
        reply = waiting.result(LONG_S)
    assert channel.wait_for(reply, LONG_S)
    assert isinstance(reply.error, NotConnected)
    assert isinstance(answered(channel).error, NotConnected)


def test_both_ends_close_their_descriptors(connect, served):
    before = open_descriptors()
    channel = warm_up(connect())
    ask(channel, "ignore", timeout=0.001)
    warm_up(channel).close()
    reply_socket, channel.shared = channel._reply_socket, None
    until(lambda: open_descriptors() <= before)
    assert reply_socket._socket.fileno() == -1


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_child_does_not_inherit_it(channel):
    assert not channel._reply_socket._socket.get_inheritable()
    if not (child := os.fork()):
        os._exit(channel._reply_socket._socket.fileno() != -1)
    assert os.waitpid(child, 0)[1] == 0
    assert is_direct(channel)


def test_reply_sockets_give_way_to_new_sessions(connect, served, monkeypatch):
    channels = [warm_up(connect()) for _ in range(2)]
    needed = 2 * (2 * 3 + 1) + room.OWN_DESCRIPTORS + 2 * room.KEPT_DESCRIPTORS  # three sessions and one of them
    monkeypatch.setattr(room.Room, "_crowded", lambda *_: "")
    monkeypatch.setattr(resource, "getrlimit", lambda _: (needed, needed))
    channels.append(connect())
    assert [any(is_direct(each) for _ in range(10)) for each in channels] == [False, True, False]


def test_a_client_that_does_not_read_its_reply_socket_loses_no_reply(served):
    with served.raw() as main:
        main.sendall(encode(["vsync", 1, {"name": "deaf"}]) + encode(["reply_socket"]))
        decoder, descriptors, frames = Decoder(), [], []

        def read():
            data, more, _, _ = socket.recv_fds(main, 1 << 16, 1)
            descriptors.extend(more)
            decoder.feed(data)
            frames.extend(iter(decoder.next, None))

        while len(frames) < 2:
            read()
        with socket.socket(fileno=descriptors[0]) as direct:
            with pytest.raises(BrokenPipeError):
                direct.send(b"nothing can be left here")
            rids = range(frames.pop()[3]["first_rid"], 1 << 63)[:2000]
            main.sendall(b"".join(encode([rid, "fake", "echo", {}]) for rid in rids))
            while frames[-1][0] != rids[-1]:
                read()
            decoder.feed(b"".join(iter(lambda: direct.recv(MAX_DIRECT_REPLY), b"")))
            assert [frame[0] for frame in (*iter(decoder.next, None), *frames[1:])] == list(rids)


@pytest.mark.parametrize("handler_calls", [False, True])
def test_a_signal_handler_may_raise_or_call_at_every_step(channel, handler_calls):
    nested, step, where = [], 0, True

    def call():
        nested.append(answered(channel, args={"nested": step}).result == {"nested": step})

    def work():
        assert answered(channel, args={"step": step}).result == {"step": step}

    with Stepper() as stepper:
        while where:
            step += 1
            where, error = stepper.run(work, step, call) if handler_calls else stepper.run(work, step)
            assert (error is not None) == bool(where and not handler_calls), where
            until(lambda: is_direct(channel), f"a direct reply after {where}")
            assert not channel._pending, where
    assert step > 200
    assert all(nested)
