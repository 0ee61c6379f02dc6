"""Sends one checkpoint to the nodes: it claims the state's upload, sends the pieces, and seals them.

Each step may be repeated at any node, so an upload continues after an interruption. Until it is sealed, nobody
sees any of it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple

import msgpack

from vsync.replicas.applier import Applier
from vsync.replicas.entries import FrozenChunks
from vsync.replicas.link import CONTENDED, Answer, Asker, Link, Place

PIECE_BYTES = 256 << 10


class Contents(NamedTuple):
    """What a checkpoint has."""

    state: bytes | Iterable[bytes]
    queued: Iterable[bytes] = ()  #: writes that each member applies after ``load``


class Upload:
    """``first`` has the arguments of ``begin`` if it begins a generation."""

    def __init__(
        self, link: Link, applier: Applier, name: bytes, history: tuple[Place, int],
        contents: Callable[[], Contents], first: Answer | None = None, permissions: int | None = None,
    ) -> None:  # fmt: skip
        self.history, self.first = history, first
        self.is_over = False
        self.error: Exception | None = None  #: a ``RequestFailed``, or what ``save`` has raised
        self._link, self._applier, self._name, self._contents = link, applier, name, contents
        self._permissions = permissions
        self._asker = Asker(link)
        self._claimed_at: int | None = None  # the state's last entry then
        self._pieces: Iterator[tuple[bytes, bool]] | None = None
        self._piece = b""  # the one that is being sent
        self._base = self._count = self._extra = 0

    @property
    def is_claimed(self) -> bool:
        """True once the nodes have confirmed the claim."""
        return self._claimed_at is not None

    def act(self) -> None:
        """Take the next step."""
        if self.is_over or not self._asker.is_free():
            return
        if self._claimed_at is None:
            self._ask("claim", self._on_claimed, permissions=self._permissions)
            return
        applier = self._applier
        if self._pieces is None and self.first is None and (applier.is_paused or applier.index < self._claimed_at):
            return
        try:
            self._take_piece()
        except Exception as error:  # noqa: BLE001 - the program's ``save`` may raise anything
            self.abandon(error)
            return
        if self._piece:
            self._ask("piece", self._on_piece, number=self._count, data=self._piece, first=self.first is not None)
        elif self.first is not None:
            self._ask("begin", self._on_sealed, pieces=self._count, extra=self._extra, **self.first)
        elif applier.is_settled(self._base):
            self._ask("seal", self._on_sealed, pieces=self._count, base=self._base)

    def abandon(self, cause: Exception) -> None:
        """Give up, and let the nodes free what they have of it."""
        self.is_over, self.error = True, cause
        if getattr(cause, "code", "") not in CONTENDED:
            self._link.group._ask_states("abandon", {"upload": self._name}, lambda *_: None)

    def _take_piece(self) -> None:
        if self._pieces is None:
            self._base, contents = self._applier.index, self._contents()
            pieces = pieces_of(contents)
            # Writes are applied between the pieces. A generator that read the program's state then would put them
            # into the checkpoint, and each member that loads it would apply them again from the log.
            self._pieces = pieces if isinstance(contents.state, bytes | FrozenChunks) else iter(list(pieces))
        if not self._piece:
            self._piece, is_extra = next(self._pieces, (b"", False))
            self._extra += is_extra

    def _ask(self, verb: str, on_result: Callable[[Answer], None], **args: Any) -> None:
        self._asker.ask(verb, {"upload": self._name, **args}, on_result, self.abandon)

    def _on_claimed(self, answer: Answer) -> None:
        self._claimed_at = answer["index"]

    def _on_piece(self, _: Answer) -> None:
        self._piece, self._count = b"", self._count + 1

    def _on_sealed(self, _: Answer) -> None:
        self.is_over = True


def pieces_of(contents: Contents) -> Iterator[tuple[bytes, bool]]:
    """Yield the pieces, each with whether it has queued writes."""
    if isinstance(contents.state, str | int | dict | None):
        raise TypeError(f"save must return bytes or an iterable of bytes, not {type(contents.state).__name__}")
    state = [contents.state] if isinstance(contents.state, bytes | bytearray | memoryview) else contents.state
    for chunks, is_extra in (state, False), (map(msgpack.packb, contents.queued), True):
        piece = bytearray()
        for chunk in chunks:
            if type(chunk) is bytes and len(piece) + len(chunk) < PIECE_BYTES:
                piece += chunk
                continue
            rest = memoryview(chunk if type(chunk) is bytes else bytes(memoryview(chunk)))  # a buffer may change
            while len(piece) + len(rest) >= PIECE_BYTES:
                room = PIECE_BYTES - len(piece)
                yield bytes(piece + rest[:room]), is_extra
                piece, rest = bytearray(), rest[room:]
            piece += rest
        if piece:
            yield bytes(piece), is_extra
