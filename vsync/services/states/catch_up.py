"""Gives a member that is behind the catalog of another one. Both sides work in portions.

Beside a node of 0.7.0, which knows no ``excerpts``, all rows are sent and compared in one piece.
"""

from __future__ import annotations

import zlib
from collections import deque
from collections.abc import Callable, Iterator
from functools import partial

import msgpack

from vsync.helpers.shapes import COUNT, unpacked
from vsync.services.groups.deferred_work import Backlog
from vsync.services.host import NodeHost
from vsync.services.states import transfer
from vsync.services.states.catalog import KINDS, Changes, in_order
from vsync.services.states.excerpts import BYTES_PER_UNIT, Excerpt, Frozen, Index, digest_of, names_in
from vsync.services.states.own_copy import OwnCopy
from vsync.services.states.transfer import EXCERPT, INDEX, ROWS, Fetcher, Send, serve
from vsync.wire.store_frames import Fetch

EXCERPTS_AT_ONCE = 16  #: that have been asked for, and are not in the catalog yet
PATIENCE = 10  #: unanswered requests for an excerpt, after which its donor has probably frozen a newer catalog

_QUEUE = "catalog"


class Donor:
    """Serves the catalog in one view."""

    def __init__(self, host: NodeHost, copy: OwnCopy, backlog: Backlog, send: Send) -> None:
        self._host, self._copy, self._backlog, self._send = host, copy, backlog, send
        self._frozen: Frozen | None = None
        self._waiting: dict[int, Fetch] = {}  # by node: requests for the index
        self._whole: tuple[int, bytes, int] | None = None  # position, rows and checksum

    def answer(self, node: int, asked: Fetch, position: int) -> None:
        """The catalog is current, and has reached this position."""
        if position < asked.least:
            return
        if asked.key == ROWS:
            if self._whole is None or self._whole[0] < asked.least:
                packed = msgpack.packb((position, sorted(self._copy.rows().items())))
                self._whole = position, packed, zlib.crc32(packed)
            self._serve(node, asked, *self._whole[1:])
        elif asked.key == INDEX:
            self._waiting[node] = asked
            if self._frozen is None or self._frozen.position < asked.least:
                self._copy.rows()
                self._frozen = Frozen(self._copy.catalog, position)
                self._backlog.add(_QUEUE, partial(self._make_index, self._frozen), self._host.now)
            self._serve_index()
        elif self._frozen and (excerpt := self._frozen.by_digest.get(asked.key.removeprefix(EXCERPT))):
            self._serve(node, asked, *excerpt)

    def _make_index(self, frozen: Frozen, _: str) -> Iterator[int]:
        yield from frozen.make_index()
        self._serve_index()

    def _serve_index(self) -> None:
        while self._waiting and self._frozen and self._frozen.index:
            self._serve(*self._waiting.popitem(), *self._frozen.index)

    def _serve(self, node: int, asked: Fetch, whole: bytes, checksum: int) -> None:
        serve(self._send, node, asked, whole, checksum, self._host.config.packet_bytes)


class CatchUp:
    """Fetches the catalog in one view. Nothing else changes the catalog meanwhile.

    ``least`` returns the lowest position that will do, which can rise. ``finish`` gets the position that the rows
    have reached, and yields its units of work.
    """

    def __init__(
        self, host: NodeHost, copy: OwnCopy, backlog: Backlog, fetcher: Fetcher, is_whole: bool,
        least: Callable[[], int], finish: Callable[[int], Iterator[int]],
    ) -> None:  # fmt: skip
        self._host, self._copy, self._backlog, self._fetcher = host, copy, backlog, fetcher
        self._first_key, self._least, self._finish = ROWS if is_whole else INDEX, least, finish
        self._attempt = self._position = 0
        # Equal excerpts have one key, so several names may wait for it.
        self._names: dict[bytes, list[str]] = {}  # by key: those that differ
        self._unasked: deque[tuple[bytes, int]] = deque()  # keys, with their sizes
        self._asked: dict[bytes, int] = {}  # likewise

    def begin(self) -> None:
        """Begin, or begin again. What an earlier attempt has fetched need not be fetched twice."""
        self._attempt += 1
        self._names, self._unasked, self._asked = {}, deque(), {}
        self._copy.rows()
        self._fetcher.wanted.clear()
        self._fetcher.fetch(self._first_key, self._least(), self._host.now)

    def fire(self) -> None:
        """The fetcher has asked again for what has not come."""
        if any(self._fetcher.wanted[key].misses > PATIENCE for key in self._asked if key in self._fetcher.wanted):
            self.begin()

    def on_fetched(self, node: int, key: bytes, packed: bytes) -> None:
        """Take what the fetcher has completed."""
        if key == INDEX:
            self._fetcher.prefer(node)  # only that member has these excerpts
        take = (
            self._take_all
            if key == ROWS
            else self._take_index
            if key == INDEX
            else partial(self._take_excerpt, key)
        )
        self._backlog.add(_QUEUE, partial(self._run, self._attempt, take(packed)), self._host.now)

    def _run(self, attempt: int, steps: Iterator[int], _: str) -> Iterator[int]:
        try:
            while attempt == self._attempt and (units := next(steps, None)) is not None:
                yield units
        except (ValueError, TypeError):
            self._host.event("states.garbage")
            self.begin()
        if attempt != self._attempt:
            return
        if self._position < self._least():
            self.begin()
        elif self._names:
            self._ask()
        else:
            yield from self._finish(self._position)

    def _ask(self) -> None:
        asked = self._asked
        while self._unasked and len(asked) < EXCERPTS_AT_ONCE and sum(asked.values()) < transfer.BURST_BYTES:
            key, size = self._unasked.popleft()
            asked[key] = size
            self._fetcher.fetch(key, 0, self._host.now)

    def _take_index(self, packed: bytes) -> Iterator[int]:
        index, catalog = Index.decode(packed), self._copy.catalog
        self._position, unlisted = index.position, dict.fromkeys(names_in(catalog))
        for name, digest, size in index.listed():
            unlisted.pop(name, None)
            if digest_of(own := Excerpt.of(catalog, name).encode()) != digest:
                if (key := EXCERPT + digest) not in self._names:
                    self._unasked.append((key, size))
                self._names.setdefault(key, []).append(name)
            yield 2 + len(own) // BYTES_PER_UNIT
        for name in unlisted:
            yield from self._change(Excerpt.of(catalog, name).changes_to(Excerpt(), name))
        yield from self._change(index.changes_from(catalog.rows))

    def _take_excerpt(self, key: bytes, packed: bytes) -> Iterator[int]:
        if EXCERPT + digest_of(packed) != key:
            raise ValueError("it is another excerpt")
        excerpt = Excerpt.decode(packed)
        for name in self._names[key]:
            yield 4 * len(packed) // BYTES_PER_UNIT
            yield from self._change(Excerpt.of(self._copy.catalog, name).changes_to(excerpt, name))
        del self._names[key], self._asked[key]

    def _take_all(self, packed: bytes) -> Iterator[int]:
        self._position, items = unpacked(packed, (COUNT, [(bytes, bytes)]))
        own, rows = self._copy.catalog.rows, dict(items)
        gone = dict.fromkeys(key for key in own if key not in rows)
        new = {key: row for key, row in rows.items() if own.get(key) != row and key[:1] in KINDS}
        yield from self._change(in_order(gone | new))

    def _change(self, changes: Changes) -> Iterator[int]:
        for key, row in changes:
            self._copy.take_row(key, row)
            yield 1 + len(row or b"") // BYTES_PER_UNIT
