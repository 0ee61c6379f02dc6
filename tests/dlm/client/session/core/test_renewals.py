"""``renew()`` starts a hold limit again, and the handle is valid for longer only if no node frees the lock."""

import pytest

import dlm
from dlm.client.session.core import renewals
from dlm.client.session.keeping.moves import Moves
from dlm.node.hold_limits import HoldLimits
from tests.dlm.hold_limits import LIMIT_S, SLACK_S, limited, local_and_remote, passes_on
from tests.dlm.keeping import FOREVER, KEEP_S, LEASE_S, KeepStage
from tests.mutation import fails_with, reverted
from vsync.testing.evs_views import Violation


def renew(stage, holder, held):
    """Return the exception, if there is one."""

    async def call():
        held.renew()

    return stage.call(holder, call)


def works(stage, holder, held, seconds):
    """Renew in short steps, and return the time of the last one."""
    end = stage.cluster.now + seconds
    while True:
        assert renew(stage, holder, held) is None
        if stage.cluster.now >= end:
            return stage.cluster.now
        stage.cluster.advance(LEASE_S / 2)


def moves_to(stage, holder, node):
    holder.reset(node)
    stage.until(lambda: [lock.key[0] for lock in stage.kept()] == [node])
    stage.cluster.advance(LEASE_S / 4)


@local_and_remote
@pytest.mark.parametrize("keep", [None, True])
@pytest.mark.parametrize("paused", [False, True], ids=["hung", "paused"])
@pytest.mark.long(except_every=3)
def test_the_lock_passes_on_one_limit_after_the_last_renewal(remote, keep, paused):
    stage = KeepStage()
    holder, held, _ = limited(stage, remote, keep=keep)
    waiter = stage.waiter()
    last = works(stage, holder, held, 3 * LIMIT_S)
    assert not waiter.ended()
    if paused:
        holder.stop(FOREVER)
    passes_on(stage, waiter, held, last + LIMIT_S)


def test_a_busy_loop_sends_few_requests_and_each_call_gets_nine_tenths(monkeypatch):
    stage, sent, renew_at_node = KeepStage(), [], HoldLimits.renew
    monkeypatch.setattr(HoldLimits, "renew", lambda *args: sent.append(renew_at_node(*args)))
    holder, held, _ = limited(stage)
    for _ in range(200):
        renew(stage, holder, held)
        called = stage.cluster.now
        stage.cluster.advance(LIMIT_S / 200)
        assert 0.9 * LIMIT_S <= stage.cluster.now - called + held.remaining_hold <= LIMIT_S + 0.001
    assert 15 <= len(sent) <= 25


@fails_with(reverted(renewals.renew, "limit.covered_until = until", "record.hold_until = until"))
def test_an_unconfirmed_renewal_extends_nothing():
    stage = KeepStage()
    holder, held, end = limited(stage, remote=True, keep=True)
    stage.cluster.advance(LIMIT_S / 2)
    holder.cut_off()
    assert renew(stage, holder, held) is None
    assert stage.cluster.now + held.remaining_hold == pytest.approx(end, abs=SLACK_S)
    passes_on(stage, stage.waiter(), held, end)


def test_a_renewal_after_the_expiry_raises_even_if_the_node_still_has_the_lock():
    stage = KeepStage()
    holder, held, _ = limited(stage)
    stage.locks.lockers[1].hold_limits.watching = False
    stage.cluster.advance(LIMIT_S)
    error = renew(stage, holder, held)
    assert (type(error), error.reason) == (dlm.LockLost, "max_hold")
    stage.cluster.advance(LEASE_S)
    assert not held.valid


def test_a_confirmation_that_is_read_after_the_old_deadline_still_counts():
    stage = KeepStage()
    holder, held, _ = limited(stage, keep=False)
    stage.cluster.advance(0.8 * LIMIT_S)

    async def renew_and_stall():
        held.renew()
        holder.stop(round(0.4e6 * LIMIT_S))

    stage.begin(holder, renew_and_stall)
    stage.cluster.advance(0.5 * LIMIT_S)
    assert held.valid


def test_a_handle_without_a_limit_or_without_its_lock_refuses():
    stage = KeepStage()
    holder, held = stage.holder()
    assert type(renew(stage, holder, held)) is dlm.InvalidRequest
    stage.call(holder, held.release)
    assert type(renew(stage, holder, held)) is dlm.NotHeld


@pytest.mark.parametrize("kind", ["multi-lock", "permit", "term"])
def test_every_kind_of_handle_is_renewed(kind):
    stage = KeepStage()
    holder, rival = stage.program(1), stage.program(2)
    take = {
        "multi-lock": lambda locks: locks.acquire_all("q", "r", max_hold=LIMIT_S),
        "permit": lambda locks: locks.semaphore("r", 1, max_hold=LIMIT_S).acquire(),
        "term": lambda locks: locks.election("r", max_hold=LIMIT_S).campaign(),
    }[kind]
    held = stage.call(holder, lambda: take(holder.client))
    waiter = stage.begin(rival, lambda: take(rival.client))
    last = works(stage, holder, held, 2 * LIMIT_S)
    assert stage.result(waiter).valid
    assert (held.lost.reason, waiter.ended_at) == ("max_hold", pytest.approx(last + LIMIT_S, abs=SLACK_S))


