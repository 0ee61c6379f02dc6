"""With hundreds of waiters, a recipe needs no more requests per caller, and no larger replies, than with a few."""

import contextlib
import time

import pytest

from dlm.client.session.flows import Claims
from dlm.client.session.handle import LockHandle
from dlm.client.session.requests import LockRequest
from dlm.recipes.counter import BUSY_S
from dlm.recipes.pins import FIRST_PAUSE_S
from dlm.types.locks import Mode
from tests.dlm.recipes.crowd import LAYOUTS, LONG_S, SIZE, Crowd
from tests.waiting import until
from vsync.flows.deadline import FOREVER

pytestmark = [pytest.mark.long, pytest.mark.timeout(300)]
SMALL_REPLY = 1000  #: bytes; a list of the waiters would have over 25,000


@pytest.fixture(params=LAYOUTS)
def crowd(request, three, monkeypatch):
    with contextlib.closing(Crowd(three, request.param, monkeypatch)) as crowd:
        yield crowd
    assert max(crowd.traffic.reply_sizes) < SMALL_REPLY


def start_semaphore_users(crowd, name):
    def blocking(locks):
        with locks.semaphore(name, 2) as permit:
            return permit.number

    async def asynchronous(locks):
        async with locks.semaphore(name, 2) as permit:
            return permit.number

    crowd.start(blocking, asynchronous)


def test_the_waiters_of_a_semaphore_wait_with_one_request_each(crowd, name):
    permits = [crowd.bystander.semaphore(name, 2).acquire() for _ in range(2)]
    start_semaphore_users(crowd, name)
    crowd.wait_until_queued(f"{name}/permits", SIZE)
    assert crowd.traffic.verbs == ["lock"] * SIZE
    for permit in permits:
        permit.release()
    assert set(crowd.results()) <= {0, 1}
    assert crowd.traffic.work() <= 2 * SIZE


def test_candidates_hear_nothing_of_each_other(crowd, name):
    def blocking(locks):
        with locks.election(name).campaign() as term:
            return term.fence

    async def asynchronous(locks):
        async with await locks.election(name).campaign() as term:
            return term.fence

    with crowd.bystander.election(name).campaign():
        crowd.start(blocking, asynchronous)
        crowd.wait_until_queued(f"{name}/leader", SIZE)
        assert crowd.traffic.verbs == ["lock"] * SIZE
    assert len(set(crowd.results())) == SIZE
    assert len(crowd.traffic.verbs) <= 3 * SIZE
    assert len(crowd.traffic.group_events) <= 15 * SIZE


@pytest.mark.timing
def test_the_observers_of_a_session_share_a_poll_that_lists_no_candidate(crowd, name, three):
    ready = []

    def blocking(locks):
        changes = locks.election(name).changes()
        ready.append(next(changes))
        return next(changes)

    async def asynchronous(locks):
        async with contextlib.aclosing(locks.election(name).changes()) as changes:
            ready.append(await anext(changes))
            return await anext(changes)

    term, standby = crowd.bystander.election(name, "first").campaign(), three.client("c")
    crowd.traffic.ignored.add(standby._connection)
    assert standby.election(name).leader().identity == "first"
    claims, key = Claims(), f"{name}/leader".encode()
    for _ in range(SIZE):  # they never announce themselves, so only a poll reveals that the term is over
        LockRequest(claims, LockHandle(standby._latest_session, key, Mode.EX), FOREVER, apart=True)
    crowd.wait_until_queued(f"{name}/leader", SIZE)
    began = time.monotonic()
    crowd.start(blocking, asynchronous)
    until(lambda: len(ready) == SIZE, "the first result of each observer", LONG_S)
    assert {leader.identity for leader in ready} == {"first"}
    assert crowd.bystander.break_lock(f"{name}/leader", fence=term.fence)
    assert crowd.results() == [None] * SIZE
    leases = (time.monotonic() - began) * 1e6 / standby._latest_session.channel.welcome["lease_us"]
    racing_threads = 10  # no mutex protects the decision who polls
    assert crowd.traffic.count("summary") <= crowd.sessions * (1 + 2 * leases) + racing_threads
    assert crowd.traffic.work() <= 4 * SIZE


def test_a_party_of_a_barrier_is_one_request(crowd, name):
    crowd.start(lambda locks: locks.barrier(name, SIZE).wait(), lambda locks: locks.barrier(name, SIZE).wait())
    assert sorted(crowd.results()) == list(range(SIZE))
    assert crowd.traffic.work() <= SIZE
    assert not crowd.traffic.count("summary")


def test_the_users_of_a_counter_wait_without_requests(crowd, name):
    def blocking(locks):
        with locks.counter(name) as counter:
            return counter.add()

    async def asynchronous(locks):
        async with locks.counter(name) as counter:
            return await counter.add()

    with crowd.bystander.counter(name):
        with crowd.bystander.acquire(f"{name}/counter"):
            crowd.start(blocking, asynchronous)
            crowd.wait_until_queued(f"{name}/counter", SIZE)
            sent = len(crowd.traffic.verbs)
            assert set(crowd.traffic.verbs) == {"count", "lock"}
            assert crowd.traffic.count("lock") == SIZE
        assert sorted(crowd.results()) == list(range(1, SIZE + 1))
    assert sent <= (2 + BUSY_S / FIRST_PAUSE_S) * SIZE
    assert crowd.traffic.work() <= sent + 4 * SIZE


def test_the_callers_of_a_periodic_job_wait_without_requests(crowd, name):
    def call(locks):
        return locks.once_per(name, 3600, lambda held: None, clock=lambda: 1e9)

    with crowd.bystander.acquire(name):
        crowd.start(call, call)
        crowd.wait_until_queued(name, SIZE)
        assert crowd.traffic.work() <= 2 * SIZE
    assert sorted(crowd.results()) == [False] * (SIZE - 1) + [True]
    assert crowd.traffic.count("read") <= SIZE
    assert crowd.traffic.work() - crowd.traffic.count("read") <= 3 * SIZE
