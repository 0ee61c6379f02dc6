"""Recognises a key that a user has given in place of a path or a URL, so that no error message quotes it."""

from __future__ import annotations

import os
import re

__all__ = ["PASTED_KEY", "is_pasted_key"]

#: The end of the error message, after the name of the setting.
PASTED_KEY = "contains a key, not a path; save the key in a file with permissions 0600, and give that file's path"

_SIGNS = (
    r"PRIVATE(?:[ +]|%20)KEY-----",
    r"MC4CAQAw",  # the beginning of every Ed25519 private key in PEM
    r"vsync-key-1(?:\s|%20)",
    r"(?:^|key=)\s*(?:[A-Za-z0-9+/]|%2[BF]){43}(?:=|%3D)\s*(?:&|$)",  # the bare secret of a cluster key
    # The first bytes of each kind of key file in base64, as in a Kubernetes secret.
    r"dnN5bmMgY2xpZW50|IyB2c3luYyBj|dnN5bmMta2V5|IyBXcml0dGVu|LS0tLS1CRUdJ",
)


def is_pasted_key(text: str) -> bool:
    """True if the text contains a client key, a key list or a cluster key, and is not the name of a file."""
    return re.search("|".join(_SIGNS), text) is not None and not os.path.exists(text)
