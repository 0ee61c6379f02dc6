"""What the simulator checks about the batches in which lock messages travel (M14)."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING

from dlm.table.copies import outbox
from dlm.table.messages import BATCH_START, Kind, decode
from vsync.testing.evs_views import Violation
from vsync.types.views import Member

if TYPE_CHECKING:
    from dlm.node.service import DlmService


def watch_batches(locker: DlmService, seen: Counter[str]) -> None:
    """STEP: no batch is too large. ``seen`` counts them by their kinds."""
    inner = locker.deliver

    def deliver(origin: Member, position: int, payload: bytes, installing: bool, now: int) -> None:
        if payload.startswith(BATCH_START):
            (payloads,) = decode(payload).body
            if len(payloads) > outbox.BATCH_MESSAGES or sum(map(len, payloads)) > outbox.BATCH_BYTES:
                raise Violation("STEP", f"node {origin.node} has sent too large a batch")
            seen.update(sorted({f"batch with {Kind(decode(each).kind).name}" for each in payloads}))
        inner(origin, position, payload, installing, now)

    locker.deliver = deliver  # type: ignore[method-assign]
