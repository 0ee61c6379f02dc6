"""Replays a recorded table."""

from __future__ import annotations

from dlm.table.copies.recording import Replay, read


def replayed(data: bytes) -> Replay:
    rows, torn = read(data, "a file")
    assert not torn
    run = Replay(rows, "a file")
    run.run()
    return run
