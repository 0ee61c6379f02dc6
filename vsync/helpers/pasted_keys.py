"""Recognises a secret that a user has given in place of a path or a URL, so that no error message quotes it."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable

#: The end of the error message, after the name of the setting.
PASTED_KEY = "contains a key, not a path; save the key in a file with permissions 0600, and give that file's path"

_SIGNS = (
    r"PRIVATE(?:[ +]|%20)KEY-----",
    r"MC4CAQAw",  # the beginning of every Ed25519 private key in PEM
    r"vsync-key-1(?:\s|%20)",
    r"BEGIN(?:[ +]|%20)VSYNC(?:[ +]|%20)BACKUP",
    r"(?:^|key=)\s*(?:[A-Za-z0-9+/]|%2[BF]){43}(?:=|%3D)\s*(?:&|$)",  # the bare secret of a cluster key
    # The first bytes of each kind of key file, and of a backup, in base64, as in a Kubernetes secret.
    r"dnN5bmMgY2xpZW50|IyB2c3luYyBj|dnN5bmMta2V5|IyBXcml0dGVu|LS0tLS1CRUdJ|IyBBIGJhY2t1",
)
_LONGEST_NAME = 255  #: of a file
_SHORTEST_SECRET = 32


def is_pasted_key(text: str) -> bool:
    """True if the text contains a client key, a key list, a cluster key or a backup, and is not a file's name."""
    return re.search("|".join(_SIGNS), text) is not None and not os.path.exists(text)


def may_be_secret(path: str) -> bool:
    """True if no such file exists, and the path may be a file's contents, even in a form that has no known sign."""
    is_unlike_a_path = len(path.strip().splitlines()) > 1 or len(path) > _LONGEST_NAME
    return is_pasted_key(path) or (is_unlike_a_path and not os.path.exists(path))


def quotes_secret(message: str, arguments: Iterable[str]) -> bool:
    """True if the message contains part of a secret that is among the arguments of a command."""
    secrets = filter(is_pasted_key, arguments)
    return any(piece in message for secret in secrets for piece in re.findall(r"[A-Za-z0-9+/]{16}", secret))


def without_secrets(message: str, arguments: Iterable[str]) -> str:
    """Return an error message without the arguments of its command that may be a join secret."""
    for argument in sorted(arguments, key=len, reverse=True):
        if len(argument) >= _SHORTEST_SECRET and not os.path.exists(argument):
            message = message.replace(argument, "[hidden]").replace(repr(argument)[1:-1], "[hidden]")
    return message
