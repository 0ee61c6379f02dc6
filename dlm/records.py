"""The records of ``dlm.types`` that most programs never see, imported on first use.

Creating a dataclass takes about a millisecond. So the client writes ``records.Why`` instead of importing the name.
"""

from typing import TYPE_CHECKING

from vsync.helpers.late_import import late_attributes

if TYPE_CHECKING:
    from dlm.types.failures import FailureInfo, Recovery
    from dlm.types.history import HeldAt, LockEvent, NameHistory
    from dlm.types.lockspaces import SpaceInfo
    from dlm.types.why import Blocker, Party, Wait, Why, Withheld

__all__ = [
    "Blocker", "FailureInfo", "HeldAt", "LockEvent", "NameHistory", "Party", "Recovery", "SpaceInfo", "Wait", "Why",
    "Withheld",
]  # fmt: skip

_LATER = {
    **dict.fromkeys(["FailureInfo", "Recovery"], "dlm.types.failures"),
    **dict.fromkeys(["HeldAt", "LockEvent", "NameHistory"], "dlm.types.history"),
    "SpaceInfo": "dlm.types.lockspaces",
    **dict.fromkeys(["Blocker", "Party", "Wait", "Why", "Withheld"], "dlm.types.why"),
}

if not TYPE_CHECKING:
    __getattr__ = late_attributes(globals(), _LATER)
