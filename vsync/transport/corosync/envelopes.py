"""Frames as messages of a process group. Corosync may run without encryption, so they are sealed here.

::

    a datagram of ``udp_encryption`` for receiver 0, with msgpack in it: [[[node, …], frame], …]

Every member gets every message, so it is sealed once for all. A process is known by its random salt alone: process
ids repeat, and incarnations are the ring's business. Its frames count once it has answered a challenge. Each
challenge is good for one answer, so nothing that was recorded before passes.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable

from vsync.errors import FrameError
from vsync.helpers.shapes import unpacked
from vsync.transport.bundles import Outgoing
from vsync.transport.key_change import Keys
from vsync.transport.udp_encryption import AuthenticationFailed, Decryptor, Encryptor, new_salt
from vsync.wire.frames import pack

CHALLENGE_US = 250_000  #: between two challenges to one node
_ALL = 0
_CHALLENGE, _ANSWER = b"V?", b"V!"
_SHAPE = [([int], bytes)]


class Envelopes:
    """Seals and opens for node ``me``. ``send`` sends a frame; ``proven`` is told of each new process of a node."""

    def __init__(
        self, keys: Keys, me: int, send: Callable[[int, bytes], None], proven: Callable[[int], None]
    ) -> None:
        self._me, self._send, self._proven = me, send, proven
        self._encryptor = Encryptor(keys.key, me, 0, new_salt(), _ALL)
        self._decryptor = Decryptor(keys.key, _ALL, frozenset())
        self._challenges: dict[int, tuple[bytes, int]] = {}  # by node: the number, and when to repeat it
        self.admit = self._decryptor.admit
        self.use(keys)

    def use(self, keys: Keys) -> None:
        """Go on with these keys."""
        self._encryptor.use(keys.accepted[0])
        self._decryptor.accept(keys.accepted)

    def seal(self, outgoing: Outgoing) -> bytes:
        """Return one message with all these frames."""
        return self._encryptor.seal(pack(outgoing), b"\0")

    def open(self, node: int, message: bytes, now: int) -> list[bytes]:
        """Return the frames for this node in a message from ``node``; none if it may be a copy.

        Raises ``FrameError`` with the reason if it is refused.
        """
        opened = self._decryptor.open(message)
        if opened is None:
            return []
        if opened[0] != node:
            raise AuthenticationFailed(f"its message claims to be from node {opened[0]}")
        try:
            frames = [frame for to, frame in unpacked(opened[1], _SHAPE) if self._me in to]
        except ValueError as e:
            raise FrameError("its message has an unknown format") from e
        for frame in frames:
            if frame[:2] == _CHALLENGE:
                self._send(node, _ANSWER + frame[2:])
        if self._decryptor.unproven is not None and not self._answers(node, frames, now):
            return []
        return [frame for frame in frames if frame[:2] not in (_CHALLENGE, _ANSWER)]

    def _answers(self, node: int, frames: list[bytes], now: int) -> bool:
        """True if the answer to the challenge is among these. Otherwise ask for it."""
        number, due = self._challenges.get(node) or (secrets.token_bytes(16), now)
        if _ANSWER + number in frames:
            del self._challenges[node]
            self._decryptor.prove()
            self._proven(node)
            return True
        if now >= due:
            self._challenges[node] = number, now + CHALLENGE_US
            self._send(node, _CHALLENGE + number)
        return False
