"""The cluster key: one secret of 32 bytes in a file, the same on every node.

::

    # vsync cluster key. Keep it secret; every node needs this same file, with permissions 0600 or 0640.
    vsync-key-1 4k7P…=

Every other key is derived from it, each purpose with a label of its own, so that no two uses share a key. Whoever
has the file is a member; nodes have no individual identities (see ``docs/keys.md``).
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import os
import secrets
import stat
import struct
from dataclasses import dataclass
from pathlib import Path
from typing import NoReturn

from vsync.errors import ConfigError
from vsync.helpers.files import as_text
from vsync.helpers.pasted_keys import PASTED_KEY, is_pasted_key

KEY_BYTES = 32
_TAG = "vsync-key-1"
_COMMENT = "# vsync cluster key. Keep it secret; every node needs this same file, with permissions 0600 or 0640.\n"
_MAX_FILE = 4096


class ClusterKey:
    """The secret that the nodes of a cluster share. The secret never appears in logs or tracebacks.

    Args:
        secret: Exactly 32 bytes.

    Raises:
        ConfigError: ``secret`` has the wrong length.
    """

    __slots__ = ("_secret",)

    def __init__(self, secret: bytes) -> None:
        if len(secret) != KEY_BYTES:
            raise ConfigError(f"a cluster key must have {KEY_BYTES} bytes, not {len(secret)}")
        self._secret = bytes(secret)  #: Outside this class, it is for the key store alone.

    @classmethod
    def generate(cls) -> ClusterKey:
        """Return a new key from the operating system's random number generator."""
        return cls(secrets.token_bytes(KEY_BYTES))

    @property
    def fingerprint(self) -> str:
        """Eight hexadecimal digits for comparing keys. They reveal nothing about the secret."""
        return self._derive("fingerprint")[:4].hex()

    def _derive(self, purpose: str, context: bytes = b"") -> bytes:
        """Return 32 bytes for one purpose (keyed BLAKE2b). ``purpose``: at most 16 ASCII characters."""
        return hashlib.blake2b(context, key=self._secret, person=purpose.encode("ascii"), digest_size=32).digest()

    def text(self) -> str:
        """Return the contents of a key file for this key. The text contains the secret."""
        return f"{_COMMENT}{_TAG} {base64.b64encode(self._secret).decode('ascii')}\n"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, ClusterKey) and secrets.compare_digest(self._secret, other._secret)

    def __hash__(self) -> int:
        return hash(self.fingerprint)

    def __repr__(self) -> str:
        return f"<ClusterKey {self.fingerprint}>"


def create_key_file(path: str | os.PathLike[str]) -> ClusterKey:
    """Make a new key and write it to ``path``, mode 0600. Raises ``ConfigError`` if the file exists already."""
    key = ClusterKey.generate()
    try:
        fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)
    except FileExistsError:
        raise ConfigError(
            f"{os.fspath(path)}: already exists and was not overwritten, because nodes that use it would lose "
            "contact with the other nodes; move it away first"
        ) from None
    except OSError as e:
        raise ConfigError(f"{os.fspath(path)}: cannot be written: {e.strerror}") from e
    with os.fdopen(fd, "w", encoding="ascii") as file:
        os.fchmod(fd, 0o600)  # whatever the umask took away
        file.write(key.text())
        file.flush()
        os.fsync(fd)
    return key


def load_key(path: str | os.PathLike[str], *, any_owner: bool = False) -> ClusterKey:
    """Read a cluster key from a key file.

    The file must not be accessible to other users, except that a file owned by root may be readable by its group.
    It must be owned by root or the current user, because any other owner could have substituted the key.

    Args:
        path: The path of the key file.
        any_owner: Skip the ownership check. Use this only to inspect the key of another user's node.

    Raises:
        ConfigError: The file is missing, unreadable or not a valid key file, or has the wrong owner or permissions.
            The message gives the remedy.
    """
    if is_pasted_key(os.fspath(path)):
        raise ConfigError(f"the name of the key file {PASTED_KEY}")
    path = Path(path)
    try:
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
    except FileNotFoundError:
        _fail(path, "is missing; copy the cluster's key file there, or make one with: vsync keygen -o FILE")
    except OSError as e:
        remedy = "set its owner to the node's user, or to root:GROUP with permissions 0640"
        _fail(path, f"cannot be read: {e.strerror}; {remedy}")
    try:
        state = os.fstat(fd)
        if not stat.S_ISREG(state.st_mode):
            _fail(path, "is not a file")
        if state.st_uid not in (0, os.geteuid()) and not any_owner:
            remedy = "run the node as that user, or chown the file"
            _fail(path, f"belongs to user {state.st_uid}, not to the user who runs the node; {remedy}")
        if state.st_mode & (0o077 if state.st_uid else 0o037):
            mode = stat.S_IMODE(state.st_mode)
            right = 640 if state.st_gid and not state.st_uid else 600  # the node may read it by its group
            _fail(path, f"is accessible to other users (permissions {mode:04o}); fix it with: chmod {right} {path}")
        raw = os.read(fd, _MAX_FILE + 1)
    finally:
        os.close(fd)
    return _parse(path, raw)


