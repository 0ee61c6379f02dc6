"""What tools read from the labels of registrations and shards. A client may write any label, so nothing raises."""

from __future__ import annotations

import json
from contextlib import suppress
from typing import Any

MAX_ID = 64  #: characters that tools use


def fields_in(label: str) -> dict[str, Any]:
    """Return the fields of a registration's label, such as ``data``. Any other label has none."""
    with suppress(ValueError, RecursionError):
        match json.loads(label, parse_constant=str):
            case {"id": str(name)} as fields if name and name.isprintable():
                return dict(fields)
    return {}


def id_in(label: str) -> str:
    """Return the id of a registration. The label of a shard is nothing but the id of its worker's registration."""
    return str(fields_in(label).get("id", label))[:MAX_ID]
