"""The verbs of the service ``states``, and the shapes of their arguments. ``docs/ipc.md`` says what they mean."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from vsync.errors import RequestFailed
from vsync.helpers.shapes import COUNT, either, fits
from vsync.services.groups.service import NAME_LIMIT
from vsync.services.states.messages import PLACE, is_list_of_bytes
from vsync.types.views import MAX_MESSAGE

_VERSION, _PERMISSIONS = range(1 << 31), either(None, range(0o600, 0o1000))
_WITHOUT_NAME = ("ls", "accept_loss")


def _is_id(value: object) -> bool:
    return type(value) is bytes and 0 < len(value) <= 16


def _is_piece(value: object) -> bool:
    return type(value) is bytes and 0 < len(value) <= MAX_MESSAGE


#: An argument that fits ``None`` may be omitted.
_ARGUMENTS: Mapping[str, Mapping[str, Any]] = {
    "follow": {
        "writer": _is_id, "generation": either(None, PLACE), "reloads": either(None, COUNT),
        "index": either(None, COUNT), "avoid": either(None, _is_id), "permissions": _PERMISSIONS,
        "files": either(None, [COUNT]), "used": either(None, [(str, PLACE)]),
    },
    "block": {"key": bytes},
    "sync": {},
    "write": {"serial": COUNT, "seen": COUNT, "version": _VERSION, "writes": is_list_of_bytes},
    "verdict": {
        "index": COUNT, "seen": COUNT, "raised": lambda value: fits(value, [COUNT]) and len(value) <= 10_000,
        "text": lambda value: type(value) is str and len(value) <= 300,
    },
    "claim": {"upload": _is_id, "permissions": _PERMISSIONS},
    "abandon": {"upload": _is_id},
    "piece": {"upload": _is_id, "number": COUNT, "data": _is_piece},
    "seal": {"upload": _is_id, "pieces": COUNT, "base": COUNT},
    "begin": {"upload": _is_id, "pieces": COUNT, "extra": COUNT, "version": _VERSION, "since": PLACE},
    "resume": {},
    "delete": {"generation": either(None, PLACE)},
    "discard": {},
    "ls": {"after": either(None, str)},
    "accept_loss": {},
}  # fmt: skip


def checked_name(verb: str, args: Mapping[str, Any]) -> str:
    """Return the name of the state that a request is about, if any. Raises ``RequestFailed`` for a wrong one."""
    if verb not in _ARGUMENTS:
        raise RequestFailed("unknown_verb", f"the service states supports {', '.join(_ARGUMENTS)}, not {verb!r}")
    for key, shape in _ARGUMENTS[verb].items():
        if not fits(args.get(key), shape):
            raise RequestFailed("invalid", f"the argument {key} of {verb} is missing or wrong")
    if verb in _WITHOUT_NAME:
        return ""
    name = args.get("group")
    if type(name) is not str or not 0 < len(name.encode()) <= NAME_LIMIT:
        raise RequestFailed("invalid", f"the name of a state must be 1..{NAME_LIMIT} bytes of text")
    return name
