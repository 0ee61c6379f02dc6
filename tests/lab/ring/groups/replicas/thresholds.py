"""Tiny values for the library's thresholds, so that short runs cross them."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from random import Random
from unittest.mock import patch

from vsync.replication import outbox, recovery, transfer
from vsync.replication.driver import flows
from vsync.services.groups import clients, last_claims, restarts


@contextmanager
def thresholds(seed: int, token_s: float, short_timers: bool) -> Iterator[None]:
    """``short_timers`` make the members give up on each other early, so the state may be lost needlessly."""
    choices: list[tuple[object, str, Sequence[float]]] = [
        (transfer, "PIECE_BYTES", (30 if short_timers else 100, 128_000)),
        (transfer, "UNDER_WAY", (1, 4)),
        (outbox, "BATCH_CALLS", (1, 1000)),
        (outbox, "UNDER_WAY", (1, 4)),
        (flows, "FINISH_S", (token_s,)),  # most programs pass the usual timeout to ``close``
    ]
    if short_timers:
        choices += [
            (recovery, "YIELD_S", (0, token_s / 2)),
            (recovery, "CLAIM_AGAIN_S", (token_s / 10, token_s)),
            (recovery, "ABSENT_S", (0, token_s)),
            (recovery, "RETURNING_S", (0, token_s)),
            (transfer, "STALLED_S", (token_s / 10, token_s)),
            (clients, "RECORDS_AT_ONCE", (1, 100)),
        ]
    choices += [(last_claims, "ENDED_GROUPS", (0, 1000)), (restarts, "SYNC_EVERY_US", (0, restarts.SYNC_EVERY_US))]
    rng = Random(f"replicas/thresholds/{seed}")
    with ExitStack() as patches:
        for module, name, values in choices:
            patches.enter_context(patch.object(module, name, rng.choice(values)))
        yield
