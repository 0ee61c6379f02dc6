"""Reads the arguments of requests. Each function raises ``BadArgument`` with a sentence for people.

A request that is refused here has no other effect. ``rule`` names the rule that it breaks;
docs/design/lock-rules.md has them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, TypeVar

from dlm.protocol.labels import MAX_LABEL
from dlm.protocol.modes import (
    ALTCW,
    ALTPR,
    CACHE,
    CANCEL,
    CONVDEADLK,
    EX,
    EXPEDITE,
    FORCEUNLOCK,
    HEADQUE,
    IVVALBLK,
    MAX_FENCES,
    NAMES,
    NL,
    NODLCKBLK,
    NODLCKWT,
    NOORDER,
    NOQUEUE,
    NOQUEUEBAST,
    NOTIFY,
    ORPHAN,
    PERSISTENT,
    PR,
    QUECVT,
    QUECVT_FROM,
    VALBLK,
    fences_flag,
)

__all__ = [
    "FLAGS", "MAX_DELAY_MS", "MAX_NAME", "MAX_RECIPE_NAME", "MAX_SPACE_NAME", "MAX_VALUE_LIMIT", "PERMISSIONS",
    "PRIVATE_VALUE", "SMALL_VALUE", "VALUE_LIMIT", "BadArgument", "cached", "check_convert", "check_lock",
    "check_together", "check_unlock", "deadline", "fails", "fences", "flags", "label", "locks", "max_hold", "mode",
    "name", "number", "permissions", "prefix", "space", "split_by_size", "value", "value_limit",
]  # fmt: skip

#: Owners of requests that belong to no thread have numbers above those of threads. Deadlock detection assumes that
#: an owner needs everything that it waits for. That is wrong for a caller that needs one of several locks.
APART = 1 << 40
MAX_NAME = 300  #: bytes
MAX_RECIPE_NAME = 255  #: bytes; a recipe appends to it for the names of its locks
MAX_SPACE_NAME = 64  #: bytes
#: Bytes. A value block of this size is written even if memory is short: a job's record, a counter, a leader's name.
SMALL_VALUE = 128
PERMISSIONS = 0o660  #: the default of a lockspace
VALUE_LIMIT = 1024  #: the default of a lockspace, in bytes
MAX_VALUE_LIMIT = 1 << 16
PRIVATE_VALUE = VALUE_LIMIT  #: bytes; all nodes store a larger block, even if only one uses its name
MAX_DELAY_MS = 3_600_000  #: the longest lock delay of a lockspace
VALUES = 1 << 19  #: bytes of value blocks in one message that releases several locks

R = TypeVar("R")

#: The flags of a request by the name of their argument.
FLAGS = {
    "noqueue": NOQUEUE, "cancel": CANCEL, "valblk": VALBLK, "quecvt": QUECVT, "ivvalblk": IVVALBLK,
    "convdeadlk": CONVDEADLK, "persistent": PERSISTENT, "nodlckwt": NODLCKWT, "nodlckblk": NODLCKBLK,
    "expedite": EXPEDITE, "noqueuebast": NOQUEUEBAST, "headque": HEADQUE, "noorder": NOORDER, "orphan": ORPHAN,
    "altpr": ALTPR, "altcw": ALTCW, "forceunlock": FORCEUNLOCK, "blocking": NOTIFY, "cache": CACHE,
}  # fmt: skip
_WITH_CACHE = CACHE | NOQUEUE | VALBLK | NOTIFY  #: a cached lock takes no other flags


class BadArgument(Exception):
    """An argument that is not valid. ``code`` is the code of the refusal."""

    def __init__(self, text: str, rule: str = "", code: str = "invalid") -> None:
        super().__init__(text)
        self.rule = rule
        self.code = code


def cached(args: Mapping[str, Any], wanted: bool) -> Mapping[str, Any]:
    """Return the arguments of a request that left it to the node whether to cache the lock; ``wanted``: it does."""
    return {**args, "cache": True, "blocking": True} if wanted else {**args, "cache": False, "fences": 1}


def flags(args: Mapping[str, Any]) -> int:
    """Return the flags of a request as a bit set."""
    found = 0
    for word in args:
        if word in FLAGS and args[word]:
            found |= FLAGS[word]
    return found


def check_lock(args: Mapping[str, Any], asked: int, given: int) -> None:
    """Check the flags of a new request."""
    _no_trees(args)
    if given & ~_WITH_CACHE:
        _refuse(given & CANCEL, "E3", "the flag cancel is valid only for unlock")
        _refuse(given & QUECVT, "E4", "the flag quecvt is valid only for a conversion")
        _refuse(given & CONVDEADLK, "E4", "the flag convdeadlk is valid only for a conversion")
        _refuse(given & EXPEDITE and given & NOQUEUE, "E5", "expedite cannot be combined with noqueue")
        _refuse(given & EXPEDITE and asked != NL, "E5", "the flag expedite is valid only for mode NL")
    if given & CACHE:
        _refuse(asked < PR, "", "the flag cache is valid only for the modes PR, PW and EX")
        _refuse(given & ~_WITH_CACHE or not given & NOTIFY, "", "cache requires the flag blocking, and no others")


def check_together(given: int) -> None:
    """Check the flags of a multi-lock. It takes those that change no place in a queue."""
    wrong = given & ~(NOQUEUE | VALBLK | NODLCKWT | NODLCKBLK | NOTIFY)
    words = ", ".join(word for word, bit in FLAGS.items() if bit & wrong)
    _refuse(wrong, "", f"a multi-lock does not accept these flags: {words}")


def check_convert(args: Mapping[str, Any], held: int, asked: int, given: int) -> None:
    """Check the flags of a conversion from mode ``held``."""
    _no_trees(args)
    _refuse(given & CANCEL, "E3", "the flag cancel is valid only for unlock")
    _refuse(given & CONVDEADLK and given & NOQUEUE, "E4", "convdeadlk cannot be combined with noqueue")
    _refuse(given & EXPEDITE, "E5", "the flag expedite is valid only for a new request")
    _refuse(given & ORPHAN, "P3", "only a new request can adopt an orphan, not a conversion")
    _refuse(given & CACHE, "", "the flag cache is valid only for a new request")
    unfit = given & QUECVT and asked not in QUECVT_FROM[held]
    _refuse(unfit, "E9", f"quecvt is not valid for a conversion from {NAMES[held]} to {NAMES[asked]}")


def check_unlock(given: int) -> None:
    """Check the flags of an unlock or cancel."""
    _refuse(given & ~(CANCEL | VALBLK | IVVALBLK | FORCEUNLOCK), "E20", "a flag is not valid for unlock")
    _refuse(given & CANCEL and given & FORCEUNLOCK, "E20", "cancel cannot be combined with forceunlock")


def _refuse(wrong: object, rule: str, text: str) -> None:
    if wrong:
        raise BadArgument(text, rule)


def _no_trees(args: Mapping[str, Any]) -> None:
    for word in ("parent", "range"):
        if word in args and args[word] is not None:
            raise BadArgument(f"{word} locks are not supported", "E13", "not_supported")


def number(args: Mapping[str, Any], key: str, least: int, default: int | None = None) -> int:
    """Read a whole number of at least ``least``."""
    found = args.get(key, default)
    if type(found) is not int or not least <= found < 1 << 63:
        raise BadArgument(f"{key} must be a number of at least {least}, and below 2**63")
    return found


def fails(args: Mapping[str, Any]) -> bool:
    """True if the caller prefers an error to waiting for the primary component."""
    found = args.get("no_quorum", "wait")
    if found not in ("wait", "fail"):
        raise BadArgument("no_quorum must be 'wait' or 'fail'")
    return bool(found == "fail")


def fences(args: Mapping[str, Any], given: int) -> int:
    """Read how many fencing tokens a request wants, and return that as flag bits."""
    found = number(args, "fences", 1, 1)
    if found > MAX_FENCES or found & (found - 1) or (found > 1 and not given & CACHE):
        raise BadArgument(f"fences requires the flag cache, and must be a power of two of at most {MAX_FENCES}")
    return fences_flag(found)


def locks(args: Mapping[str, Any], most: int) -> list[tuple[bytes, int]]:
    """Read the names of a multi-lock, each with its mode; sorted by name."""
    rows = args.get("locks")
    if not isinstance(rows, list | tuple) or not 1 <= len(rows) <= most:
        raise BadArgument(f"locks must be a list of 1..{most} names and modes")
    found: dict[bytes, int] = {}
    for row in rows:
        if not isinstance(row, list | tuple) or len(row) != 2:
            raise BadArgument("locks must be a list of names and modes")
        one = {"name": row[0], "mode": row[1]}
        if (key := name(one)) in found:
            raise BadArgument("a multi-lock must not contain the same name twice")
        found[key] = mode(one)
    return sorted(found.items())


def deadline(args: Mapping[str, Any], now: int) -> int:
    """Return the time at which the request gives up (``timeout_us`` from now); 0 if it waits without limit."""
    timeout = number(args, "timeout_us", 0, 0)
    return now + timeout if timeout else 0


def max_hold(args: Mapping[str, Any]) -> int:
    """Read the hold limit of a new lock in µs; 0 if it has none. H5 says what does not go with it."""
    found = number(args, "max_hold_us", 0, 0)
    if found:
        _refuse(args.get("cache"), "", "a lock with max_hold cannot be cached: remove one of the two options")
        stays = flags(args) & (PERSISTENT | ORPHAN)
        _refuse(stays, "", "a persistent lock outlives its holder, so it cannot have max_hold: remove one of them")
    return found


def mode(args: Mapping[str, Any]) -> int:
    """Read one of the six modes."""
    found = args.get("mode")
    if type(found) is not int or not NL <= found <= EX:
        raise BadArgument("mode must be 0 (NL) .. 5 (EX)", "E1")
    return found


def name(args: Mapping[str, Any], most: int = MAX_NAME) -> bytes:
    """Read the name of a resource: any bytes, but not empty."""
    found = args.get("name")
    found = found.encode() if isinstance(found, str) else found
    if not isinstance(found, bytes) or not found:
        raise BadArgument(f"a name must have 1..{most} bytes", "E2")
    if len(found) > most:
        remedy = "shorten it, for example to its SHA-256 digest"
        raise BadArgument(f"the name has {len(found)} bytes, and the limit is {most}: {remedy}", "E2")
    return found


def prefix(args: Mapping[str, Any], key: str = "prefix") -> bytes:
    """Read the beginning of the names to list, or with ``after`` the name before them; may be empty or missing."""
    found = args.get(key, b"")
    found = found.encode() if isinstance(found, str) else found
    if not isinstance(found, bytes):
        raise BadArgument(f"{key} must be bytes")
    return found


def space(args: Mapping[str, Any]) -> str:
    """Read the lockspace; ``default`` if it is missing."""
    found = args.get("space", "default")
    if not isinstance(found, str) or not 1 <= len(found.encode()) <= MAX_SPACE_NAME or "\0" in found:
        raise BadArgument(f"space must be 1..{MAX_SPACE_NAME} bytes of text", "E11")
    return found


def value(args: Mapping[str, Any], limit: int) -> bytes | None:
    """Read the caller's value block, if there is one; ``limit`` is that of the lockspace."""
    found = args.get("value")
    if found is not None and (not isinstance(found, bytes) or len(found) > limit):
        raise BadArgument(f"value must be at most {limit} bytes, the value_limit of its lockspace", "E7")
    return found


