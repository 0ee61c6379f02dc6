"""The secrets with which clients resume their kept locks, and the tickets that the lock table stores for them."""

from __future__ import annotations

from dlm.protocol.arguments import BadArgument
from vsync.helpers.cpython import sha256

__all__ = ["SECRET_BYTES", "checked_secret", "secret_from", "ticket_of"]

SECRET_BYTES = 16


def checked_secret(secret: object) -> bytes:
    """Return a secret from a request. Raises ``BadArgument``."""
    if type(secret) is not bytes or len(secret) != SECRET_BYTES:
        raise BadArgument(f"secret must be {SECRET_BYTES} bytes")
    return secret


def ticket_of(secret: object) -> bytes:
    """Return what the table knows of a secret. Raises ``BadArgument``."""
    return sha256(checked_secret(secret)).digest()[:SECRET_BYTES]


def secret_from(seed: bytes, h: int) -> bytes:
    """Return the secret of handle ``h``, on which a client and its node agree without a message."""
    return sha256(seed + h.to_bytes(8, "big")).digest()[:SECRET_BYTES]
