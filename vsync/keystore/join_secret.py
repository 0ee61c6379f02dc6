"""The join secret: a text that all hosts of a cluster share, and by which they recognise each other.

The text is used only to derive a key. No error message quotes it.
"""

from __future__ import annotations

import hashlib
import os
import re

from vsync.errors import ConfigError
from vsync.helpers.files import as_text, read_file
from vsync.transport.cluster_key import KEY_BYTES, ClusterKey

__all__ = ["VARIABLE", "parse_secret", "read_secret"]

VARIABLE = "VSYNC_SECRET"
#: Anybody who reaches a join port sees a public key that is derived from the secret, and can test guesses with it.
SHORTEST = 32
FEWEST_DIFFERENT = 8
_CREATE = "create one with: openssl rand -hex 32"


def parse_secret(text: str, source: str) -> ClusterKey:
    """Return the key for this text. ``source`` names it in errors. Raises ``ConfigError``.

    Whitespace and enclosing quotes do not count, because editors and deployment tools add and remove them.
    """
    secret = "".join(text.removeprefix("\ufeff").split()).strip("\"'")
    if not re.fullmatch(r"[!-~]*", secret):
        raise ConfigError(f"the join secret in {source} has characters that are not printable ASCII; {_CREATE}")
    if len(secret) < SHORTEST or len(set(secret)) < FEWEST_DIFFERENT:
        raise ConfigError(f"the join secret in {source} must have at least {SHORTEST} random characters; {_CREATE}")
    return ClusterKey(hashlib.blake2b(secret.encode(), person=b"join secret", digest_size=KEY_BYTES).digest())


def read_secret(file: str | os.PathLike[str] | None, option: str) -> ClusterKey:
    """Return the key for the secret in this file, or else in the environment. Raises ``ConfigError``.

    ``option`` is the name by which the user gives the file. Errors do not quote the path, as it may be the secret.
    """
    if file is None:
        if not os.environ.get(VARIABLE):
            through_sudo = f" and use sudo --preserve-env={VARIABLE}" if "SUDO_USER" in os.environ else ""
            remedy = f"set {VARIABLE}{through_sudo}, or specify {option}"
            raise ConfigError(f"the join secret is missing; {remedy}; {_CREATE}")
        return parse_secret(os.environ[VARIABLE], VARIABLE)
    try:
        text = as_text(read_file(file, 1))
    except (OSError, ValueError) as e:
        why = e.strerror if isinstance(e, OSError) else "that is not a path"
        remedy = f"specify the path of a file that contains the secret, or put the secret itself into {VARIABLE}"
        raise ConfigError(f"the file of {option} cannot be read: {why}; {remedy}") from None
    return parse_secret(text, f"the file of {option}")