def test_a_job_that_renews_is_recorded():
    stage = KeepStage()
    holder = stage.program(1)

    async def job(held):
        for _ in range(4):
            await holder.process.sleep(round(0.5e6 * LIMIT_S))
            held.renew()

    results = [
        stage.call(holder, lambda: holder.client.once_per("job", 60, job, max_hold=LIMIT_S, clock=lambda: 1.0))
        for _ in range(2)
    ]
    assert results == [True, False]


def test_a_wedged_leader_does_not_lead_again_before_its_body_has_ended():
    stage, terms = KeepStage(), []
    leader, observer = stage.program(1), stage.program(2)

    async def lead():
        async for term in leader.client.election("e", max_hold=LIMIT_S):
            terms.append(term.fence)
            if len(terms) == 2:
                return term.valid
            await leader.process.sleep(round(3e6 * LIMIT_S))

    call, election = stage.begin(leader, lead), observer.client.election("e")
    stage.cluster.advance(2 * LIMIT_S)
    assert (stage.call(observer, election.leader), stage.call(observer, election.candidates)) == (None, ())
    assert len(terms) == 1
    assert stage.result(call) is True


def test_a_holder_cannot_delay_a_break_by_renewals():
    stage = KeepStage()
    holder, held, _ = limited(stage, keep=True)
    holder.client._connection.confirms_breaks = False
    operator = stage.program(2)
    stage.begin(operator, lambda: operator.client.break_lock("r"))
    stage.until(lambda: held._loss_now())
    request = {"h": held._serial, "max_hold_us": FOREVER}
    reply = held._session.request("renew", request)
    stage.until(reply.done)
    assert reply.error.code == "lost"


# -- moves and restarts


@local_and_remote
def test_a_holder_that_renews_keeps_its_lock_through_a_rolling_restart(remote):
    stage = KeepStage()
    holder, held, _ = limited(stage, remote, KEEP_S)
    for node in 1, 2, 3:
        holder.goes_to = node % 3 + 1 if remote else 1
        stage.stop(node)
        renew(stage, holder, held)
        stage.start(node)
        last = works(stage, holder, held, KEEP_S)
    passes_on(stage, stage.waiter(), held, last + KEEP_S)


def test_a_renewal_between_two_sessions_counts_after_the_move():
    stage = KeepStage()
    holder, held, _ = limited(stage, remote=True, keep=True)
    stage.cluster.advance(LIMIT_S / 2)
    holder.channel.reset()
    holder.reset(None)
    stage.until(stage.parked)
    renew(stage, holder, held)
    end, holder.goes_to = stage.cluster.now + LIMIT_S, 2
    passes_on(stage, stage.waiter(), held, end)


@fails_with(
    reverted(Moves._resume, "max(record.hold_until, limit.asked_until)", "record.hold_until"),
    raises=(AssertionError, Violation),
)
def test_the_next_node_knows_of_a_renewal_whose_reply_is_read_after_the_move(monkeypatch):
    stage, unread, answered = KeepStage(), [], renewals._answered
    holder, held, _ = limited(stage, remote=True, keep=True)
    stage.cluster.advance(LIMIT_S / 2)
    monkeypatch.setattr(renewals, "_answered", lambda *args: unread.append(args))
    renew(stage, holder, held)
    end = stage.cluster.now + LIMIT_S
    stage.until(lambda: unread)
    monkeypatch.setattr(renewals, "send", bool)  # the program stalls before it can ask the next node
    moves_to(stage, holder, 2)
    answered(*unread[0])
    holder.stop(FOREVER)
    passes_on(stage, stage.waiter(), held, end)


@fails_with(
    reverted(HoldLimits._kept_lock, "(lock.kept.ticket, move) in handle.tickets", "True"),
    raises=(AssertionError, Violation),
)
@pytest.mark.parametrize("returns", [False, True], ids=["elsewhere", "back again"])
def test_the_timer_of_a_previous_session_spares_a_renewed_lock_that_is_parked_again(returns):
    stage = KeepStage()
    holder, held, first_end = limited(stage, remote=True, limit_s=KEEP_S, keep=True)
    other = stage.program(1)  # behind its earlier timer, the node does not notice that the next one is stale
    sooner = first_end - stage.cluster.now - LEASE_S / 8
    _held = stage.call(other, lambda: other.client.acquire("other", max_hold=sooner))
    waiter = stage.waiter()
    for node in (2, 1) if returns else (2,):
        moves_to(stage, holder, node)
    last = works(stage, holder, held, first_end - stage.cluster.now - 2 * LEASE_S)
    stage.cluster.advance(LEASE_S / 10)
    holder.channel.reset()
    holder.reset(None)
    stage.until(stage.parked)
    assert stage.cluster.now < first_end - LEASE_S / 4
    passes_on(stage, waiter, held, last + KEEP_S)


def test_a_keep_time_that_was_cut_to_the_rest_of_the_limit_grows_with_a_renewal():
    stage = KeepStage()
    holder, held, _ = limited(stage)
    stage.cluster.advance(0.6 * LIMIT_S)
    operator = stage.program(1)
    stage.call(operator, lambda: operator.client._attempt(lambda session: session.call("drain", {"on": True})))
    stage.until(stage.kept)
    assert stage.kept()[0].kept.keep_ms < 0.5e3 * LIMIT_S
    works(stage, holder, held, LEASE_S)
    assert stage.kept()[0].kept.keep_ms > 0.9e3 * LIMIT_S
