"""What it costs to publish the lease to many sessions, and what is never put off."""

from __future__ import annotations

import pytest

from tests.mutation import fails_with, reverted
from vsync.runtime.loop.leases import PASS_US, Leases
from vsync.types.timing import Timing


class Page:
    shown, writes = (0, 0), 0

    def lease(self, *shown):
        self.shown = shown
        self.writes += 1


@pytest.mark.parametrize(("clients", "step"), [(50, 50_000), (500, 50_000), (2000, 200_000), (8000, 200_000)])
def test_a_turn_looks_at_all_sessions_only_to_renew_their_lease(clients, step):
    pages, asked = {number: Page() for number in range(clients)}, []
    leases = Leases(lambda session: asked.append(session) or (1, now + 2_000_000), True, Timing)
    for now in range(0, 1_000_000, 1000):
        leases.publish(pages, {}, True, now)
        assert 0 <= now + 2_000_000 - pages[7].shown[1] < step
    assert len(asked) == 1000
    assert {page.writes for page in pages.values()} == {1_000_000 // step}


@pytest.mark.parametrize("then", [(2, 2_100_000), (1, 2_099_999), (1, 0)])
def test_a_new_generation_or_a_shorter_lease_reaches_all_at_once(then):
    pages, steps = {number: Page() for number in range(2000)}, iter([(1, 2_000_000), (1, 2_100_000), then])
    leases = Leases(lambda _: next(steps), True, Timing)
    leases.publish(pages, {}, False, 0)
    leases.publish(pages, {7: pages[7]}, False, 0)
    assert (pages[6].shown, pages[7].shown) == ((1, 2_000_000), (1, 2_100_000))
    leases.publish(pages, {}, False, 0)
    assert {page.shown for page in pages.values()} == {then}


def test_a_short_lease_is_published_in_short_steps():
    timing = Timing(100_000, 23_800, 18_000, 5_000, 40_000, lease=200_000)
    page, leases = Page(), Leases(lambda _: (1, now + timing.lease), True, lambda: timing)
    for now in range(0, 100_000, 1000):
        leases.publish({1: page}, {}, True, now)
        assert now + timing.lease - page.shown[1] < 5_000


@fails_with(
    reverted(
        Leases.publish, "news or now - self._last_pass >= PASS_US", "not news and now - self._last_pass < PASS_US"
    )
)
@pytest.mark.parametrize(("news", "later"), [(True, 1), (False, PASS_US)])
def test_the_lease_of_an_idle_session_is_revoked_on_news_or_in_the_next_pass(news, later):
    page, lease = Page(), (1, 2_000_000)
    leases = Leases(lambda _: lease, False, Timing)
    leases.publish({1: page}, {1: page}, True, 0)
    lease = (2, 0)
    leases.publish({1: page}, {}, news, later)
    assert page.shown == (2, 0)
