"""The lock manager of a node of the last release, 0.4.0, as far as clients and other nodes notice it.

``FormerCore`` hides the announcement without which no node gives tickets. Here the node also expires a lock as soon
as its time is over, and neither tells nor passes on a watermark or the rest of a parked lock's time.
"""

from __future__ import annotations

from dlm.node.service import DlmService
from dlm.table.grants.lock import Lock
from dlm.table.lockspaces import Spaces

__all__ = ["make_former", "strip_table"]


def make_former(locker: DlmService) -> None:
    """Change a lock manager that has just started."""
    parked, set_overdue = locker.parked, locker.parked._set_overdue

    def expire_immediately(lock: Lock, since: int) -> None:
        set_overdue(lock, since)
        parked._to_expire[lock] = None

    vars(parked).update(_set_overdue=expire_immediately, adopt=lambda times: None, note_for=lambda resource: [])


def strip_table(locker: DlmService) -> None:
    """Change its present table, which may have come from another node or from a file."""
    spaces = locker.table.spaces
    if "watermark" not in vars(spaces):
        vars(spaces).update(watermark=lambda key: None, encode=lambda *_: Spaces.encode(spaces))
