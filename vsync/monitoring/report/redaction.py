"""Keeps secrets out of a report.

A value of the configuration is shown only if its key is known to be harmless, as a password may stand under a
misspelt key. What is hidden there is also taken out of every other text.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping
from typing import Any

from vsync.helpers.json_output import with_texts

HIDDEN = "***"
SHORTEST = 4  #: shorter values are not looked for in other texts, as they are everywhere

_HARMLESS = re.compile(
    r"name|id|address|addresses|votes|listen|transport|mtu|policy|wait_for_all|auto_tie_breaker|unsafe|socket"
    r"|state_dir|runtime_dir|recorder_mb|history|log_\w+|owner|group|mode|answer|fencing|recovery|value_limit"
    r"|agent|action|retries|\w+_ms|\w+_s"
)
#: Hidden in the configuration, but not in other texts: a plug is often named like its node.
_COMMON = re.compile(r"ip|ipaddr|ipport|plug|port|username|login|type|method")
_KEYS = ("key", "next_key", "previous_key")
_ALWAYS = (
    r"[A-Za-z0-9+/]{43}=",  # a cluster key
    r"""(?<![\w'"])b'(?!s )(?:\\+.|[^'\\\n])*+'""",  # an exception may quote a message
    r"""(?<=[( ])b\\?"(?![,:}\]\n]).*?'.*?"(?=[),\s\\"]|$)""",  # one with an apostrophe in it
    r"(?<=Z-crash-)[a-z0-9-]+",  # the name of a recording quotes the exception
)


class Redaction:
    """``config`` is the configuration as it may be shown."""

    def __init__(self, tables: Mapping[str, Any]) -> None:
        self._secrets: set[str] = set()
        self.config = self._shown(tables, ())
        forms = sorted({form for secret in self._secrets for form in _forms(secret)}, key=len, reverse=True)
        patterns = [rf"\b{form}\b" if form.isdecimal() else re.escape(form) for form in forms]
        self._pattern = re.compile("|".join([*patterns, *_ALWAYS]))

    def clean(self, text: str) -> str:
        """Return the text without secrets."""
        return self._pattern.sub(HIDDEN, text)

    def _shown(self, value: Any, path: tuple[str, ...]) -> Any:
        if isinstance(value, Mapping):
            return {key: self._shown(each, (*path, key)) for key, each in value.items()}
        if isinstance(value, list):
            return [self._shown(each, path) for each in value]
        key_file = path[:-1] == ("cluster",) and path[-1] in _KEYS and re.search(r"^/|\.key$", str(value))
        if isinstance(value, bool) or key_file or ("options" not in path and _HARMLESS.fullmatch(path[-1])):
            return value
        if len(str(value)) >= SHORTEST and not _COMMON.fullmatch(path[-1]):
            self._secrets.add(str(value))
        return HIDDEN


def _forms(secret: str) -> Iterable[str]:
    """Return how a text looks in messages and in JSON."""
    for text in (secret, repr(secret)[1:-1], repr(f'{secret}"')[1:-2]):
        yield from (text, json.dumps(text)[1:-1])


def to_json(value: Any, indent: int | None = 1) -> str:
    """Return JSON in which bytes, which are the data of users, appear as their number."""

    def plain(other: object) -> str:
        return f"({len(other)} bytes)" if isinstance(other, bytes | bytearray) else str(other)

    return json.dumps(with_texts([value])[0], indent=indent, default=plain) + "\n"
