"""Deliver ordered packets to the layers above, without gaps; a SAFE packet only when every member has it."""

from __future__ import annotations

from collections.abc import Iterator

from vsync.errors import FrameError
from vsync.ring.engine_state import EngineState
from vsync.ring.ordering.window import RingWindow
from vsync.ring.outputs import Deliver
from vsync.ring.states import Timer
from vsync.types import INDEX_BITS, Member
from vsync.wire.frames import SAFE, Packet, PacketFlag, decode_messages

__all__ = ["deliver", "deliver_packet", "undelivered"]


def deliver(e: EngineState, ring: RingWindow, installing: bool) -> None:
    """Deliver all packets without a gap, up to a SAFE one that is not stable."""
    while ring.delivered < ring.aru:
        packet = ring.packets[ring.delivered + 1]
        if packet.flags & SAFE and packet.seq > ring.stable:
            return
        if e.budget <= 0 and not installing:  # many messages must not keep the token waiting
            e.timers[Timer.DELIVER] = e.now
            return
        ring.delivered += 1
        deliver_packet(e, ring, packet, installing)


def deliver_packet(e: EngineState, ring: RingWindow, packet: Packet, installing: bool) -> None:
    """Deliver one packet. A body that cannot be read is the same at every member, so all of them skip it."""
    flags = packet.flags  # most packets have none
    if flags and flags & PacketFlag.ENCAPSULATED:
        return
    try:
        messages = decode_messages(packet.body)
    except FrameError as error:
        e.bad_frame(packet.origin, str(error))
        return
    if flags and flags & (PacketFlag.MORE | PacketFlag.LAST):
        messages = _assemble(ring, packet, messages)
        if not messages:
            return
    count = len(messages)
    e.budget -= count
    e.counters["delivered"] += count
    e.outputs.append(Deliver(ring.by_node[packet.origin], ring.id, packet.seq, messages, installing))


def undelivered(ring: RingWindow) -> Iterator[tuple[Member, int, bytes]]:
    """For a node that has left: yield origin, position and content of the messages that it has only received."""
    for seq in range(ring.delivered + 1, ring.aru + 1):
        packet = ring.packets[seq]
        try:
            messages = [] if packet.flags & PacketFlag.ENCAPSULATED else decode_messages(packet.body)
        except FrameError:
            continue
        if packet.flags & (PacketFlag.MORE | PacketFlag.LAST):
            messages = _assemble(ring, packet, messages)
        for position, message in enumerate(messages, seq << INDEX_BITS):
            if message:
                yield ring.by_node[packet.origin], position, message


def _assemble(ring: RingWindow, packet: Packet, messages: list[bytes]) -> list[bytes]:
    """Return a large message with its last piece, and nothing before that.

    The pieces of one sender are in successive packets of it. A member that has the last piece has them all: packets
    are delivered without gaps, and behind a gap only if all of that sender's packets are delivered. Otherwise no
    member that goes into the same new ring delivers the message.
    """
    pieces = ring.assembling.setdefault(packet.origin, [])
    pieces += messages
    if packet.flags & PacketFlag.MORE:
        return []
    del ring.assembling[packet.origin]
    return [b"".join(pieces)]
