"""The names and value blocks of the driver. All coordinators of a cluster must agree on them."""

from __future__ import annotations

import hashlib
import struct
from typing import NamedTuple
from urllib.parse import unquote_to_bytes

from dlm.errors import InvalidRequest
from dlm.protocol.arguments import MAX_NAME

GROUPS = b"tooz/group/"
EXISTS = b"exists"  #: the value block of a group

_MAGIC = b"tz1"
_HEAD = struct.Struct(">3sQQQ")


class Record(NamedTuple):
    """The value block of a member. It counts as long as the name has a lock with this fencing token."""

    fence: int
    created_ns: int
    updated_ns: int
    capabilities: bytes  #: as tooz serializes them

    def pack(self) -> bytes:
        """Return the value block."""
        return _HEAD.pack(_MAGIC, self.fence, self.created_ns, self.updated_ns) + self.capabilities

    @classmethod
    def read(cls, value: bytes) -> Record | None:
        """Return what a value block has; ``None`` if it is empty, or another program has written it."""
        if len(value) < _HEAD.size or not value.startswith(_MAGIC):
            return None
        _, fence, created_ns, updated_ns = _HEAD.unpack_from(value)
        return cls(fence, created_ns, updated_ns, value[_HEAD.size :])


def lock_name(name: bytes) -> bytes:
    """Return the name for a lock of tooz. A long one ends in a digest; only those have the full length."""
    whole = b"tooz/lock/" + name
    if len(whole) < MAX_NAME:
        return whole
    digest = b"#" + hashlib.sha256(name).hexdigest().encode()
    return whole[: MAX_NAME - len(digest)] + digest


def group_name(group: bytes) -> bytes:
    """Return the name that says whether a group exists."""
    return _checked(GROUPS + _quoted(group))


def group_in(name: bytes) -> bytes:
    """Reverse ``group_name``."""
    return unquote_to_bytes(name.removeprefix(GROUPS))


def member_name(group: bytes, member: bytes = b"") -> bytes:
    """Return the name of a member, or the prefix of all members."""
    return _checked(b"tooz/member/" + _quoted(group) + b"/" + member)


def leader_name(group: bytes) -> bytes:
    """Return the name that the leader of a group holds."""
    return _checked(b"tooz/leader/" + _quoted(group))


def _quoted(group: bytes) -> bytes:
    return group.replace(b"%", b"%25").replace(b"/", b"%2F")


def _checked(name: bytes) -> bytes:
    if len(name) > MAX_NAME:
        raise InvalidRequest(f"a group id and a member id must have at most {MAX_NAME - 13} bytes together")
    return name
