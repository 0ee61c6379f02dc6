"""Counts where requests wait. Seeds without overload get there through their tiny budgets."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from tests.lab.locks.programs.plugin import Programs
from tests.lab.ring.simulator.host import SimNode
from tests.lab.ring.simulator.plugin import Plugin


class Waits(Plugin):
    """It counts each state when it begins."""

    def __init__(self, world: Programs) -> None:
        self._world = world
        self._states: dict[int, tuple[bool, bool, bool]] = {}  # by node

    def asked(
        self, node: SimNode, session: int, rid: int, service: str, verb: str, args: Mapping[str, Any]
    ) -> None:
        """The library asks for a window only while requests wait for it."""
        self._world.met["requests waited in the window"] += verb == "window"

    def carried_out(self, node: SimNode) -> None:
        """Look at the node's queues."""
        if (door := self._world.doors.get(node.id)) is None:
            return
        admission, replica, met = node.core.admission, door.locker.replica, self._world.met
        waits = bool(admission.waiting)
        is_paced = replica.open and replica.outbox.is_paced and replica.outbox.unsent > 0
        is_paced = is_paced and not admission.has_allowance()
        waited, was_paced, had_refilled = self._states.get(node.id, (False, False, False))
        self._states[node.id] = waits, is_paced, admission.refilled > 0
        met["requests waited at the node"] += waits and not waited
        met["outbox paced"] += is_paced and not was_paced
        met["allowance refilled"] += admission.refilled > 0 and not had_refilled
