"""The text that the commands of ``vsync`` and ``dlm`` print with ``--json``."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

SCHEMA = 2  #: the "v" of every JSON object
#: Fields with numbers of 63 bits: fencing tokens and ids of transactions. jq and JavaScript round above 2**53.
LARGE = frozenset({"fence", "xid"})
_NESTED = (dict, list, tuple)


def json_text(content: Mapping[str, Any], indent: int | None = None) -> str:
    """Return one object, with the version of its schema first. The fields of ``LARGE`` are strings."""
    return json.dumps(with_texts({"v": SCHEMA, **content}), indent=indent, default=_plain, check_circular=False)


def with_texts(value: Any) -> Any:
    """Return a copy of a list or dictionary in which the fields of ``LARGE`` are strings, at any depth."""
    if not isinstance(value, dict):
        return [with_texts(each) if isinstance(each, _NESTED) else each for each in value]
    found = {}
    for key, each in value.items():
        if key in LARGE and type(each) is int:  # a group may have such a name, too
            found[key] = str(each)
        else:
            found[key] = with_texts(each) if isinstance(each, _NESTED) else each
    return found


def _plain(value: object) -> str:
    return value.decode("utf-8", "backslashreplace") if isinstance(value, bytes) else str(value)
