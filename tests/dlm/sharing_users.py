"""Users who take their shares of a node's locks."""

from __future__ import annotations

ANN, ANN_TOO, BOB, ROOT = 11, 12, 13, 14


def taken(bus, session, names, **flags):
    """How many of these names the session gets; the others are refused."""
    rids = [bus.lock(1, name.encode(), session=session, **flags)[0] for name in names]
    bus.run()
    assert all(bus.granted(rid) or bus.result(rid) == "too_many" for rid in rids)
    return sum(map(bus.granted, rids))
