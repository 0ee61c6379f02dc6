"""A service that multicasts numbered messages and reports what it sees.

The reports are ``LogEvent`` outputs, and so part of the core's ordered list. A crash between two outputs also cuts
what the checkers see.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Callable, Mapping
from typing import Any

from tests.lab.ring.trace import Sent, Withdrawn
from vsync.errors import Backpressure
from vsync.service import Service
from vsync.testing.observations import Delivered, Viewed
from vsync.types.views import Member, View

TAG = 250  #: the recorder's tag in ordered payloads
NOTE = "sim-trace"  #: name of the notes that carry trace events
_HEADER = struct.Struct(">BIQQ")  # tag, node, incarnation, number


class MessageService(Service):
    """The service of the simulator. Its verb ``send`` (``{"size": n}`` or ``{"data": bytes}``, ``{"safe": True}``)
    multicasts a message; with ``{"chat": n}`` it sends n more, each when the last one has been delivered here.
    With ``{"forward": True}`` these messages are forwarded, and the sender waits for receipts of some.

    It keeps nothing but its counter. ``delivered`` is for users' tests: (origin node, data) in order.
    """

    name = "sim"
    tag = TAG

    def __init__(self, on_stable: Callable[[int], object] = bool) -> None:
        self._on_stable = on_stable  #: called with each position that the host reports as stable
        self.number = 0
        self._chat = 0  #: messages that follow ..
        self._awaited = 0  #: .. each when that one has been delivered
        self._forwards_chat = False
        self._unconfirmed: set[int] = set()  #: own forwarded messages, for which it will ask for receipts
        self.delivered: list[tuple[int, bytes]] = []
        self.views: list[View] = []

    def request(self, session: int, rid: int, verb: str, args: Mapping[str, Any], now: int) -> None:
        data = args.get("data")
        if data is None:
            data = _pattern(self.number + 1, args.get("size", 0))
        self._send(data, bool(args.get("safe")), bool(args.get("forward")))
        if args.get("chat") and not self._chat:
            self._chat, self._awaited = args["chat"], self.number
            self._forwards_chat = bool(args.get("forward"))
        self.host.reply(session, rid, {"number": self.number})

    def _send(self, data: bytes, safe: bool, forward: bool) -> None:
        self.number += 1
        me = self.host.me
        payload = _HEADER.pack(TAG, me.node, me.incarnation, self.number) + data
        sent = Sent(me, self.number, zlib.crc32(payload), safe)
        self.host.event(NOTE, event=sent)
        try:
            if forward:
                sent.forwarded = self.host.forward(payload, wants_receipts=self.number % 3 == 0)
                self._unconfirmed.add(self.number)
            else:
                self.host.submit(payload, safe=safe)
        except Backpressure:
            self.host.event(NOTE, event=Withdrawn(me, self.number))
            self._chat = 0

    def hush(self) -> None:
        """Send no more messages in turn."""
        self._chat = 0

    def deliver(self, origin: Member, position: int, payload: bytes, installing: bool, now: int) -> None:
        _, node, incarnation, number = _HEADER.unpack_from(payload)
        author = Member(node, incarnation)
        digest = zlib.crc32(payload)
        me = self.host.me
        self.host.event(NOTE, event=Delivered(me, origin, author, number, digest, position, installing))
        self.delivered.append((origin.node, payload[_HEADER.size :]))
        if author == me and number in self._unconfirmed:
            self._unconfirmed.discard(number)
            if number % 3 != 2:
                self.host.ask_receipts()
        if self._chat and author == me and number == self._awaited:
            self._chat -= 1
            self._awaited = self.number + 1
            self._send(b"", False, self._forwards_chat)

    def token(self, now: int) -> None:
        self._on_stable(self.host.stable)

    def received(self, position: int, now: int) -> None:
        self._on_stable(position)

    def view(self, view: View, now: int) -> None:
        self.host.event(NOTE, event=Viewed(self.host.me, view))
        self.views.append(view)

    def status(self) -> dict[str, Any]:
        return {"sent": self.number}


def _pattern(number: int, size: int) -> bytes:
    """Bytes of which no part could be in another message unnoticed."""
    word = b"%d." % number
    return (word * (size // len(word) + 1))[:size]
