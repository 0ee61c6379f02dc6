"""Whether a state is a dictionary, or a program's own ``Replica``.

The kind is the end of the id of the newest checkpoint. Nodes of 0.7.0 would refuse a further field in a state's
row, and would not pass on a further row. But they store and transfer these ids unchanged, and so do backups.

The library of 0.7.0 uses shorter ids. A state whose newest checkpoint is from there has no kind.
"""

from __future__ import annotations

DICTIONARY, REPLICA, UNKNOWN = "dictionary", "replica", ""

_NAME_BYTES = 12
_ENDS = {DICTIONARY: b":dic", REPLICA: b":rep"}
_KINDS = {end: kind for kind, end in _ENDS.items()}


def upload_id(name: bytes, kind: str) -> bytes:
    """Return the id of a checkpoint of this kind. ``name`` is unique, and has at most 12 bytes."""
    return name.ljust(_NAME_BYTES) + _ENDS.get(kind, b"")


def kind_of(upload: bytes) -> str:
    """Return the kind of a checkpoint."""
    return _KINDS.get(upload[_NAME_BYTES:], UNKNOWN)
