"""The suspended locks of a name. They hinder nobody, so listings leave them out, but they are not lost."""

from __future__ import annotations

import dlm
from dlm.session.flows import blocking
from dlm.types.names import name_bytes
from vsync.helpers.text import as_word, process_text


@blocking
async def suspended_locks(locks: dlm.Client, name: str) -> list[dlm.Holder]:
    """Return the locks on ``name`` that their programs can still resume."""
    key = name_bytes(name)
    summary = await locks.call("summary", {"name": key}, key)
    return list(map(dlm.Holder.from_row, summary.get("suspended", ())))


def owner_of(lock: dlm.Holder) -> str:
    """Return the process of a lock that belongs to no node."""
    return process_text(lock.pid, as_word(lock.program or "?"))


def describe(name: str, lock: dlm.Holder) -> str:
    """Return what ``dlm show`` says about one of them."""
    what = f"{owner_of(lock)}, {lock.mode.name if lock.mode is not None else '?'}, fence {lock.fence}"
    return f"{name!r} is suspended for {what}: the program can resume it until a conflicting request arrives"
