"""How many locks of a name hold each mode, packed into one integer: a table can have millions of names.

The integer has a field for each mode. EX and PW exclude themselves, so their fields are small and the lowest: for a
name with one EX lock it is 1. The other fields have room for more locks than there can be.
"""

from __future__ import annotations

from dlm.protocol.modes import CONFLICTING, CR, CW, EX, NL, NONE, PR, PW

_FIELDS = {EX: (0, 4), PW: (4, 4), PR: (8, 24), CW: (32, 24), CR: (56, 24), NL: (80, 24)}  #: lowest bit, bits


def mask_of(mode: int) -> int:
    """Return the bits of the field of a mode."""
    start, bits = _FIELDS[mode]
    return (1 << bits) - 1 << start


#: What one lock adds to the integer, by its mode; ``UNITS[NONE]`` is 0.
UNITS = (*(1 << _FIELDS[mode][0] for mode in range(NL, EX + 1)), 0)

#: ``CONFLICTS[asked]``: the fields that must be empty, but for the lock's own part, if that mode is to be granted.
CONFLICTS = tuple(sum(mask_of(mode) for mode in modes) for modes in CONFLICTING)


def highest(held: int) -> int:
    """Return the highest mode that a lock holds, NONE if there is none."""
    return next((mode for mode in range(EX, NONE, -1) if held & mask_of(mode)), NONE)
