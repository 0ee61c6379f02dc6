"""What a lock tells its observers: a leader's identity, or the *label* of a registration or a shard.

The identity is written into the value block by the grant. Many locks share the name of a registry, so each has a
label of its own. In messages and snapshots it follows the name of the lock's program, in one field: the
*signature*. Every rule that copies a lock therefore copies its label, even at a node that knows no labels.
"""

from __future__ import annotations

from struct import Struct

LEADER_HEAD = Struct(">QIQ")  #: of a leader's value block: term, node and session. The identity follows
MAX_LABEL = 1200  #: bytes
MAX_REGISTRATIONS = 2000  #: on one name

SEPARATOR = "\0"  #: No name of a program contains it.


def signed(program: str, label: str | None) -> str:
    """Return the signature of a lock."""
    return f"{program}{SEPARATOR}{label}" if label else program


def program_in(signature: str) -> str:
    """Return the name of the program, without the label."""
    return signature.partition(SEPARATOR)[0]


def label_in(signature: str) -> str:
    """Return the label; it is empty if there is none."""
    return signature.partition(SEPARATOR)[2]
