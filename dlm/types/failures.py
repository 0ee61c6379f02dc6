"""What programs are shown of node failures: what waits for them, and what an application has to recover."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, ClassVar

from dlm.types.rows import Row

__all__ = ["FailureInfo", "Recovery"]


@dataclass(frozen=True, slots=True)
class FailureInfo(Row):
    """A node that failed, and what must happen in one lockspace (``*``: in all) before others get its locks.

    ``needs`` has some of ``fencing`` (STONITH), ``recovery`` and ``lock_delay``. ``names`` is the number of names
    that wait for that, ``None`` if all do. ``position`` is that of the view that removed the node. ``since_s``: for
    how many seconds this node has known of the failure.
    """

    space: str
    node: int
    incarnation: int
    position: int
    needs: tuple[str, ...]
    names: int | None
    since_s: float

    _keys: ClassVar[Mapping[str, str]] = {"since_s": "since_us"}

    @classmethod
    def from_row(cls, row: Mapping[str, Any]) -> FailureInfo:
        """Make one from a row of the node's reply."""
        return cls.read({**row, "needs": row["needs"].split(", ") if row["needs"] else ()})


@dataclass(frozen=True, slots=True)
class Recovery(Row):
    """A node that failed with locks in ``space``, from which an application has to recover: replay a journal, say.

    Others get the locks when the application calls ``recovered``. ``ready``: the node certainly cannot act under
    its locks any more. Until then it is too early to recover.
    """

    space: str
    node: int
    incarnation: int
    position: int
    names: int
    ready: bool = True
