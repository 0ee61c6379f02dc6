"""Excess lock requests wait in their own process. The tests pause a node, so that it reads nothing."""

import itertools
import threading

import pytest

import dlm
from dlm.client.session.core import base_session
from dlm.client.session.core.base_session import FIRST_SIZE
from tests.dlm.client.session.scenarios.steps import Stepper, Strike, strike
from tests.dlm.keeping import KeepStage
from tests.lab.locks.swarm.overload.mutants import OF_OVERLOAD
from tests.mutation import fails_with, named
from tests.waiting import until
from vsync.flows.deadline import GRACE_S
from vsync.flows.flow import Cancellation
from vsync.ipc.remote.pace import Step

CROWD = 10 * FIRST_SIZE


class Crowd:
    """One program on a ring of three, and all that it has sent."""

    def __init__(self, remote=False, nodes=3):
        self.stage = KeepStage(nodes, stable=True)
        self.program, self.node = self.stage.program(1, remote), self.stage.cluster[1]
        self.client = self.program.client
        self.own = self.stage.call(self.program, lambda: self.client.acquire("own", cache=False))
        self.sent, channel = [], self.client._latest_session.channel
        transmit = channel._transmit
        channel._transmit = lambda rid, *frame: (self.sent.append(frame[1:]), transmit(rid, *frame))

    def begin(self, flow):
        call = self.stage.begin(self.program, flow)
        self.stage.cluster.advance(0.0001)
        return call

    def acquire(self, name, **options):
        return self.begin(lambda: self.client.acquire(name, **options))

    def fill_window(self):
        self.node.pause()
        return [self.acquire(f"first/{number}") for number in range(FIRST_SIZE)]

    def names(self):
        return [args.get("name") or args["locks"][0][0] for verb, args in self.sent if verb in ("lock", "lock_all")]

    def count(self, *verbs):
        return sum(verb in verbs for verb, _ in self.sent)

    def finish(self, calls):
        self.node.resume()
        self.stage.until(lambda: all(call.ended() for call in calls), 20)
        return [call.result for call in calls]


@pytest.mark.parametrize("remote", [False, True])
def test_excess_requests_wait_and_are_sent_in_their_order(remote):
    crowd = Crowd(remote)
    crowd.node.pause()
    names = [b"r%d" % number for number in range(CROWD)]
    calls = [
        crowd.begin(lambda name=name: crowd.client.all(name, name + b"+").acquire())
        if number % 3
        else crowd.acquire(name)
        for number, name in enumerate(names)
    ]
    assert 0 < len(crowd.names()) < FIRST_SIZE
    assert all(held.valid for held in crowd.finish(calls))
    assert crowd.names() == names


def test_a_request_whose_timeout_expires_costs_the_node_nothing():
    crowd = Crowd(nodes=1)
    calls = crowd.fill_window()
    late = [crowd.acquire("late", timeout=1), crowd.begin(lambda: crowd.client.all("a", "b", timeout=1).acquire())]
    crowd.stage.until(lambda: all(call.ended() for call in late))
    assert [(type(call.result), call.result.reason) for call in late] == [(dlm.LockTimeout, "no_daemon")] * 2
    crowd.finish(calls)
    assert crowd.count("lock") == FIRST_SIZE
    assert not crowd.count("lock_all", "unlock", "unlock_all", "waiting")


def test_a_short_timeout_counts_from_the_moment_of_sending():
    crowd = Crowd(nodes=1)
    crowd.fill_window()
    call = crowd.acquire("r", timeout=GRACE_S / 100)
    crowd.stage.cluster.advance(GRACE_S / 10)
    assert crowd.finish([call])[0].valid


def test_a_cancellation_removes_an_unsent_request():
    crowd, cancellation = Crowd(), Cancellation()
    calls = crowd.fill_window()
    driver = crowd.client._latest_session.driver
    cancelled = crowd.begin(lambda: cancellation.run(driver, lambda: crowd.client.acquire("cancelled")))
    cancellation.set()
    crowd.stage.until(cancelled.ended)
    crowd.finish([*calls, crowd.acquire("next")])
    assert crowd.names()[FIRST_SIZE:] == [b"next"]
    assert not crowd.count("unlock")


