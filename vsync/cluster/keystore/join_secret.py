"""The join secret: a text that all hosts of a cluster share, and by which they recognise each other.

The text is used only to derive a key. No error message quotes it.
"""

from __future__ import annotations

import hashlib
import os
import re
from collections.abc import Mapping
from typing import Any, NamedTuple

from vsync.errors import ConfigError
from vsync.helpers.files import as_text, read_file
from vsync.transport.cluster_key import KEY_BYTES, ClusterKey

VARIABLE = "VSYNC_SECRET"
#: Anybody who reaches a join port sees a public key that is derived from the secret, and can test guesses with it.
SHORTEST = 32
FEWEST_DIFFERENT = 8
_CREATE = "create one with: openssl rand -hex 32"
TAKEN_LITERALLY = (
    "the cluster's join secret is the whole text that was given, with its path, variable or comment, so it may be "
    f"easy to guess; replace it with vsync autopilot set, and {_CREATE}"
)

_COMMENT = re.compile(r"(?m)(?:^|[ \t])(?:#|; |// ).*$|^---$")
_ASSIGNMENT = re.compile(rf"(?im)^(?:export +)?{VARIABLE} *(?:: *[>|]-?((?:\n[\w+/=-]+$)+)|[=:](.*))")
#: These are narrow, so that the output of a password generator, which may have any punctuation, rarely matches.
_SLIPS = {
    "an unexpanded variable": r"^\$\w+(?:$|[/;])|^\$[({]|\$\{\w+\}|^`.*`$|^%\w+%$|^\{\{|\{\{ |^<.*>$",
    "a path or a URL": r"^(?=[\w.~/:@ -]+$)(?=.*/)(?:.*[.~:_-]|[^A-Z]*$|.*(?i:secret|vsync))|^\w+://|^[A-Za-z]:\\\w+\\"
    r"|^arn:|^[\w.-]+\.(?:txt|secret|key|env|ya?ml)$",
    "part of a different file": r"""^(?:export )?(?:[A-Z_]{6,}|(?i:[\w.-]*(?:secret|token|password|key)\w*))"""
    r"""["']? *[=:] *[^=]|^\{\s*["']|^\[["']|^ENC\[|-----BEGIN""",
}


class JoinSecret(NamedTuple):
    """What a text means. Release 0.4.0 took every text literally, and its clusters must still admit their hosts."""

    key: ClusterKey  #: equal to ``literal`` if there is a ``slip``
    literal: ClusterKey | None = None  #: the key of 0.4.0, unless the text is just a secret
    slip: str = ""  #: why the text must not become the secret of a cluster

    def key_for(self, autopilot: Mapping[str, Any]) -> ClusterKey:
        """Return the key to set in a cluster with this listing of its autopilot. Raises ``ConfigError``.

        The text that a cluster has already changes nothing, and a revoked text remains revoked.
        """
        is_known = self.literal and self.literal.fingerprint in (autopilot["secret"], *autopilot["revoked"])
        if self.literal and is_known and self.key.fingerprint != autopilot["secret"]:
            return self.literal
        if self.slip and not is_known:
            raise ConfigError(self.slip)
        return self.key


def parse_secret(text: str, source: str) -> JoinSecret:
    """Return what this text means. ``source`` names it in errors. Raises ``ConfigError``.

    Whitespace and enclosing quotes do not count, because editors and deployment tools add and remove them. Nor do
    comments, and the rest of a ``.env`` or YAML file that sets the variable.
    """
    text = text.removeprefix("\ufeff")
    meant = _COMMENT.sub("", "\n".join(line.strip() for line in text.splitlines())).strip()
    values = {_bare(block or line) for block, line in _ASSIGNMENT.findall(meant)}
    meant = _bare(min(values) if len(values) == 1 else meant)
    if text.strip() and not meant and not values:
        flaw = "is only a comment"
    else:
        flaw = "is set more than once" if len(values) > 1 else _slip(meant) or _weakness(meant)
    slip = flaw and f"the join secret in {source} {flaw}; {_CREATE}"
    literal = None if _weakness(text) else _key(text)
    if not slip:
        return JoinSecret(key := _key(meant), None if literal == key else literal)
    if literal is None:
        raise ConfigError(slip)
    return JoinSecret(literal, literal, slip)


def _slip(text: str) -> str:
    if os.path.exists(text):
        return "is a path, not the secret itself"
    kind = next((kind for kind, pattern in _SLIPS.items() if re.search(pattern, text)), "")
    if kind:
        return f"looks like {kind}, not like the secret itself"
    *full, last = pieces = text.split() or [""]
    is_phrase = "\n" not in text and max(map(len, pieces)) < SHORTEST
    alphabet = r"[0-9a-fA-F]+" if re.fullmatch(r"[0-9a-fA-F]{32,}", pieces[0]) else r"[\w+/-]*=*"
    is_wrapped = all(len(piece) == len(pieces[0]) >= len(last) for piece in full)
    if full and not is_phrase and not (is_wrapped and re.fullmatch(alphabet, "".join(pieces))):
        return "has other text beside it that is not marked as a comment with #"
    return ""


def _weakness(text: str) -> str:
    secret = _squeezed(text)
    if not re.fullmatch(r"[!-~]*", secret):
        return "has characters that are not printable ASCII"
    if len(secret) < SHORTEST or len(set(secret)) < FEWEST_DIFFERENT:
        return f"must have at least {SHORTEST} random characters"
    return ""


def _squeezed(text: str) -> str:
    return "".join(text.split()).strip("\"'")


def _key(text: str) -> ClusterKey:
    digest = hashlib.blake2b(_squeezed(text).encode(), person=b"join secret", digest_size=KEY_BYTES)
    return ClusterKey(digest.digest())


def read_secret(file: str | os.PathLike[str] | None, option: str) -> JoinSecret:
    """Return the secret in this file, or else in the environment. Raises ``ConfigError``.

    ``option`` is the name by which the user gives the file. Errors do not quote the path, as it may be the secret.
    """
    if file is None:
        if not os.environ.get(VARIABLE):
            through_sudo = f" and use sudo --preserve-env={VARIABLE}" if "SUDO_USER" in os.environ else ""
            remedy = f"set {VARIABLE}{through_sudo}, or specify {option}"
            raise ConfigError(f"the join secret is missing; {remedy}; {_CREATE}")
        return parse_secret(os.environ[VARIABLE], VARIABLE)
    try:
        raw = read_file(file, 1)
    except (OSError, ValueError) as e:
        why = e.strerror if isinstance(e, OSError) else "that is not a path"
        remedy = f"specify the path of a file that contains the secret, or put the secret itself into {VARIABLE}"
        raise ConfigError(f"the file of {option} cannot be read: {why}; {remedy}") from None
    try:
        text = as_text(raw)
    except OSError as e:  # the file exists, so its path is not the secret
        raise ConfigError(f"{os.fspath(file)}, the file of {option}, cannot be read: {e.strerror}") from None
    return parse_secret(text, f"the file of {option}")


def _bare(text: str) -> str:
    """Return a value without the white space, quotes and byte order mark that ``.env`` files leave around it.

    The keys of join secrets depend on exactly these characters.
    """
    return text.strip(" \t\r\n\v\f\u00a0\ufeff\"'")
