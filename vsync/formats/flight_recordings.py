"""What it takes to replay the flight recordings of earlier releases, as long as their engine is still ours."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import msgpack

from vsync.types.node_list import NodeList

_NODE_LISTS = 7  #: their place in a state record


def has_config(checkpoint: Sequence[Any]) -> bool:
    """False in a file of 0.4.0, which has only the configuration at the time of the dump."""
    return len(checkpoint) > 2


def first_config(head: Mapping[str, Any], checkpoint: Sequence[Any]) -> Any:
    """Return the configuration at the first checkpoint, or else the only one that the file has."""
    return checkpoint[2] if has_config(checkpoint) else head["config"]


def digested_record(record: bytes) -> bytes:
    """Return a state record as it counts in a digest of outputs: in the version that 0.6.0 would have stored."""
    node_lists = [NodeList.unpack(packed) for packed in msgpack.unpackb(record)[_NODE_LISTS]]
    version = max((8 if each.has_answer else 7 if each.has_new_format else 6 for each in node_lists), default=6)
    return record[:1] + bytes([version]) + record[2:]