def test_a_release_does_not_wait_for_unsent_requests():
    crowd = Crowd()
    crowd.fill_window()
    crowd.acquire("unsent")
    crowd.begin(crowd.own.release)
    assert (crowd.count("lock"), crowd.count("unlock")) == (FIRST_SIZE, 1)


@fails_with(named(OF_OVERLOAD, "overload: an unsent try counts as taken"))
@pytest.mark.parametrize(
    "attempt",
    [
        lambda client: client.acquire("free", timeout=0),
        lambda client: client.try_lock("free"),
        lambda client: client.semaphore("free", 2).try_acquire(),
        lambda client: client.all("a", "b", timeout=0).acquire(),
    ],
    ids=["acquire", "try_lock", "semaphore", "all"],
)
def test_a_try_that_was_never_sent_does_not_report_the_name_as_taken(attempt):
    crowd = Crowd(nodes=1)
    crowd.fill_window()
    crowd.client._connection.patience = 0
    call = crowd.begin(lambda: attempt(crowd.client))
    crowd.stage.until(call.ended)
    assert type(call.result) is dlm.NotConnected


@pytest.mark.long
def test_waiters_do_not_count_as_excess_and_stand_in_the_queue_in_their_order():
    crowd, granted = Crowd(), []
    holder, held = crowd.stage.holder(remote=False, keep=None, node=2)

    async def take(number):
        async with crowd.client.lock("r", cache=False):
            granted.append(number)

    calls = [crowd.begin(lambda number=number: take(number)) for number in range(3 * CROWD)]
    crowd.stage.until(lambda: crowd.count("lock") == len(calls))
    assert crowd.stage.result(crowd.acquire("other")).valid
    observer = crowd.stage.program(3)
    assert len(crowd.stage.call(observer, lambda: observer.client.show("r", fresh=True)).waiters) == len(calls)
    crowd.stage.begin(holder, held.release)
    crowd.finish(calls)
    assert granted == list(range(len(calls)))


def test_requests_that_would_be_late_yield_to_others_and_cost_the_node_nothing():
    crowd = Crowd(nodes=1)
    calls = crowd.fill_window()
    late = crowd.acquire("late", timeout=1)
    crowd.client._latest_session.window._delays = 1.0, 1.0
    crowd.stage.cluster.advance(0.7)
    crowd.finish([*calls, late, *(crowd.acquire(f"r{number}", timeout=1) for number in range(CROWD))])
    assert late.result.reason == "no_daemon"
    assert b"late" not in crowd.names()
    assert not crowd.count("unlock")


def test_a_single_stall_passes_nobody_over():
    crowd = Crowd(nodes=1)
    calls = crowd.fill_window() + [crowd.acquire(f"r{number}", timeout=1) for number in range(CROWD)]
    crowd.stage.cluster.advance(0.7)
    assert all(isinstance(each, dlm.AsyncHeld) for each in crowd.finish(calls))


def test_unsent_requests_continue_in_the_next_session():
    crowd = Crowd()
    crowd.stage.call(crowd.program, crowd.own.release)
    calls = crowd.fill_window() + [crowd.acquire(f"r{number}") for number in range(CROWD)]
    crowd.stage.crash(1)
    crowd.stage.start(1)
    assert all(held.valid for held in crowd.finish(calls))


def test_closing_a_lockspace_cancels_its_unsent_requests():
    crowd = Crowd()
    crowd.stage.call(crowd.program, lambda: crowd.client.create_space("jobs"))
    space = crowd.stage.open(crowd.program, "jobs")
    crowd.fill_window()
    call = crowd.begin(lambda: space.acquire("r"))
    crowd.begin(space.close)
    assert type(crowd.finish([call])[0]) is dlm.LockCancelled
    assert b"r" not in crowd.names()


def test_an_unlock_that_overtakes_its_request_is_repeated():
    """A thread can give up after its request has left the window, and before the write."""
    crowd = Crowd()
    calls, channel = crowd.fill_window(), crowd.client._latest_session.channel
    crowd.acquire("r")
    (record,) = (each for each in crowd.client._latest_session.records() if each.name == b"r")
    request_all = channel.request_all
    channel.request_all = lambda *batch: (record.unlock(False), request_all(*batch))
    crowd.finish(calls)
    crowd.stage.until(lambda: b"r" in crowd.names())
    crowd.stage.cluster.advance(0.1)
    rival = crowd.stage.waiter()
    crowd.stage.cluster.advance(1)
    assert rival.ended()


