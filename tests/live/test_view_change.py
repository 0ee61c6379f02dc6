"""How fast a failure becomes a view, on real daemons, as ratios of the configured timers.

``python -m tests.lab.ring_bench view-change`` prints the figures.
Medians of three rounds, so that each node is the victim once.
"""

from __future__ import annotations

import statistics
from collections.abc import Callable
from contextlib import AbstractContextManager

import pytest

from tests.lab.ring import network_namespaces as netns
from tests.lab.ring_bench.failover import cables
from tests.lab.ring_bench.failover.link_cut import watch_a_cut
from tests.lab.ring_bench.failover.subject import CabledSubject, LocalSubject
from tests.lab.ring_bench.failover.view_change import CABLE_FAULTS, FAULTS, Measured, measure, measure_cables
from vsync.transport.config import TRANSPORTS
from vsync.types.views import Timing

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timing]

Way = AbstractContextManager[tuple[LocalSubject, cables.Cables]]
TOKEN_MS = Timing().token / 1000


@pytest.fixture(scope="module", params=TRANSPORTS)
def measured(request: pytest.FixtureRequest) -> Measured:
    with LocalSubject(settings={"transport": request.param}) as subject:
        return measure(request.param, subject, 3)


def median(measured: Measured, fault: str) -> float:
    return statistics.median(measured.times_ms[fault])


def test_every_fault_is_measured(measured: Measured) -> None:
    """So whoever was gone has been taken in again each time: without that there is no figure."""
    assert {fault: len(times) for fault, times in measured.times_ms.items()} == dict.fromkeys(FAULTS, 3)


def test_a_dead_process_is_noticed_long_before_its_token_is_missed(measured: Measured) -> None:
    assert median(measured, "kill") < median(measured, "stop") / 2


def test_a_leave_needs_no_timer(measured: Measured) -> None:
    assert median(measured, "terminate") < median(measured, "stop") / 2


def test_a_silent_host_is_missed_by_its_token(measured: Measured) -> None:
    assert min(measured.times_ms["stop"]) > 0.5 * TOKEN_MS


NO_NAMESPACES = netns.missing()
in_namespaces = pytest.mark.skipif(bool(NO_NAMESPACES), reason=f"network namespaces: {NO_NAMESPACES}")


@in_namespaces
@pytest.mark.parametrize("transport", TRANSPORTS)
def test_a_cut_cable_is_a_silent_host(transport: str) -> None:
    measured = Measured(transport)
    with CabledSubject(transport=transport) as subject:
        measure_cables(measured, subject, 3, print)
    assert {fault: len(times) for fault, times in measured.times_ms.items()} == dict.fromkeys(CABLE_FAULTS, 3)
    assert min(measured.times_ms["cut"]) > 0.5 * TOKEN_MS


@pytest.mark.parametrize("transport", TRANSPORTS)
@pytest.mark.parametrize("way", [cables.relays, pytest.param(cables.namespaces, marks=in_namespaces)])
@pytest.mark.alone
def test_one_of_two_links_is_cut_and_no_message_is_missing(transport: str, way: Callable[[str], Way]) -> None:
    with way(transport) as (cluster, links):
        cut = watch_a_cut(cluster, links)
    assert cut.messages
    assert (cut.wrong, cut.views) == (0, 0)
    assert cut.longest_ms < TOKEN_MS  # no message waited for the ring's timers
