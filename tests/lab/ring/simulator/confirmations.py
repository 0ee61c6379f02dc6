"""The rule CONFIRMED: all members deliver a message that is reported as stable before their transitional view.

A violation does harm only if a crash follows within one rotation of the token, which random faults rarely achieve.
So this rule inspects the other members at the moment of the report.
"""

from __future__ import annotations

from collections.abc import Iterable

from vsync.ring import Engine
from vsync.testing.evs_views import Violation
from vsync.types.views import INDEX_BITS
from vsync.wire.frames import SAFE


def check_confirmed(reporter: Engine, position: int, engines: Iterable[Engine]) -> None:
    """Check that each member has the messages below ``position``, and that none waits behind a SAFE packet."""
    confirmed = (position >> INDEX_BITS) - 1
    for engine in engines:
        ring = engine.ring
        if ring.id != reporter.ring.id:
            continue
        if ring.aru < confirmed:
            what = f"node {reporter.me.node} reports packet {confirmed} of {ring.id} as stable"
            raise Violation("CONFIRMED", f"{what}, but node {engine.me.node} lacks packet {ring.aru + 1}")
        for seq in range(ring.stable + 1, confirmed):
            if seq in ring.packets and ring.packets[seq].flags & SAFE:
                raise Violation(
                    "CONFIRMED",
                    f"node {reporter.me.node} reports packet {confirmed} of {ring.id} as stable, "
                    f"but at node {engine.me.node} it waits behind the SAFE packet {seq}",
                )