def test_threads_get_their_turns_through_the_janitor(three, name, in_thread, monkeypatch):
    monkeypatch.setattr(base_session, "FIRST_SIZE", 0)
    with three.client("a") as locks:
        held, granted, calls = locks.acquire(name), [], []

        def take(number):
            with locks.lock(name, cache=False):
                granted.append(number)

        for number in range(20):
            calls.append(in_thread(lambda number=number: take(number)))
            until(lambda: len(locks.show(name).waiters) == len(calls))
        held.release()
        for call in calls:
            call.outcome()
        assert granted == list(range(20))


def test_a_multi_lock_counts_for_all_its_names():
    crowd = Crowd()
    crowd.node.pause()
    for number in range(3):
        names = [f"{number}/{part}" for part in range(FIRST_SIZE)]
        crowd.begin(lambda names=names: crowd.client.all(*names).acquire())
    assert crowd.count("lock_all") == 1


def test_a_window_needs_no_new_thread(three, name, monkeypatch):
    monkeypatch.setattr(base_session, "FIRST_SIZE", 0)
    with three.client("a") as locks:
        locks.show(name)
        monkeypatch.setattr(threading.Thread, "start", None)
        assert locks.acquire(name, timeout=30).valid


@pytest.mark.parametrize("timeout", [0, 0.2])
@pytest.mark.long(except_every=2)
def test_a_crowd_gets_the_same_error_as_a_single_call_when_the_quorum_is_lost(timeout):
    errors = []
    for size in (1, CROWD):
        crowd = Crowd()
        crowd.client._connection.patience = 0
        crowd.stage.cluster.partition({1}, {2, 3})
        calls = crowd.finish([crowd.acquire(f"r{number}", timeout=timeout) for number in range(size)])
        errors.append({(type(error), getattr(error, "reason", "") == "no_daemon") for error in calls})
    assert errors[0] == errors[1]


def test_a_remote_try_leaves_a_paused_node():
    crowd = Crowd(remote=True)
    crowd.stage.call(crowd.program, crowd.own.release)
    crowd.client._connection.patience, crowd.program.goes_to = 0, 2
    crowd.client._latest_session.channel.pace.step = lambda now: Step.STAY  # as with a long ``timeout_ms``
    crowd.node.pause()
    assert crowd.stage.result(crowd.acquire("free", timeout=0)).valid


def test_a_remote_try_stays_at_a_busy_node():
    """A move would withdraw all other requests of its session."""
    crowd = Crowd(remote=True)
    crowd.stage.call(crowd.program, crowd.own.release)
    session, crowd.client._connection.patience, crowd.program.goes_to = crowd.client._latest_session, 0, 2
    crowd.node.request = lambda *request: None  # it only renews the lease
    assert type(crowd.stage.result(crowd.acquire("free", timeout=0))) is dlm.NotConnected
    assert not session.closed


def queue_up(crowd, *flows):
    """Let requests wait in a window with room for three locks. Return the calls, and the chores that are due."""
    own, driver, chores = crowd.client._latest_session.window, crowd.client._latest_session.driver, []
    later, driver.later = driver.later, chores.append
    own.room, own.unsent[0] = 0, None
    calls = [crowd.begin(flow) for flow in flows[:-1]]
    chores.clear()  # those of one request must suffice
    calls.append(crowd.begin(flows[-1]))
    del own.unsent[0]
    driver.later, own.room = later, 3
    return calls, [chore for chore in chores if chore == own._step]


@pytest.mark.parametrize("stride", [23, pytest.param(1, marks=pytest.mark.long)])
def test_an_exception_at_any_step_loses_no_request(stride):
    crowd = Crowd(nodes=1)
    client, stage = crowd.client, crowd.stage
    flows = [
        lambda: client.acquire("a", cache=False),
        lambda: client.all("b", "c").acquire(),
        lambda: client.acquire("d", cache=False),
    ]
    with Stepper() as stepper:
        for step in itertools.count(1, stride):
            calls, (first, *others) = queue_up(crowd, *flows)
            where, _ = stepper.run(first, step)
            for chore in others:
                chore()
            stage.cluster.advance(0.05)
            assert [call.ended() and call.result.valid for call in calls] == [True] * 3, where
            for call in calls:
                stage.call(crowd.program, call.result.release)
            if where is None:
                break
    assert step > 200


