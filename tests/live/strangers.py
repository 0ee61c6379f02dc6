"""Connections of another user, and bare ones."""

from __future__ import annotations

import contextlib
import os

import pytest

from vsync.ipc.framing import Decoder

NOBODY = 65534


@contextlib.contextmanager
def as_nobody():
    """For the kernel, and so for the daemon, this process is another user's."""
    if os.geteuid():
        pytest.skip("to connect as another user takes root")
    os.seteuid(NOBODY)
    try:
        yield
    finally:
        os.seteuid(0)


def first_frame(connection):
    """What the daemon says first."""
    decoder = Decoder()
    while (frame := decoder.next()) is None:
        decoder.feed(connection.recv(65536))
    return frame
