"""A copy of a store that no node uses: in a backup, or in a file that was set aside. Only a recovery reads one."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import NamedTuple

from vsync.store.copies import Stamp


class SavedStore(NamedTuple):
    """Every row of it is intact, and the rows make sense to their service."""

    stamp: Stamp | None  #: how new it is; ``None`` if that is unknown
    rows: Mapping[bytes, bytes]
    #: Returns a block if that fits the checksum in its key. It reads the file, so a block takes memory only then.
    read_block: Callable[[bytes], bytes | None]
    #: Why it may lack something that existed at its stamp, for people. Empty if it has everything.
    gaps: str = ""
