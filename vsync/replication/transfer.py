"""A whole state on its way from one member to another, in pieces between the writes of the group.

The receiver's FETCH is the place in the order: there the sender saves its state, and the receiver begins to keep
the events that follow. The receiver answers each piece, so few are under way however slow it is.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from io import BytesIO
from itertools import chain

from vsync.helpers.text import one_line
from vsync.replication.copy import Copy, Event, Saved
from vsync.replication.link import Link
from vsync.replication.messages import ACK, FAILED, FETCH, NEED, NO_EPOCH, PIECE, REQUIRES, Key, encode
from vsync.replication.peers import Peer, describe, key_of

PIECE_BYTES = 128_000
UNDER_WAY = 4  #: pieces
STALLED_S = 10.0  #: without a piece, until another member is asked; it doubles each time, as ``save`` may be slow
RETRY_S = 5.0  #: after ``save`` has raised
_HEAD, _STATE, _END = range(3)


class Sending:
    """``name`` is the place of the FETCH. ``head`` and ``state`` are those of a saved copy."""

    def __init__(self, name: str, head: bytes, state: bytes | Iterable[bytes]) -> None:
        self.name = name
        self.done = False  #: the last piece is on its way
        self.room = UNDER_WAY
        chunks = [state] if isinstance(state, bytes | bytearray | memoryview) else state
        if isinstance(chunks, str) or not isinstance(chunks, Iterable):
            raise TypeError(f"save must return bytes or an iterable of bytes, not {type(state).__name__}")
        if isinstance(chunks, list | tuple):  # the program may go on changing the list, or a buffer in it
            chunks = [chunk if type(chunk) is bytes else memoryview(chunk).tobytes() for chunk in chunks]
        self._pieces = chain(_pieces(_HEAD, [head]), _pieces(_STATE, chunks), [(_END, b"")])

    def due(self) -> Iterator[bytes]:
        """Return the messages that may be sent now."""
        while self.room and not self.done:
            section, data = next(self._pieces)
            self.room, self.done = self.room - 1, section == _END
            yield encode(PIECE, self.name, section, data)


def _pieces(section: int, chunks: Iterable[bytes | memoryview]) -> Iterator[tuple[int, bytes]]:
    """Return the chunks in pieces of one size."""
    piece = bytearray()
    for chunk in chunks:
        rest = memoryview(chunk).cast("B")
        while len(piece) + len(rest) >= PIECE_BYTES:
            room = PIECE_BYTES - len(piece)
            yield section, bytes(piece + rest[:room])
            piece, rest = bytearray(), rest[room:]
        piece += rest
    if piece:
        yield section, bytes(piece)


class Receiving:
    """``name`` is the place of the FETCH."""

    def __init__(self, name: str, sender: Key) -> None:
        self.name = name
        self.sender = sender
        self.since: list[Event] = []  #: what the group has delivered behind that place
        self.version = 0  #: of the state at that place
        self.announced: dict[Key, int] = {}  #: ``Copy.announced`` at that place
        self._sections = BytesIO(), BytesIO()

    def add(self, section: int, data: bytes) -> tuple[bytes, bytes] | None:
        """Take a piece. After the last one return the head and the state."""
        if section in (_HEAD, _STATE):
            self._sections[section].write(data)
            return None
        return self._sections[_HEAD].getvalue(), self._sections[_STATE].getvalue()


class Sender:
    """The transfers that a member serves. One that fails leaves the member and its copy as they are."""

    def __init__(self, link: Link, copy: Copy) -> None:
        self.sending: dict[Key, Sending] = {}  #: by receiver
        self.answers = 0  #: how many pieces the receivers have answered
        self._link, self._copy = link, copy

    def on_fetch(self, receiver: Peer, name: str) -> None:
        """Begin a transfer at this place in the order."""
        copy, version = self._copy, self._copy.versions.of_state
        if version or copy.announced:
            requirement = encode(REQUIRES, name, version, list(copy.announced.items()))
            self._link.group.send_buffer.put(requirement, key_of(receiver.process))
        if receiver.version < version:
            self._refuse(receiver, copy.versions.too_old(receiver.version, version))
            return
        save = copy.prepare_save(name, receiver.status.fingerprint if receiver.status else b"")
        copy.applier.add(partial(self._start, receiver, name, save))

    def _refuse(self, receiver: Peer, reason: str) -> None:
        """Only log it, because the receiver stops when it gets REQUIRES."""
        if not receiver.transfer_failed:
            receiver.transfer_failed = True
            self._link.notices.append((logging.WARNING, f"{describe([receiver.process])} is refused: {reason}"))

    def _start(self, receiver: Peer, name: str, save: Callable[[], Saved]) -> None:
        try:
            if receiver in self._link.peers:
                self.sending[key_of(receiver.process)] = Sending(name, *save())
        except Exception as error:  # noqa: BLE001 - the receiver is told
            self._fail(key_of(receiver.process), name, error)
        self.act()  # a generator may take its snapshot only now, and later writes may be waiting

    def on_ack(self, peer: Peer, name: str, wanted: bool) -> None:
        """The receiver wants another piece, or no more."""
        receiver = key_of(peer.process)
        if (sending := self.sending.get(receiver)) is not None and sending.name == name:
            sending.room, self.answers = sending.room + 1, self.answers + (not peer.transfer_failed)
            if not wanted:
                del self.sending[receiver]

    def act(self) -> None:
        """Send the pieces for which there is room."""
        for receiver, sending in list(self.sending.items()):
            try:
                messages = list(sending.due())
            except Exception as error:  # noqa: BLE001 - the iterable that ``save`` returned has raised
                del self.sending[receiver]
                self._fail(receiver, sending.name, error)
                continue
            for message in messages:
                self._link.group.send_buffer.put(message, receiver)

    def _fail(self, receiver: Key, name: str, error: Exception) -> None:
        if peer := self._link.peers.get(receiver):
            peer.transfer_failed = True
        reason = f"{type(error).__name__}: {error}"[:500].encode(errors="replace").decode()
        text = f"the state of {self._link.group.name!r} cannot be sent to another member: save raised {reason}"
        self._link.notices.append((logging.ERROR, one_line(text)))
        self._link.send(FAILED, name, reason)


class Receiver:
    """Asks for the state, and takes one offer after another until a transfer succeeds."""

    def __init__(self, link: Link, copy: Copy) -> None:
        self.pieces = 0  #: how many have arrived
        self.receiving: Receiving | None = None
        self._link, self._copy = link, copy
        self._stalled_s, self._stalled_at, self._retry_at = STALLED_S, 0.0, 0.0
        self.begin_round()

    def begin_round(self) -> None:
        """Forget the request and its answers."""
        self._sent_need = self._sent_fetch = False
        self._offers: list[Key] = []
        self._failures: dict[Key, str] = {}

    def ask(self, now: float) -> None:
        """Send NEED, and FETCH when there is an offer."""
        link, copy = self._link, self._copy
        if self._failures and not self._sent_fetch and link.reached(self._retry_at, now):
            self.begin_round()
        if not self._sent_need:
            self._sent_need = True
            link.send(NEED, link.round, copy.epoch if copy.generation else NO_EPOCH, copy.length)
        if self._offers and not self._sent_fetch:
            self._sent_fetch = True
            link.send(FETCH, link.round, self._offers.pop(0))

    def failure(self) -> str:
        """Return what went wrong if every member with the state has failed to send it."""
        if not self._failures or self._sent_fetch:
            return ""
        current = [peer for peer in self._link.peers.others() if peer.status and peer.status.seen is None]
        all_tried = all(key_of(peer.process) in self._failures for peer in current)
        return "; ".join(self._failures.values()) if all_tried else ""

    def on_offer(self, sender: Key) -> None:
        """A member offers its state to this one."""
        if self._sent_need and sender not in self._offers:
            self._offers.append(sender)

    def on_fetch(self, name: str, sender: Key, now: float) -> None:
        """This member's FETCH has found its place in the order."""
        self.receiving, self._stalled_at = Receiving(name, sender), now + self._stalled_s

    def on_requires(self, sender: Key, name: str, version: int, announced: Iterable[tuple[Key, int]]) -> None:
        """Take the version of the state, which precedes its pieces. Raises ``OutdatedMember``."""
        receiving = self.receiving
        if receiving is not None and (receiving.name, receiving.sender) == (name, sender):
            self._copy.versions.require(version)
            receiving.version, receiving.announced = version, dict(announced)

    def on_piece(self, sender: Key, now: float, name: str, section: int, data: bytes) -> tuple[bytes, bytes] | None:
        """Take a piece. After the last one return the head and the state."""
        receiving = self.receiving
        if receiving is None or (receiving.name, receiving.sender) != (name, sender):
            return None
        self.pieces += 1
        self._stalled_at, whole = now + self._stalled_s, receiving.add(section, data)
        if whole is None:
            self._link.send(ACK, name, True)
        else:
            self._stalled_s = STALLED_S
        return whole

    def on_failed(self, sender: Peer, now: float, name: str, reason: str) -> None:
        """The sender cannot complete a transfer."""
        if self.receiving is None or self.receiving.name != name:
            return
        self.receiving, self._sent_fetch, self._retry_at = None, False, now + RETRY_S
        if reason:
            self._failures[key_of(sender.process)] = (
                f"at {describe([sender.process])}, save raised {one_line(reason)}"
            )
        else:
            self.begin_round()

    def is_under_way(self, now: float) -> bool:
        """True while a transfer makes progress. One that has stalled is stopped."""
        if self.receiving is not None and self._link.reached(self._stalled_at, now):
            self.stop()
            self._stalled_s *= 2
        return self.receiving is not None

    def stop(self) -> None:
        """End the transfer, if there is one. A member that still needs the state asks again."""
        if self.receiving is not None:
            self._link.send(ACK, self.receiving.name, False)
            self.receiving = None
            self.begin_round()
