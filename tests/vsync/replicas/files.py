"""Snapshot files as 0.6.0 has written them. The ring of the epoch is number 9."""

import hashlib

import msgpack

from vsync.replicas.importing import Batch, Position

CLUSTER, EPOCH, END = "test/1", (9, 1, 10), 1 << 62


def batch(position, *writes, version=0):
    return Batch((1, 1), f"1.9:{position}.0", EPOCH, b"writer", 1, 0, writes, version)


def position(seen=20, raised=(), queued=(), **fields):
    unsettled = 1, (), raised, queued
    base = Position(
        "1.9:10", EPOCH, f"1.9:{seen}.0", True, False, 0, b"m", 1, (), (), (0, 0, b"", ()), unsettled, ()
    )
    return base._replace(**fields)


def save(path, copy, state=b"state", name="s", cluster=CLUSTER, mark=b"good"):
    title, head = b"vsync replica snapshot 1\n", msgpack.packb((name, cluster, copy))
    rest = len(head).to_bytes(8) + head + state
    path.write_bytes(title + mark + rest + hashlib.sha256(title + rest).digest())
    return path
