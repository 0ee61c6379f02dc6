"""The suspended locks of a name. They hinder nobody, so listings leave them out, but they are not lost."""

from __future__ import annotations

import dlm
from dlm.client.session import inspection
from dlm.client.session.flows import run
from dlm.types.names import name_bytes
from vsync.helpers.text import as_word, process_text


def suspended_locks(locks: dlm.Client, name: str) -> list[dlm.Holder]:
    """Return the locks on ``name`` that their programs can still resume."""
    return run(inspection.suspended(locks, name_bytes(name)))


def owner_of(lock: dlm.Holder) -> str:
    """Return the process of a lock that belongs to no node."""
    return process_text(lock.pid, as_word(lock.program or "?"))


def describe(name: str, lock: dlm.Holder) -> str:
    """Return what ``dlm show`` says about one of them."""
    what = f"{owner_of(lock)}, {lock.mode.name if lock.mode is not None else '?'}, fence {lock.fence}"
    return f"{name!r} is suspended for {what}: the program can resume it until a conflicting request arrives"