def test_the_repetition_of_a_refused_request_leaves_no_lock_behind():
    crowd = Crowd(nodes=1)
    client, channel = crowd.client, crowd.client._latest_session.channel
    (call,), chores = queue_up(crowd, lambda: client.try_lock("own"))
    request_all = channel.request_all
    channel.request_all = lambda *batch: (request_all(*batch), strike())
    with pytest.raises(Strike):
        chores[0]()
    channel.request_all = request_all
    crowd.own._abandon()  # so the node grants the repetition
    chores[1]()
    assert crowd.finish([call]) == [None]
    assert crowd.count("lock") == 2
    assert crowd.stage.call(crowd.program, lambda: client.try_lock("own")) is not None


def test_a_repeated_request_takes_one_permit_and_counts_as_one_party():
    crowd = Crowd(nodes=1)
    client, channel = crowd.client, crowd.client._latest_session.channel
    semaphore, barrier = client.semaphore("s", 2), client.barrier("b", 2)
    (permit, party), chores = queue_up(crowd, semaphore.acquire, barrier.wait)
    request_all = channel.request_all
    channel.request_all = lambda *batch: (request_all(*batch), strike())
    with pytest.raises(Strike):
        chores[0]()
    channel.request_all = request_all
    chores[1]()
    crowd.stage.cluster.advance(0.05)
    assert (crowd.count("lock"), permit.result.number, party.ended()) == (4, 0, False)
    assert crowd.stage.call(crowd.program, semaphore.try_acquire).number == 1
    assert [crowd.stage.call(crowd.program, barrier.wait), crowd.stage.result(party)] == [1, 0]


@pytest.mark.parametrize("use", ["add", "value"])
def test_uses_of_a_counter_wait_in_the_window(use):
    crowd = Crowd(nodes=1)
    crowd.node.pause()
    counter = crowd.client.counter("c")
    calls = [crowd.begin(counter.add if use == "add" else lambda: counter.value) for _ in range(3 * FIRST_SIZE)]
    assert crowd.count("count") <= FIRST_SIZE
    assert crowd.finish(calls) == [number * (use == "add") for number in range(1, len(calls) + 1)]


@pytest.mark.parametrize(("timeout", "error"), [(1, dlm.LockTimeout), (0, dlm.NotConnected)])
def test_an_addition_that_gets_no_turn_has_certainly_added_nothing(timeout, error):
    crowd = Crowd(nodes=1)
    calls, crowd.client._connection.patience = crowd.fill_window(), 0
    late = crowd.begin(lambda: crowd.client.counter("c").add(timeout=timeout))
    crowd.stage.until(late.ended)
    assert type(late.result) is error
    assert not crowd.client._latest_session.window.unsent
    crowd.finish(calls)
    assert not crowd.count("count")


def test_unsent_additions_continue_in_the_next_session():
    crowd = Crowd()
    crowd.stage.call(crowd.program, crowd.own.release)
    crowd.fill_window()
    calls = [crowd.begin(crowd.client.counter("c").add) for _ in range(3)]
    crowd.stage.crash(1)
    crowd.stage.start(1)
    assert sorted(crowd.finish(calls)) == [1, 2, 3]


@pytest.mark.parametrize("stride", [23, pytest.param(1, marks=pytest.mark.long)])
def test_an_exception_at_any_step_neither_loses_nor_repeats_an_addition(stride):
    crowd, totals = Crowd(nodes=1), itertools.count(1)
    add = crowd.client.counter("c").add
    with Stepper() as stepper:
        for step in itertools.count(1, stride):
            calls, (first, *others) = queue_up(crowd, add, add)
            where, _ = stepper.run(first, step)
            for chore in others:
                chore()
            assert sorted(crowd.finish(calls)) == [next(totals), next(totals)], where
            if where is None:
                break
    assert step > 100
