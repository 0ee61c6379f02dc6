"""Whether all members of a view know the present rules of the table.

Every member of a live ring does. But a lock recording can have views with a node of wire version 3 or older, and
its replay must apply the rules that held then. Nodes of release 0.2.0 also look for ``RULES_ASIDE``, and fall back
to the old rules if a member does not send it.
"""

from __future__ import annotations

from dlm.table.messages import TAG
from vsync.types import View

__all__ = ["RULES_ASIDE", "TOKENS_ASIDE", "all_know_pins", "all_know_rules", "all_read_tokens"]

RULES_ASIDE = 0x800 | TAG  #: in the commit token: this member knows the kinds from SPACE_SET_IN_VIEW on
TOKENS_ASIDE = 0xC00 | TAG  #: in the commit token: this member applies the fencing token that a KEEP carries


def all_know_rules(view: View) -> bool:
    """True if every member of this regular view speaks wire version 4."""
    return all(RULES_ASIDE in entry.announcements for entry in view.entries.values())


def all_read_tokens(view: View) -> bool:
    """True if a KEEP may carry a fencing token in this view. Members of release 0.2.0 would ignore it."""
    return all(TOKENS_ASIDE in entry.announcements for entry in view.entries.values())


def all_know_pins(view: View) -> bool:
    """True if every member applies PIN. That came with the same wire version as the fencing token in a KEEP."""
    return all_read_tokens(view)
