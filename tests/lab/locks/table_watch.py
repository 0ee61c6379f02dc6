"""What a node does with its lock table at a primary view, as an onlooker sees it.

Rules that must know whose locks go on do not repeat the node's decision, and do not call it. They look whether the
node still has the same table afterwards.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple

from dlm.table.copies.backlog import Installed
from vsync.types.views import RingId

if TYPE_CHECKING:
    from dlm.node.service import DlmService


class Entered(NamedTuple):
    """A node has entered a primary view."""

    node: int
    view: RingId
    kept: RingId | None  #: the last view of the table that it has kept; ``None`` if it has dropped its table
    empty: bool  #: it has begun an empty table, and waits for no other
    restored: RingId | None = None  #: the last view of the saved table that it has loaded


def watch_table(node: int, locker: DlmService, *onlookers: Callable[[Entered], None]) -> None:
    """Tell the onlookers of every primary view that this lock manager enters."""
    inner = locker.inputs.enter

    def enter(installed: Installed) -> None:
        table, last_view, saved = locker.table, locker.table.ring, locker.saving.table
        inner(installed)
        if installed.view.primary:
            kept = last_view if locker.table is table else None
            begins = kept is None and locker.replica.complete
            is_loaded = begins and locker.table_origin is not None and locker.table_origin["code"] == "saved"
            restored = saved.summary.ring if is_loaded and saved is not None else None
            seen = Entered(node, installed.view.id, kept, begins and restored is None, restored)
            for onlooker in onlookers:
                onlooker(seen)

    locker.inputs.enter = enter  # type: ignore[method-assign]
