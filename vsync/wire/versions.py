"""Wire versions. In its JOIN frames a node names the oldest version that it accepts and the newest that it speaks.

Each feature has a constant of its own, which never changes. Compare a node's version with that constant, and never
with ``SPOKEN_VERSION``, which rises: nodes of the last release would then be locked out of a rolling upgrade.
"""

from __future__ import annotations

__all__ = [
    "AGREED_SETTINGS", "KEPT_LOCKS", "LEAST_VERSION", "PATH_SURVEY", "ROLL_CALL", "ROLL_CALL_ASIDE",
    "SPOKEN_VERSION",
]  # fmt: skip

AGREED_SETTINGS = 2  #: node lists carry the settings of the cluster
PATH_SURVEY = 3  #: PATHS frames
KEPT_LOCKS = 4  #: keep times, key stores, receipts, small blocks of fencing tokens, and headings in group merges
ROLL_CALL = 5  #: CALL frames
ROLL_CALL_ASIDE = 0x503  #: the key in the commit token by which a member says that it answers them

LEAST_VERSION = KEPT_LOCKS  #: what this release demands: the newest version of the last release
SPOKEN_VERSION = ROLL_CALL  #: what it offers
