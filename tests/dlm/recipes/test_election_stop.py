"""``Election.stop``: a leader finishes its work, and a waiting candidate leaves immediately."""

import asyncio
import itertools
import sys

import pytest

import dlm
from dlm.testing.clusters import MemoryCluster
from tests.dlm.client.fakes import InThread
from tests.effort import effort
from tests.waiting import until

LONG_S = 30
STRIDE = effort(23, 1)  #: between the bytecodes that are tried


@pytest.fixture
def cluster():
    with MemoryCluster() as cluster:
        yield cluster


class Candidate:
    """Runs the loop of the manual at node a. ``finish(term)`` is the rest of its last piece of work."""

    def __init__(self, kind, finish=id):
        self.client = kind()
        self.election = self.client.election("e", "first")
        self.terms, self._finish = [], finish
        self.thread = InThread(self._loop if kind is dlm.Client else lambda: asyncio.run(self._async_loop()))

    def _loop(self):
        for term in self.election:
            self.terms.append(term)
            assert term.ending.wait()
            self._finish(term)
        self.client.close()

    async def _async_loop(self):
        async for term in self.election:
            self.terms.append(term)
            assert await term.ending.wait()
            self._finish(term)
        await self.client.close()


both = pytest.mark.parametrize("kind", [dlm.Client, dlm.AsyncClient])


@both
def test_the_term_stays_valid_until_the_work_is_finished(cluster, kind):
    rival, seen = cluster.connect("b").election("e", "second"), []
    first = Candidate(
        kind, lambda term: seen.extend([rival.leader().identity, term.valid, term.lost.reason, term.ending.reason])
    )
    until(lambda: first.terms)
    successor = InThread(rival.campaign)
    until(rival.candidates)
    first.election.stop()
    first.thread.outcome()
    assert seen == ["first", True, None, "stopped"]
    assert successor.outcome().fence > first.terms[-1].fence


@both
def test_a_loss_also_sets_ending(cluster, kind):
    reasons = []
    first = Candidate(kind, lambda term: reasons.append(term.ending.reason))
    until(lambda: first.terms)
    cluster.kill("a")
    until(lambda: reasons)
    first.election.stop()
    first.thread.outcome()
    assert reasons in (["daemon_gone"], ["lease"])  # the node clears the lease before it closes the socket


@both
@pytest.mark.parametrize("fault", ["partition", "kill", "pause"])
@pytest.mark.parametrize("queued", [False, True])
@pytest.mark.long(except_every=3)
def test_a_waiting_candidate_stops_without_quorum_or_daemon(cluster, kind, fault, queued):
    leader = cluster.connect("b").election("e")
    term = leader.campaign(LONG_S)
    if queued:
        candidate = Candidate(kind)
        until(leader.candidates)
    getattr(cluster, fault)("a")
    cluster.settle()
    if not queued:
        candidate = Candidate(kind)
    until(lambda: any(signal.listeners for signal in candidate.election._stop._scopes.copy()), "it waits")
    candidate.election.stop()
    candidate.thread.outcome()
    assert candidate.terms == []
    assert term.valid


def test_a_stopped_candidate_leaves_the_queue_permanently(cluster):
    leader, election = (cluster.connect(node).election("e") for node in "ab")
    with leader.campaign(LONG_S):
        campaign = InThread(election.campaign)
        until(leader.candidates)
        election.stop()
        with pytest.raises(dlm.LockCancelled, match="stopped"):
            campaign.outcome()
        until(lambda: not election.candidates())
    assert election.stopped
    assert list(election) == []


def test_the_tasks_that_a_campaign_has_started_survive_it(cluster):
    """The campaign opens the session, so the tasks that move kept locks inherit its context."""

    async def program():
        locks = dlm.AsyncClient(keep=True)
        election = locks.election("e", "first")
        async with await election.campaign(LONG_S) as term:
            election.stop()
            await asyncio.to_thread(cluster.restart, "a")
            observer = cluster.connect("b").election("e")
            await asyncio.to_thread(until, lambda: term.held._session is not term._session and observer.leader())
            assert term.valid
        await locks.close()

    asyncio.run(program())


def lead_until_stopped_at(locks, step):
    """Call a handler before that bytecode of the loop. Return whether the loop had so many."""
    election, steps = locks.election("e"), itertools.count()

    def trace(frame, event, _):
        frame.f_trace_opcodes = True
        if event == "opcode" and next(steps) == step:
            election.stop()
            locks.acquire("other", timeout=LONG_S).release(wait=True)  # the handler's own calls are not cancelled
        return trace

    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        for term in election:
            term.ending.wait(0.001)
            assert term.valid
            if not election.stopped:
                break
            assert term.ending.wait()
    finally:
        sys.settrace(previous)
    return election.stopped


@pytest.mark.long
def test_a_handler_may_stop_it_at_any_bytecode(three, nothing_left):
    locks, step = three.client("a"), 0
    while lead_until_stopped_at(locks, step):
        nothing_left(locks, "e/")
        step += STRIDE
    assert step > 1000
