"""Lets a long idle time pass without simulating each rotation of the token.

An idle ring only passes its token around, and each rotation renews the leases and restarts the ring's timers. So
the rotations of a whole interval can be left out if those timers and leases are moved by that interval. Nothing
else is moved: timeouts, keep times, lock delays and all other deadlines of the services fire at their own times,
and no interval reaches beyond one of them.
"""

from __future__ import annotations

from typing import cast

from dlm.node.service import DlmService
from dlm.testing.clusters.virtual_hosts import SECOND, Host, Network
from vsync.ring.states import FORWARD_TIMER, OPERATIONAL

MARGIN_US = 5 * SECOND  #: of quiet beyond the lease, so that the aftermath of a view change is simulated
LONGEST_SKIP_US = 60 * SECOND  #: a service that looks at the clock only when the token passes is at most so late
ROTATIONS = 3  #: are simulated before and after each interval, so that real tokens confirm the leases


class IdleTime:
    """Watches a cluster during one call of ``advance``."""

    def __init__(self, network: Network) -> None:
        self._network = network
        self._seen: object = None
        self._resumes_at = 0  #: the time from which the next interval may be skipped

    def skippable(self, until: int) -> int:
        """Return how many µs can be skipped now, on the way to the time ``until``. Call it after each step."""
        now, hosts = self._network.scheduler.now, self._awake()
        timings = [host.core.engine.timing for host in hosts]
        activity = [(host.me, host.core.engine.ring.id, host.core.engine.ring.high) for host in hosts]
        if activity != self._seen:
            self._seen = activity
            self._resumes_at = now + MARGIN_US + max((each.lease for each in timings), default=0)
        if now < self._resumes_at or not all(self._is_idle(host, hosts) for host in hosts):
            return 0
        end = min(until, now + LONGEST_SKIP_US, *map(_service_deadline, hosts))
        return max(0, end - now - _rotations_us(hosts))

    def skip(self, interval: int) -> None:
        """Let an interval pass that ``skippable`` has returned."""
        hosts, now = self._awake(), self._network.scheduler.now
        for host in hosts:
            _postpone_ring(host, host.clock(now + interval) - host.clock(now))
        self._network.scheduler.advance(interval / SECOND)
        self._resumes_at = now + interval + _rotations_us(hosts)

    def _awake(self) -> list[Host]:
        return [host for host in self._network.hosts.values() if host.up and not host.paused]

    def _is_idle(self, host: Host, awake: list[Host]) -> bool:
        """True if the node's ring has exactly the nodes that it can reach, and its token is being held."""
        engine = host.core.engine
        side = [each for each in awake if each is host or self._network.connected(host.id, each.id)]
        is_complete = engine.state is OPERATIONAL and engine.ring.member_set == {each.me for each in side}
        has_work = (
            host.leaving or engine.queue or engine.pieces or engine.flush_due or FORWARD_TIMER in engine.timers
        )
        return is_complete and not has_work and any(each.core.engine.ring.held is not None for each in side)


def _rotations_us(hosts: list[Host]) -> int:
    return ROTATIONS * max((host.core.engine.timing.hold for host in hosts), default=0)


def _service_deadline(host: Host) -> int:
    """Return the true time of the next deadline, apart from the ring's timers and the renewal of the lease."""
    far = 2 * LONGEST_SKIP_US
    _postpone_ring(host, far)
    deadline = host.core.next_deadline()
    _postpone_ring(host, -far)
    return host.true_time(host.clock() + far if deadline is None else deadline)


def _postpone_ring(host: Host, interval: int) -> None:
    """Move all times that each rotation of the token would have renewed."""
    engine, replica = host.core.engine, cast(DlmService, host.core.by_name["dlm"]).replica
    ring, roll, lease = engine.ring, engine.roll, replica.lease
    for timer in engine.timers:
        engine.timers[timer] += interval
    ring.last_accepted += interval
    roll.progress_at += interval
    roll.renewed_at += interval
    if ring.sent_at is not None:
        ring.sent_at += interval
    if engine.lease_basis is not None:
        engine.lease_basis += interval
    if lease.running:
        lease.deadline += interval
    replica.schedule.invalidate()  # it may be the time at which a single node renews its lease
