"""The *word*: which nodes an operator has named as the members, under policy ``manual``. Pure."""

from __future__ import annotations

from typing import NamedTuple

import msgpack

from vsync.helpers.shapes import COUNT, unpacked

__all__ = ["PROPOSAL", "Proposal", "Word"]

PROPOSAL = 0x203  #: the key of a member's proposal among its announcements
_WORD = (range(1, 1 << 63), [COUNT])


class Word(NamedTuple):
    """It is part of the node list, and so is stored with each primary view. Word 1 names all nodes."""

    number: int
    nodes: tuple[int, ...]  #: ascending

    def encode(self) -> bytes:
        """Return the bytes that are sent and stored."""
        packed: bytes = msgpack.packb(self)
        return packed

    @classmethod
    def decode(cls, data: bytes) -> Word:
        """Reverse ``encode``. Raises ``ValueError`` for anything else."""
        word = cls(*unpacked(data, _WORD))
        if not word.nodes or list(word.nodes) != sorted(set(word.nodes)):
            raise ValueError("a word has an unknown form")
        return word


class Proposal(NamedTuple):
    """A word that an operator waits for. The node that took the command announces it, and does not store it."""

    word: Word
    off: tuple[int, ...] = ()  #: the operator vouches that these nodes are off

    def encode(self) -> bytes:
        """Return small bytes for the commit token."""
        packed: bytes = msgpack.packb((self.word.encode(), self.off))
        return packed

    @classmethod
    def decode(cls, data: bytes) -> Proposal | None:
        """Reverse ``encode``. Return ``None`` for anything else."""
        try:
            word, off = unpacked(data, (bytes, [COUNT]))
            return cls(Word.decode(word), off)
        except ValueError:
            return None
