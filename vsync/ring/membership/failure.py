"""Fail members: leave them out of the next ring. Only ``fail`` adds to ``Gathering.failed``.

``admission.admits`` decides when a failed node may return.
"""

from __future__ import annotations

from collections.abc import Set
from enum import Enum, auto

from vsync.ring.engine_state import EngineState
from vsync.ring.roll_call import time_budget
from vsync.types.views import Member


class Ground(Enum):
    """On what evidence a member is failed."""

    TIMEOUT = auto()  #: a timeout of Gather: no node hears it, it is outside the clique, or it does not agree
    VERDICT = auto()  #: the roll call has found that it holds up the ring
    STALLED = auto()  #: it passes the token on, but permanently misses a packet
    EXITED = auto()  #: its host refuses connections
    JOIN = auto()  #: a JOIN has failed it, or has failed this node in its favor
    #: It has said goodbye, has restarted or keeps restarting, was removed, is too old or is on probation.
    INELIGIBLE = auto()


def fail(e: EngineState, members: Set[Member], ground: Ground) -> set[Member]:
    """Fail these members for the rest of the view change. Return those that were not spared.

    The caller then enters Gather, which tells the other nodes.
    """
    g = e.gathering
    failed = {member for member in members if member != e.me}  # if others fail this node, it forms its own ring
    if ground is Ground.TIMEOUT:
        # JOINs do not show who is at fault, so the roll call gets the time to find out.
        failed -= time_budget.protected(e) | time_budget.awaited(e)
    elif ground is Ground.VERDICT:
        # The grades that this node has read after its own pause describe that pause.
        failed -= time_budget.awaited(e)
    elif ground is Ground.STALLED:
        # The JOINs will say that it is alive, so all nodes back off instead of readmitting it immediately.
        g.heard |= failed
    elif ground is Ground.EXITED:
        # No node backs off from a dead member, so one that was reported by mistake returns immediately.
        g.heard -= failed
        g.rows = {member: row for member, row in g.rows.items() if member not in failed}
    g.failed |= failed
    return failed
