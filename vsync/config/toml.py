"""TOML as people and their editors write it, within limits of size and depth."""

from __future__ import annotations

import re
import tomllib
import unicodedata
from typing import Any

from vsync.errors import ConfigError
from vsync.helpers.files import read_file
from vsync.helpers.text import one_line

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
_PLACE = re.compile(r"\(at line (\d+), column (\d+)\)$")


def read_toml(file: str) -> dict[str, Any]:
    """Return the tables of a file. A byte order mark is skipped. Raises ``ConfigError``."""
    try:
        text = read_file(file, MAX_MIB).decode().removeprefix("\ufeff")
        return parse_toml(re.sub(r"\r\n?", "\n", text))
    except OSError as e:
        denied = isinstance(e, PermissionError)
        rights = "correct its owner and permissions, or run as a different user"
        remedy = rights if denied else "specify the correct file with --config"
        raise ConfigError(f"{file}: cannot be read: {e.strerror}; {remedy}") from e
    except UnicodeDecodeError as e:
        raise ConfigError(f"{file}: is not UTF-8 text ({e.reason} at byte {e.start}); save it as UTF-8") from e
    except ValueError as e:
        raise ConfigError(f"{file}: {e}") from e


def parse_toml(text: str) -> dict[str, Any]:
    """Return the tables of a text. Raises ``ValueError`` with a sentence that lacks its subject."""
    if any(found[1] for found in _DEEP_OR_SKIPPED.finditer(text)):
        raise ValueError(_TOO_DEEP)
    try:
        tables = tomllib.loads(text)
    except tomllib.TOMLDecodeError as e:
        raise ValueError(f"is not valid TOML: {e}{_odd_character(text, str(e))}") from e
    except RecursionError:
        raise ValueError(_TOO_DEEP) from None
    except ValueError:  # more digits than Python converts
        raise ValueError(_TOO_LARGE) from None
    _check(tables, 0)
    return tables


def _check(value: object, depth: int) -> None:
    if depth > MAX_DEPTH:
        raise ValueError(_TOO_DEEP)
    if isinstance(value, int) and value.bit_length() > 128:
        raise ValueError(_TOO_LARGE)
    if isinstance(value, dict | list):
        for each in value.values() if isinstance(value, dict) else value:
            _check(each, depth + 1)


def _odd_character(text: str, error: str) -> str:
    """Name a character of the word at which the parser has stopped, if it is invisible or may look like another."""
    if place := _PLACE.search(error):
        rest = text.split("\n")[int(place[1]) - 1][int(place[2]) - 1 :]
        for c in re.split(r"[ \t#]", rest, maxsplit=1)[0]:
            if not c.isascii() or one_line(c) != c:
                return f"; found U+{ord(c):04X} ({unicodedata.name(c, 'a control code')}): retype that part"
    return ""
