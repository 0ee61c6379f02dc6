"""The records of ``dlm.types`` that queries about failures, history, lockspaces and waits return."""

from dlm.types.failures import FailureInfo, Recovery
from dlm.types.history import HeldAt, LockEvent, NameHistory
from dlm.types.lockspaces import SpaceInfo
from dlm.types.why import Blocker, Party, Wait, Why, Withheld

__all__ = [
    "Blocker", "FailureInfo", "HeldAt", "LockEvent", "NameHistory", "Party", "Recovery", "SpaceInfo", "Wait", "Why",
    "Withheld",
]  # fmt: skip
