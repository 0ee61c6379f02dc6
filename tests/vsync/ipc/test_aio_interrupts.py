"""An exception that interrupts a write or a read of an event loop neither loses a frame nor blocks later ones."""

import asyncio
import contextlib
import itertools
import socket
import sys

import pytest

from tests.dlm.client.session.scenarios.steps import Stepper
from tests.in_loop import in_loop, turns
from tests.vsync.ipc.interrupts import on_arrival
from vsync.ipc.aio import LocalLoopChannel, SocketLoopChannel
from vsync.ipc.framing import encode
from vsync.ipc.reply import Reply


@contextlib.contextmanager
def connected():
    channel = SocketLoopChannel("unix:///unused")
    channel._socket.close()
    channel._socket, far = socket.socketpair()
    with channel._socket, far:
        far.setblocking(False)
        yield channel, far
        asyncio.get_running_loop().remove_writer(channel._socket)


async def received_with_a_later_frame(channel, far):
    channel._send(b".")
    await turns()
    with contextlib.suppress(BlockingIOError):
        return far.recv(100)
    return b""


@pytest.mark.parametrize("is_queued", [False, True])
@in_loop
async def test_a_frame_arrives_at_most_once_after_an_exception_at_any_step(is_queued):
    seen = set()
    with Stepper() as stepper, connected() as (channel, far):
        for step in itertools.count(1):
            if is_queued:  # as if the socket had been full
                channel._unsent += b"frame"
                channel.loop.add_writer(channel._socket, channel._writable)
            where, _ = stepper.run(channel._writable if is_queued else lambda: channel._send(b"frame"), step)
            if where is None:
                break
            seen.add(await received_with_a_later_frame(channel, far))
    assert seen == ({b"frame."} if is_queued else {b"frame.", b"."})


@in_loop
async def test_a_timeout_from_a_signal_handler_reaches_the_program_and_the_session_continues():
    def time_out(*_):
        raise TimeoutError

    with connected() as (channel, far):
        with on_arrival(far, time_out), pytest.raises(TimeoutError):
            channel._send(b"frame")
        assert await received_with_a_later_frame(channel, far) == b"frame."


def exit_at(point, work):
    """Raise ``SystemExit`` where CPython runs signal handlers: in a new frame, and after a builtin call.

    Return ``False`` if the work has fewer such points.
    """
    points = itertools.count(1)

    def profile(frame, event, _):
        is_ours = frame.f_globals["__name__"].startswith(("vsync.", "dlm."))
        has_begun = event == "c_return" or (event == "call" and frame.f_code is not work.__code__)
        if is_ours and has_begun and next(points) == point:
            sys.exit()

    try:
        sys.setprofile(profile)
        work()
    except SystemExit:
        return True
    finally:
        sys.setprofile(None)
    return False


@pytest.mark.parametrize("way", ["socket", "embedded"])
@in_loop
async def test_an_exit_at_any_point_of_the_reader_loses_no_frame(way):
    with connected() as (channel, far):
        channel._socket.setblocking(False)
        if way == "embedded":
            channel = LocalLoopChannel()
            channel._opened.set_result(None)
        channel._transmit, read = lambda *_: None, channel._readable if way == "socket" else channel._drain
        pushes, rids = set(), itertools.count(1)
        channel.on_push("lock", lambda _, data: pushes.add(data))
        for point in itertools.count(1):
            replies = [Reply(), Reply()]
            for reply in replies:
                channel.request("node", "window", {}, reply.settle)
            future = channel.start("node", "window", {})
            frames = [[0, "lock", "lost", point], *[[next(rids), True, point] for _ in range(3)]]
            if way == "socket":
                far.send(b"".join(map(encode, frames)))
                channel.loop.add_reader(channel._socket, read)
            else:
                channel._inbox.extend(frames)
            has_struck = exit_at(point, read)
            await turns()
            assert [reply.result for reply in replies] == [point] * 2
            assert (future.result(0), point in pushes, channel.end_reason) == (point, True, None)
            if not has_struck:
                break
        channel.loop.remove_reader(far if way == "embedded" else channel._socket)
    assert point > 20