def label(args: Mapping[str, Any]) -> str | None:
    """Read what a lock tells its observers, if anything."""
    found = args.get("label")
    if found is not None and (not isinstance(found, str) or not 0 < len(found.encode()) <= MAX_LABEL):
        raise BadArgument(f"label must be 1..{MAX_LABEL} bytes of text")
    return found


def permissions(args: Mapping[str, Any]) -> int:
    """Read who can open a lockspace, as the mode of a file."""
    found = number(args, "permissions", 0, PERMISSIONS)
    if found > 0o777:
        raise BadArgument("permissions must be 0 .. 0o777")
    return found


def value_limit(args: Mapping[str, Any]) -> int:
    """Read the length limit of the value blocks of a lockspace."""
    found = number(args, "value_limit", 1, VALUE_LIMIT)
    if found > MAX_VALUE_LIMIT:
        raise BadArgument(f"value_limit must be at most {MAX_VALUE_LIMIT} bytes")
    return found


def split_by_size(rows: Sequence[R], size: Callable[[R], int]) -> Iterator[list[R]]:
    """Split rows into as few portions as possible, each small enough for one message. Their order stays."""
    portion: list[R] = []
    left = VALUES
    for row in rows:
        left -= size(row)
        if left < 0 and portion:
            yield portion
            portion, left = [], VALUES - size(row)
        portion.append(row)
    if portion:
        yield portion
