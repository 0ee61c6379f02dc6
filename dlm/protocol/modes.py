"""The six lock modes, the flags of requests, and the tables that belong to them. docs/modes.md explains them.

Modes are small integers, from NL=0 to EX=5; ``NONE`` (-1) stands for "no lock yet". PR and CW are equally strong,
but neither includes the other. So a change between them is neither up nor down, but a *middle conversion*.
"""

from __future__ import annotations

__all__ = [
    "ALTCW", "ALTERNATIVES", "ALTMODE", "ALTPR", "CACHE", "CANCEL", "COMPATIBLE", "CONFLICTING", "CONVDEADLK",
    "CONVERT", "CR", "CW", "DEMOTED", "EX", "EXPEDITE", "FORCEUNLOCK", "HEADQUE", "IVVALBLK", "MAX_FENCES",
    "MODES", "NAMES", "NL", "NODLCKBLK", "NODLCKWT", "NONE", "NOORDER", "NOQUEUE", "NOQUEUEBAST", "NOTIFY",
    "ORPHAN", "PARTY", "PERMIT", "PERSISTENT", "PR", "PUBLIC", "PW", "QUECVT", "QUECVT_FROM", "READS", "TIMEOUT",
    "VALBLK", "VALNOTVALID", "VALUE_DIRECTION", "WRITES", "fences_flag", "fences_of", "is_down", "is_middle",
]  # fmt: skip

NONE = -1
NL, CR, CW, PR, PW, EX = range(6)
MODES = (NL, CR, CW, PR, PW, EX)
NAMES = ("NL", "CR", "CW", "PR", "PW", "EX")

# Flags, with the bit values of dlmconstants.h.
NOQUEUE = 0x1
CANCEL = 0x2
CONVERT = 0x4
VALBLK = 0x8
QUECVT = 0x10
IVVALBLK = 0x20
CONVDEADLK = 0x40
PERSISTENT = 0x80
NODLCKWT = 0x100
NODLCKBLK = 0x200
EXPEDITE = 0x400
NOQUEUEBAST = 0x800
HEADQUE = 0x1000
NOORDER = 0x2000
ORPHAN = 0x4000
ALTPR = 0x8000
ALTCW = 0x10000
FORCEUNLOCK = 0x20000
TIMEOUT = 0x40000  #: of a cancel: the time-out of the request is over
PERMIT = 0x80000  #: not in libdlm: the request waits for a permit (``dlm.table.grants.permits``)
PARTY = 0x100000  #: not in libdlm: the request waits at a barrier (``dlm.table.grants.barriers``)
PUBLIC = 0x200000  #: not in libdlm: all members have the lock, for its observers (docs/design/observing.md)
NOTIFY = 0x1000000  #: not in libdlm: the session wants blocking callbacks (there a BAST function says so)
CACHE = 0x2000000  #: not in libdlm: the client may keep the released lock (``dlm.table.grants.resource``)
_FENCES = 26  #: four bits from here on: the number of fencing tokens to come with the grant, as a power of two
MAX_FENCES = 1024

# Flags of an outcome.
DEMOTED = 0x1  #: the conversion gave up its old mode while it waited (CONVDEADLK)
VALNOTVALID = 0x2  #: the value block is not valid
ALTMODE = 0x4  #: granted in the mode of ALTPR or ALTCW, not in the one asked for

#: ``COMPATIBLE[held][asked]``; symmetric.
COMPATIBLE: tuple[tuple[bool, ...], ...] = (
    (True, True, True, True, True, True),
    (True, True, True, True, True, False),
    (True, True, True, False, False, False),
    (True, True, False, True, False, False),
    (True, True, False, False, False, False),
    (True, False, False, False, False, False),
)

#: ``CONFLICTING[asked]``: the modes that no other lock may hold.
CONFLICTING: tuple[tuple[int, ...], ...] = tuple(
    tuple(held for held in MODES if not COMPATIBLE[held][asked]) for asked in MODES
)

#: ``QUECVT_FROM[held]``: the modes to which a conversion may have QUECVT.
QUECVT_FROM: tuple[tuple[int, ...], ...] = (
    (CR, CW, PR, PW, EX),
    (CW, PR, PW, EX),
    (PR, PW, EX),
    (CW, PW, EX),
    (EX,),
    (),
)

#: Flags, and the modes that they allow instead of the requested one, in this order.
ALTERNATIVES = ((ALTPR, PR), (ALTCW, CW))

READS, WRITES = "R", "W"

#: ``VALUE_DIRECTION[old][new]``: whether a change of the granted mode reads the value block, writes it, or neither.
#: The last row is that of a new request, as its old mode is NONE.
VALUE_DIRECTION = ("RRRRRR", ".RRRRR", "..RRRR", "...RRR", "WWWWWR", "WWWWWW", "RRRRRR")


def fences_flag(count: int) -> int:
    """Return the flag bits that ask for ``count`` fencing tokens, a power of two."""
    return (count.bit_length() - 1) << _FENCES


def fences_of(flags: int) -> int:
    """Return how many fencing tokens a request asks for; the default is 1."""
    return min(1 << (flags >> _FENCES & 15), MAX_FENCES)


def is_middle(old: int, new: int) -> bool:
    """True if the conversion is between PR and CW."""
    return (old == PR and new == CW) or (old == CW and new == PR)


def is_down(old: int, new: int) -> bool:
    """True if it is a conversion to a lower mode, which can always be granted at once."""
    return new < old and not is_middle(old, new)
