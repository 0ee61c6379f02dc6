"""A frame arrives at most once, whatever interrupts its sender."""

import contextlib
import socket

import pytest

from tests.vsync.ipc.interrupts import JobTimeout, asynchronous, on_arrival
from vsync.ipc.socket_writer import SocketWriter


@pytest.mark.parametrize("error", [TimeoutError, BlockingIOError, JobTimeout])
def test_an_exception_from_another_thread_reaches_the_program_and_repeats_nothing(error):
    near, far = socket.socketpair()
    with near, far, contextlib.closing(SocketWriter(near)) as writer:
        with on_arrival(far, asynchronous(error)), pytest.raises(error):
            writer.write(b"first")
        writer.write(b" second")
        assert far.recv(100) == b"first second"
