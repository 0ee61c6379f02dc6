"""Recognizes the messages of ``vsync.replicas.messages`` that may change a replicated state."""

from __future__ import annotations

from functools import lru_cache

import msgpack

from vsync.helpers.shapes import PAIR, unpacked

_WRITES, _OUTCOME = b"\x96\x00", b"\x97\x0a"  #: how these messages begin; their epoch follows
_LONGEST_READ = 100  #: bytes


def has_write(batch: bytes, epoch: tuple[int, int, int], counts_success: bool = True) -> bool:
    """True if a batch of messages may have a write of this epoch, or a verdict on one.

    Without ``counts_success``, a verdict counts only if it says that a write has raised.
    """
    beginnings = _beginnings(epoch)
    try:
        unpacked_batch = msgpack.unpackb(batch)
        return any(each.startswith(beginnings) and _counts(each, counts_success) for each in unpacked_batch)
    except (ValueError, TypeError, AttributeError):
        return True


def continues_generation(claim_data: bytes) -> bool:
    """True if a claim names the generation of its copy. ``resume()`` names none."""
    try:
        return bool(unpacked(claim_data, (str, ...))[0])
    except (ValueError, TypeError):
        return False


def former_sessions(probe_data: bytes) -> list[tuple[int, int]]:
    """Return node and number of the sessions that a replica has had since it was last a keeper."""
    try:
        return list(unpacked(probe_data, [PAIR]))
    except (ValueError, TypeError):
        return []


@lru_cache(maxsize=256)
def _beginnings(epoch: tuple[int, int, int]) -> tuple[bytes, bytes]:
    packed = msgpack.packb(epoch)
    return _WRITES + packed, _OUTCOME + packed


def _counts(message: bytes, counts_success: bool) -> bool:
    if not message.startswith(_OUTCOME):
        return not _is_read(message)
    raised, is_verdict = msgpack.unpackb(message)[3:5]
    return is_verdict is True and (counts_success or bool(raised))


def _is_read(message: bytes) -> bool:
    """A read ends with an empty list of writes. The data of a write may end with the same byte."""
    return len(message) <= _LONGEST_READ and message.endswith(b"\x90") and msgpack.unpackb(message)[-1] == []
