"""The frames of a session without a client."""

from __future__ import annotations

import socket
from typing import Any

from vsync.ipc.framing import Decoder, encode


def read_frames(s: socket.socket) -> list[Any]:
    """Every frame until the end of file."""
    decoder, frames = Decoder(), []
    while data := s.recv(65536):
        decoder.feed(data)
        while (frame := decoder.next()) is not None:
            frames.append(frame)
    return frames


HELLO = encode(["vsync", 1, {"name": "x", "pid": 1}])
