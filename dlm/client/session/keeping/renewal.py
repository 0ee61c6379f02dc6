"""What the locks of a remote session mean for its pace (``vsync.ipc.remote.pace``).

The tunnel's thread calls these functions, so they only read.
"""

from __future__ import annotations

from typing import Any

from dlm.client.session.core.base_session import BaseSession
from dlm.client.session.core.dialer import Dialer
from dlm.client.session.core.kept import Kept

#: A rest uses up to two thirds of a lease. A lock that is kept for fewer leases than this cannot spare that.
RESTING_KEEP_LEASES = 2


def needs_lease(session: BaseSession, connection: Dialer[Any]) -> bool:
    """True if the session holds a lock that is not kept, or only briefly. A waiting request needs no lease.

    A shorter delay suffices to suspend or close a session that rests. So one with locks or requests does not rest
    if the program would notice that: through ``on_state``, or because its client does not reconnect.
    """
    assert session.channel.pace is not None
    if session.registered and (connection.on_state or not connection.reconnect):
        return True
    least_keep_us = RESTING_KEEP_LEASES * session.channel.pace.answer.lease
    for serial, record in session.registered.copy().items():
        kept = session.keeper.locks.get(serial)
        if (kept is None or kept.keep_us < least_keep_us) and record.needs_lease():
            return True
    return False


def worth_until(session: BaseSession) -> int | None:
    """Return when the next kept lock expires, or else when one would. ``None``: there is no lock and no request."""
    keeper, now = session.keeper, session.clock_us()
    if not (session.registered or keeper.locks or keeper.releasing):
        return None
    expiries = [_expiry(kept) for kept in keeper.locks.copy().values() if kept.keep_us and not kept.lost]
    last_lease = max(session.channel.last_deadlines.copy().values(), default=0)
    return min([expiry for expiry in expiries if expiry > now], default=last_lease + session.keep_us)


def _expiry(kept: Kept) -> int:
    """``place.until`` lags behind the leases that have arrived since the keeper's last poll."""
    place = kept.place
    last_lease = 0 if place.over else place.session.channel.last_deadlines.get(place.generation, 0)
    return max(place.until, last_lease + kept.keep_us)
