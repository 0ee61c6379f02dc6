"""The part of ``vsync report`` that is about locks."""

from __future__ import annotations

from contextlib import closing

import dlm

SPACES = 50
NAMES = 1000  #: of each lockspace


def locks_without_values(url: str) -> dict[str, object]:
    """Return lockspaces, unfinished failures and locks. Of a value block only the length is given."""
    with closing(dlm.connect(url, name="vsync report", create=False)) as locks:
        spaces, failures = locks.spaces(), locks.failures()
    return {
        "spaces": [{**space.to_json(), **_locks(url, space.name)} for space in spaces[:SPACES]],
        "more_spaces": len(spaces) > SPACES,
        "failures": [failure.to_json() for failure in failures],
    }


def _locks(url: str, space: str) -> dict[str, object]:
    try:
        with closing(dlm.connect(url, name="vsync report", space=space, create=False)) as locks:
            found = locks.ls(limit=NAMES + 1)
    except dlm.DLMError as error:
        return {"error": str(error)}
    rows = [{**each.to_json(), "value": f"({len(each.value or b'')} bytes)"} for each in found[:NAMES]]
    return {"listed": rows, "more_names": len(found) > NAMES}