def _parse(path: Path, raw: bytes) -> ClusterKey:
    again = "copy the cluster's key file there again"
    if len(raw) > _MAX_FILE:
        _fail(path, f"is not a cluster key file: it has more than {_MAX_FILE} bytes; {again}")
    try:
        words = [word for line in as_text(raw).split("\n") for word in line.partition("#")[0].split()]
    except OSError as e:
        _fail(path, f"is not a cluster key file: {e.strerror}, or {again}")
    if cause := _why_no_key(words):
        _fail(path, f"is not a cluster key file: {cause}; {again}")
    try:
        secret = base64.b64decode("".join(words[1:]), validate=True)
    except (binascii.Error, ValueError):
        secret = b""
    if len(secret) != KEY_BYTES:
        _fail(path, f"is corrupt: the key is not {KEY_BYTES} bytes long; copy it again")
    return ClusterKey(secret)


def _why_no_key(words: list[str]) -> str:
    if "-----BEGIN" in words:
        return "it is a client key or a key list"
    if words.count(_TAG) > 1:
        return "it has several keys"
    if _TAG not in words:
        return f"it has no line '{_TAG} …'"
    return "" if words[0] == _TAG else f"the text before '{_TAG}' is not marked as a comment by #"


def _fail(path: Path, text: str) -> NoReturn:
    raise ConfigError(f"key file {path} {text}")


# -- key change ------------------------------------------------------------------------------------------------
# The keys of a node while the cluster key is changed, and what nodes tell each other about them.
#
# Two nodes hear each other if each accepts the key that the other one uses. So a change has three steps, and a node
# may be one step ahead of the others: accept the next key; use it; drop the previous one.

# Magic, cluster tag, sender, three fingerprints. A release that does not know it drops it for its size.
_NOTICE = struct.Struct("!3sQI4s4s4s")
_MAGIC = b"VLk"
_NONE = bytes(4)


@dataclass(frozen=True, slots=True)
class Fingerprints:
    """The keys of a node as people and other nodes see them. The fields are those of ``[cluster]``."""

    key: str | None = None
    next_key: str | None = None
    previous_key: str | None = None

    @property
    def accepted(self) -> set[str]:
        return {each for each in (self.key, self.next_key, self.previous_key) if each}


@dataclass(frozen=True, slots=True)
class Keys:
    """The key that a node uses, and the one that it accepts besides."""

    key: ClusterKey | None = None
    next_key: ClusterKey | None = None
    previous_key: ClusterKey | None = None

    @property
    def accepted(self) -> tuple[ClusterKey, ...]:
        """The one in use comes first."""
        return tuple(each for each in (self.key, self.next_key, self.previous_key) if each)

    @property
    def fingerprints(self) -> Fingerprints:
        keys = self.key, self.next_key, self.previous_key
        return Fingerprints(*(each.fingerprint if each else None for each in keys))


def obstacle(before: Fingerprints, after: Fingerprints, peer: Fingerprints | None) -> str:
    """Return why this node may lose a peer by that change, or nothing. ``None``: the peer's keys are unknown."""
    if after.key == before.key and before.accepted <= after.accepted:
        return ""
    if peer is None:
        return "has not reported which keys it has: try again in a few seconds, or upgrade it"
    if after.key not in peer.accepted:
        return f"does not accept key {after.key}: set it as next_key on that node first"
    if peer.key not in after.accepted:
        return f"still uses key {peer.key}: keep it as previous_key until no node uses it"
    return ""


def encode_notice(tag: int, node: int, keys: Fingerprints) -> bytes:
    """Return the frame by which ``node`` says which keys it has."""
    three = keys.key, keys.next_key, keys.previous_key
    return _NOTICE.pack(_MAGIC, tag, node, *(bytes.fromhex(each) if each else _NONE for each in three))


def decode_notice(tag: int, frame: bytes) -> tuple[int, Fingerprints] | None:
    """Return sender and keys; ``None`` for any other frame, and for one of another cluster."""
    if len(frame) != _NOTICE.size:
        return None
    magic, theirs, node, *three = _NOTICE.unpack(frame)
    if (magic, theirs) != (_MAGIC, tag):
        return None
    return node, Fingerprints(*(None if each == _NONE else each.hex() for each in three))
