"""The messages with which two nodes open and test a direct path. Pure.

::

    knock    a plain datagram    "vk" 0 | sender u32 | cluster tag u64
    offer    over TCP            "VLo" | cluster tag u64 | sender u32 | session u64 | session key 32
    probe    a sealed datagram   "VLq" | time u64 | padding
    answer   on either path      "VLa" | cluster tag u64 | sender u32 | time u64 | datagrams u16 | lost u16

A knock has its sender where a sealed datagram has it. Offers and answers are only sent in response to a datagram.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass, field

from vsync.errors import FrameError

OFFER_MAGIC, PROBE_MAGIC, ANSWER_MAGIC = b"VLo", b"VLq", b"VLa"
_KNOCK = struct.Struct("!3sIQ")
_OFFER = struct.Struct("!3sQIQ32s")
_PROBE = struct.Struct("!3sQ")
_ANSWER = struct.Struct("!3sQIQHH")


@dataclass(frozen=True, slots=True)
class Offer:
    """``sender`` accepts datagrams that name this session and are sealed with this secret."""

    sender: int
    session: int
    secret: bytes = field(repr=False)


@dataclass(frozen=True, slots=True)
class Answer:
    """``sender`` has received a probe. The counts cover the time since its previous answer."""

    sender: int
    probed_at: int
    datagrams: int
    lost: int


def encode_knock(tag: int, sender: int) -> bytes:
    """Return the datagram that asks for an offer."""
    return _KNOCK.pack(b"vk\0", sender, tag)


def encode_offer(tag: int, offer: Offer) -> bytes:
    """Return the frame of an offer. It contains the secret, so it must travel over TCP."""
    return _OFFER.pack(OFFER_MAGIC, tag, offer.sender, offer.session, offer.secret)


def encode_probe(now: int, size: int) -> bytes:
    """Return a probe of ``size`` bytes."""
    return _PROBE.pack(PROBE_MAGIC, now).ljust(size, b"\0")


def encode_answer(tag: int, answer: Answer) -> bytes:
    """Return the frame of an answer."""
    return _ANSWER.pack(ANSWER_MAGIC, tag, answer.sender, answer.probed_at, answer.datagrams, answer.lost)


def decode_probe(frame: bytes) -> int:
    """Return the time at which a probe was sent, by its sender's clock. Raises ``FrameError``."""
    if len(frame) < _PROBE.size:
        raise FrameError("truncated probe")
    probed_at: int = _PROBE.unpack_from(frame)[1]
    return probed_at


def decode_message(tag: int, frame: bytes) -> Offer | Answer:
    """Return an offer or an answer of the cluster with this tag. Raises ``FrameError``."""
    for magic, layout, kind in ((OFFER_MAGIC, _OFFER, Offer), (ANSWER_MAGIC, _ANSWER, Answer)):
        if len(frame) == layout.size and (fields := layout.unpack(frame))[:2] == (magic, tag):
            return kind(*fields[2:])
    raise FrameError("neither an offer nor an answer of this cluster")
