"""TOML as people and their editors write it, within limits of size and depth."""

from __future__ import annotations

import errno
import re
import tomllib
import unicodedata
from typing import Any

from vsync.errors import ConfigError
from vsync.helpers.files import decode_text, read_file

MAX_MIB = 4
MAX_DEPTH = 32
_TOO_DEEP = f"has tables or lists nested more than {MAX_DEPTH} deep: remove them, because no setting uses them"
_TOO_LARGE = "has a whole number of more than 128 bits: correct it, because no setting is that large"
# Looked for before parsing, as the parser's time and memory grow with the square of the parts of a key.
_DEEP_KEY = rf"""(?:\.[ \t]*+(?:[\w-]++|"(?:[^"\\\n]|\\.)*+"|'[^'\n]*+')[ \t]*+){{{MAX_DEPTH}}}"""
# Dots in strings and comments belong to no key. A string may lack its end, so that no text is searched twice.
_SKIPPED = (
    r'"""(?:[^"\\]|\\[\s\S]|"(?!""))*+"{0,5}',
    r"'''(?:[^']|'(?!''))*+'{0,5}",
    r'"(?:[^"\\\n]|\\.)*+"?',
    r"'[^'\n]*+'?",
    r"#.*",
)
_DEEP_OR_SKIPPED = re.compile("|".join((f"({_DEEP_KEY})", *_SKIPPED)))


def read_toml(file: str) -> dict[str, Any]:
    """Return the tables of a file. Raises ``ConfigError``."""
    try:
        return parse_toml(decode_text(read_file(file, MAX_MIB)))
    except OSError as e:
        denied = isinstance(e, PermissionError)
        rights = "correct its owner and permissions, or run as a different user"
        remedy = rights if denied else "specify the correct file with --config"
        why = e.strerror if e.errno == errno.EILSEQ else f"{e.strerror}; {remedy}"  # that has its own remedy
        raise ConfigError(f"{file}: cannot be read: {why}") from e
    except ValueError as e:
        raise ConfigError(f"{file}: {e}") from e


def parse_toml(text: str) -> dict[str, Any]:
    """Return the tables of a text. Raises ``ValueError`` with a sentence that lacks its subject."""
    if any(found[1] for found in _DEEP_OR_SKIPPED.finditer(text)):
        raise ValueError(_TOO_DEEP)
    try:
        tables = tomllib.loads(text)
    except tomllib.TOMLDecodeError as e:
        raise ValueError(f"is not valid TOML: {e}{_invisible_character(text, str(e))}") from e
    except RecursionError:
        raise ValueError(_TOO_DEEP) from None
    except ValueError:  # more digits than Python converts
        raise ValueError(_TOO_LARGE) from None
    _check(tables, 0)
    return tables


def _invisible_character(text: str, message: str) -> str:
    """Name the character at the position of an error, if people cannot see it. The line may contain a secret."""
    if (at := re.search(r"\(at line (\d+), column (\d+)\)$", message)) is None:
        return ""
    found = text.replace("\r\n", "\n").split("\n")[int(at[1]) - 1][int(at[2]) - 1 :][:1]
    if found.isprintable() or found == "\t":
        return ""
    name = f"U+{ord(found):04X} {unicodedata.name(found, '')}".strip()
    return f"; that position has the invisible character {name}, so delete it or replace it by a plain space"


def _check(value: object, depth: int) -> None:
    if depth > MAX_DEPTH:
        raise ValueError(_TOO_DEEP)
    if isinstance(value, int) and value.bit_length() > 128:
        raise ValueError(_TOO_LARGE)
    if isinstance(value, dict | list):
        for each in value.values() if isinstance(value, dict) else value:
            _check(each, depth + 1)
