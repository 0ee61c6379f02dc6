"""Finds the states that are whole in a copy which has lost rows or blocks. It serves only a recovery."""

from __future__ import annotations

from collections.abc import Callable, Mapping

import msgpack

from vsync.services.states.catalog import BLOCK, STATE, Catalog
from vsync.services.states.state import LOG, State
from vsync.store.blocks import size_of

ReadBlock = Callable[[bytes], bytes | None]


def without_incomplete(rows: Mapping[bytes, bytes], read_block: ReadBlock) -> tuple[dict[bytes, bytes], set[str]]:
    """Return the rows of a catalog in which no state lacks a row, and the names of the states that had to go.

    Each of ``rows`` is intact, but any may be missing.
    """
    names = {key: _state_of(key, row) for key, row in rows.items() if key[:1] in (STATE, BLOCK)}
    lost = {name for name in names.values() if STATE + name.encode() not in rows}
    catalog = Catalog({key: row for key, row in rows.items() if names.get(key) not in lost})
    lost |= {name for name, state in catalog.states.items() if not _is_complete(state, read_block)}
    return {key: row for key, row in catalog.rows.items() if names.get(key) not in lost}, lost


def lacking_blocks(catalog: Catalog, read_block: ReadBlock) -> set[str]:
    """Return the names of the states with a block that cannot be read."""
    return {
        name
        for name, state in catalog.states.items()
        if any(read_block(key) is None for owner in state.blocks for key in state.keys_of(owner))
    }


def _state_of(key: bytes, row: bytes) -> str:
    return key[1:].decode() if key[:1] == STATE else str(msgpack.unpackb(row)[0])


def _is_complete(state: State, read_block: ReadBlock) -> bool:
    uploads = {each.upload for each in state.checkpoints} | {state.upload}
    for owner, blocks in state.blocks.items():
        if owner != LOG and (owner not in uploads or [order for order, _ in blocks] != list(range(len(blocks)))):
            return False
    if any(sum(map(size_of, state.keys_of(each.upload))) != each.size for each in state.checkpoints):
        return False
    return not state.exists or _has_whole_log(state, read_block)


def _has_whole_log(state: State, read_block: ReadBlock) -> bool:
    """The row of a block names only its last entry, so only the entries show that a block is missing."""
    reached = state.checkpoints[0].base
    for key in (*state.keys_of(LOG), None):
        if (data := state.tail if key is None else read_block(key)) is None:
            return False
        entries = msgpack.Unpacker(max_buffer_size=len(data) + 1)
        entries.feed(data)
        for index, *_ in entries:
            if index > reached + 1:
                return False
            reached = max(reached, index)
    return reached == state.index
