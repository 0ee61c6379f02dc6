"""An exception that interrupts a write of an event loop neither repeats a frame nor blocks later ones."""

import asyncio
import contextlib
import itertools
import socket

import pytest

from tests.dlm.session.scenarios.steps import Stepper
from tests.in_loop import in_loop, turns
from tests.vsync.ipc.interrupts import on_arrival
from vsync.ipc.aio import SocketLoopChannel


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
