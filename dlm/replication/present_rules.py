"""Whether all members of a view know the present rules of the table.

Releases up to 0.2.0 do not, and all members must compute the same table. So a message that needs these rules names
the view in which its sender saw only members that know them. If it is delivered in a later view, which an older
node may have joined, it changes nothing at any member: older nodes count a message of an unknown kind and pass over
it.
"""

from __future__ import annotations

from dlm.table.messages import TAG
from vsync.types import View

__all__ = ["RULES_ASIDE", "all_know_rules"]

RULES_ASIDE = 0x800 | TAG  #: in the commit token: this member knows the kinds from SPACE_SET_IN_VIEW on


def all_know_rules(view: View) -> bool:
    """True if no member of this regular view is of release 0.2.0 or older."""
    return all(RULES_ASIDE in entry.announcements for entry in view.entries.values())
