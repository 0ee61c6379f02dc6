"""When a remote session asks for its lease, searches for another node, and closes."""

import itertools
from types import SimpleNamespace

import pytest

from vsync.ipc.framing import encode
from vsync.ipc.remote.lease import Answer
from vsync.ipc.remote.pace import Pace, Step
from vsync.ipc.remote.tunnel import _has_only_leases

S = 1_000_000
START, LEASE, TIMEOUT, KEEP = 100 * S, 2 * S, 4 * S, 10 * S
SHORTEST_SPAN = LEASE * 3 // 4  #: a node corrects a shorter one without being asked


def answer(asked, span=SHORTEST_SPAN):
    return Answer(asked, 1, span, LEASE, TIMEOUT)


def session(needs_lease=False, until=None, round_trip=0, jitter=0.0):
    owner = SimpleNamespace(needs_lease=lambda: needs_lease, worth_until=lambda: until, may_leave=lambda: True)
    return Pace(owner, answer(START - round_trip), START, lambda: jitter), owner


def run(pace, seconds, span=SHORTEST_SPAN):
    """Wake only when ``pace`` says so. Return the times of its requests and steps. ``span=None``: silence."""
    now, times = START, {"ask": [], Step.SEARCH: [], Step.CLOSE: [], Step.STAY: []}
    while (now := pace.next_deadline(now)) < START + seconds * S and not times[Step.CLOSE]:
        times[pace.step(now)].append(now)
        if pace.should_ask(now, False, False, False):
            times["ask"].append(now)
            if span is not None:
                pace.heard = now
                pace.answered(answer(now, span), now + S)
    return times


@pytest.mark.parametrize(("needs_lease", "count"), [(True, 159), (False, 30)])
def test_a_session_rests_unless_a_lock_depends_on_its_lease(needs_lease, count):
    assert len(run(session(needs_lease)[0], 40)["ask"]) == count


@pytest.mark.parametrize("round_trip", [0, S // 5, S * 3 // 4])
def test_the_lease_of_a_resting_session_has_no_gaps(round_trip):
    asks = run(session(round_trip=round_trip)[0], 20)["ask"]
    assert all(later + round_trip < answer(earlier).deadline for earlier, later in itertools.pairwise(asks))


def test_news_interrupt_a_rest():
    pace, owner = session()
    assert not pace.should_ask(START + S // 4, False, False, False)
    assert pace.should_ask(START + S, False, True, False)
    assert pace.is_waking()
    pace.answered(answer(START + S), START + S)
    assert not pace.is_waking()
    owner.needs_lease = lambda: True  # the program has taken the grant
    assert pace.next_deadline(START + S) == START + S + pace.interval
    assert pace.should_ask(START + S + pace.interval, False, False, False)


def test_a_session_with_unread_news_does_not_rest():
    assert session()[0].should_ask(START + S // 4, False, False, True)


def test_a_session_with_nothing_to_lose_closes_after_the_timeout():
    times = run(session()[0], 60, None)
    assert (times[Step.SEARCH], times[Step.CLOSE]) == ([], [START + TIMEOUT + 1])


@pytest.mark.parametrize("jitter", [0.0, 0.999])
@pytest.mark.parametrize("span", [None, 0], ids=["silent", "refusing"])
def test_a_holder_searches_until_its_lock_expires(span, jitter):
    until = answer(START).deadline + KEEP
    times = run(session(until=until, jitter=jitter)[0], 60, span)
    searches = [time for time in times[Step.SEARCH] if time < until]
    assert START + TIMEOUT < searches[0] <= START + TIMEOUT + LEASE
    assert until - searches[-1] <= LEASE // 4
    assert len(searches) <= 12
    assert [until <= time < until + LEASE for time in times[Step.CLOSE]] == ([True] if span is None else [])


def test_a_short_keep_time_is_not_spent_on_spreading_the_clients():
    pace, _ = session(until=START + 2 * TIMEOUT, jitter=0.999)
    assert run(pace, 60, None)[Step.SEARCH][0] == START + TIMEOUT + 1


@pytest.mark.parametrize(("until", "leaves"), [(None, True), (START + KEEP, False)])
def test_refusals_close_only_a_session_with_nothing_to_lose(until, leaves):
    pace, _ = session(until=until)
    pace.answered(answer(START + TIMEOUT + 1, 0), START + TIMEOUT + 1)
    assert pace.leaves_refusing_node(has_choice=True) == leaves


def test_the_tunnel_tells_leases_from_news():
    lease, reply = encode(["lease", *answer(START)]), encode([7, True, {}])
    assert all(map(_has_only_leases, [lease, lease + lease, encode(["lease", *answer(START), "newer"])]))
    assert not any(map(_has_only_leases, [reply, lease + reply, reply + lease, lease[:-1], lease[3:]]))
