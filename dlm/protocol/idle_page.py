"""The idle page: how a node takes back a cached lock without its client, which may be stopped or busy.

Each cached lock has a *slot* of two words in the memory that its session shares with the node:

* the node's word is the number of the lock as long as the client may use it again;
* the client's word is that number as long as the lock is idle.

Each side writes its own word and then reads the other. So at least one sees what the other does, and a lock is
never taken back and used again. Both may see it. Then the node counts the lock as used, and the client releases it.

The words are numbers of locks, not bits, so what an earlier lock has left in a slot means nothing.

The node's word is the negative number of a lock, cached or not, that was broken (``dlm.node.locks.taken_locks``).
"""

from __future__ import annotations

from vsync.helpers.shared_words import SHARED_WORDS, SharedMemory

__all__ = [
    "SLOTS", "begin_use", "end_use", "is_idle", "mark_broken", "occupant", "occupants", "offer", "present_use",
    "take_back",
]  # fmt: skip

SLOTS = SHARED_WORDS // 2  #: the node's words come first
_USES = 1 << 11  #: more than one grant has fencing tokens


# -- the client


def begin_use(page: SharedMemory, serial: int, use: int, now: int) -> bool:
    """Use an idle lock for the ``use``-th time since its grant. If this returns ``False``, release it instead."""
    slot = serial % SLOTS
    return page.write_then_read(SLOTS + slot, -(now * _USES + use), slot) == serial


def end_use(page: SharedMemory, serial: int) -> bool:
    """Make a lock idle. If this returns ``False``, release it."""
    slot = serial % SLOTS
    return page.words[slot] == serial and page.write_then_read(SLOTS + slot, serial, slot) == serial


def occupant(page: SharedMemory, serial: int) -> int:
    """Return the number of the cached lock that has the slot of this one; 0 if there is none."""
    return page.words[serial % SLOTS]


# -- the node


def offer(page: SharedMemory, serial: int) -> None:
    """Let the client cache a lock that it has just requested. The lock begins in use."""
    slot = serial % SLOTS
    page.words[SLOTS + slot] = 0
    page.words[slot] = serial


def take_back(page: SharedMemory, serial: int) -> bool:
    """Forbid further uses of a lock. Return ``True`` if it is idle: then the node releases it, else the client."""
    slot = serial % SLOTS
    return page.words[slot] == serial and page.write_then_read(slot, 0, SLOTS + slot) == serial


def mark_broken(page: SharedMemory, serial: int) -> None:
    """Let the client see without a message that a lock is lost. No cached lock may have the slot."""
    page.words[serial % SLOTS] = -serial


def occupants(page: SharedMemory) -> list[int]:
    """Return the numbers of all cached locks, and the marks."""
    return list(filter(None, page.words[:SLOTS]))


def is_idle(page: SharedMemory, serial: int) -> bool:
    """True if the lock is idle. That may change at any moment, so it is only a hint."""
    return page.words[SLOTS + serial % SLOTS] == serial


def present_use(page: SharedMemory, serial: int) -> tuple[int, int]:
    """Return when the present use of a lock began, and how many came before it; (0, 0) for the first."""
    return divmod(max(0, -page.words[SLOTS + serial % SLOTS]), _USES)
