"""A lock with only a ticket can be resumed, and is otherwise an ordinary lock (M26)."""

from __future__ import annotations

from cProfile import Profile

import pytest

from dlm.node.locks import deferred_replies, kept_locks
from dlm.node.locks.kept_locks import KeptLocks
from dlm.node.locks.replies import Replies
from dlm.node.locks.taken_locks import TakenLocks
from dlm.protocol.modes import EX, NL, PR
from tests.dlm.keeping import KEEP_S, LEASE_S, KeepStage
from tests.dlm.raw_sessions import Raw, secret, stable_stage
from tests.mutation import fails_with, reverted

KEEP_US = round(KEEP_S * 1e6)


def keep_times(stage, node=3):
    return [lock.kept.keep_ms for lock in stage.kept(node)]


def gives_tickets(client):
    client.call("watch_keeping")
    return any(news.get("tickets") for news in client.pushes("keeping")[-1:])


# -- getting a ticket


def test_a_lock_with_only_a_ticket_is_resumed_with_its_token_and_still_has_no_keep_time():
    stage = stable_stage()
    first = Raw(stage, 1)
    assert gives_tickets(first)
    fence = first.hold()
    assert keep_times(stage) == [0]
    second = Raw(stage, 2)
    reply = second.resume()
    assert (reply["fence"], reply["ticket_only"]) == (fence, True)
    report = second.call("drain", on=True)
    assert ([row["name"] for row in report["held"]], report["kept"], report["keep_us"]) == (["r"], 0, KEEP_US)


def test_a_keep_time_can_be_added_and_given_up_again_without_losing_the_ticket():
    stage = stable_stage()
    client = Raw(stage, 1)
    fence = client.hold()
    assert client.call("keep", h=1, secret=secret(2))["keep_us"] == KEEP_US
    assert keep_times(stage) == [KEEP_US // 1000]
    client = Raw(stage, 2)
    assert "ticket_only" not in client.resume(2)
    assert client.ticket(number=3)["keep_us"] == 0
    assert keep_times(stage) == [0]
    assert Raw(stage, 1).resume(3)["fence"] == fence


def test_the_shortest_keep_time_is_more_than_a_ticket():
    """Released libraries ask for 1 ms with ``keep=0.001``, and their handles then outlast the session."""
    stage = stable_stage()
    client = Raw(stage, 1)
    client.lock()
    assert client.call("keep", h=1, secret=secret(), keep_us=1000)["keep_us"] == 1000
    valid_until = client.end.deadline + 1000
    close_by_node(stage, client)
    Raw(stage, 3).lock()
    assert stage.cluster[1].clock() > valid_until


@fails_with(reverted(KeptLocks._send_keep, "self._current_token(handle) or more", "more"))
def test_a_cached_lock_gets_its_ticket_with_the_token_of_its_current_use():
    stage = stable_stage()
    Raw(stage, 2).lock(mode=NL)  # on a replicated name, only the holder's node knows that token
    holder = stage.program(1)

    async def use_repeatedly():
        while not (held := await holder.client.acquire("r", cache=True))._record.entry.uses:
            await held.release()
        return held

    held = stage.call(holder, use_repeatedly)
    stage.until(stage.kept)
    assert [(lock.kept.keep_ms, lock.fence) for lock in stage.kept()] == [(0, held.fence)]


def test_unkeep_removes_the_ticket():
    stage = stable_stage()
    client = Raw(stage, 1)
    client.hold()
    client.call("unkeep", h=1)
    stage.until(lambda: not stage.kept())
    assert Raw(stage, 2).resume() == "unknown"
    assert not client.pushes("unkept")


@pytest.mark.parametrize("options", [{"answer": "delivery"}, {"recovery": True}, {"fencing": True}])
def test_a_lockspace_that_does_not_settle_or_does_not_keep_gives_no_ticket(options):
    client = Raw(stable_stage(), 1)
    client.call("space_create", space="s", **options)
    assert client.lock(space="s")["fence"]
    assert client.ticket() == "not_supported"


def test_a_refused_ticket_still_ends_the_keep_time():
    """The handle has given it up, so a drain must not take the lock for safe."""
    stage = KeepStage()
    client = Raw(stage, 1)
    client.lock()
    client.call("keep", h=1, secret=secret(2))
    assert client.ticket() == "not_supported"
    stage.until(lambda: not stage.kept())


def test_only_a_session_that_has_been_told_of_a_drain_gets_the_keep_time_instead_of_a_refusal():
    stage = KeepStage()
    told, other = Raw(stage, 1), Raw(stage, 1)
    told.call("watch_keeping")
    told.lock()
    other.lock(name=b"other")
    assert told.ticket() == "not_supported"
    told.call("drain", on=True)
    assert told.ticket()["keep_us"] == KEEP_US
    assert other.ticket() == "not_supported"


def test_a_cluster_without_a_keep_time_gives_no_ticket():
    client = Raw(stable_stage(keep_s=0), 1)
    client.lock()
    assert not gives_tickets(client)
    assert client.ticket() == "not_supported"


def test_tickets_are_withdrawn_while_the_keep_time_is_zero():
    stage = stable_stage()
    client = Raw(stage, 1)
    assert gives_tickets(client)
    client.hold()
    for keep_s in (0, KEEP_US / 1e6):
        stage.set_keep(keep_s)
        stage.until(lambda: not stage.kept() and client.pushes("unkept") == [{"h": 1}])
        assert gives_tickets(client) == bool(keep_s)
        assert (client.ticket(number=2) == "not_supported") == (not keep_s)


def test_tickets_have_their_own_limits_and_leave_all_room_for_kept_locks(monkeypatch):
    for limit, value in {
        "MAX_TICKETS_PER_SESSION": 2,
        "MAX_TICKETS_PER_NODE": 3,
        "MAX_KEPT_PER_SESSION": 3,
    }.items():
        monkeypatch.setattr(kept_locks, limit, value)
    stage = stable_stage()
    first, second = Raw(stage, 1), Raw(stage, 1)
    for h in (1, 2, 3):
        first.lock(h, b"a%d" % h)
        second.lock(h, b"b%d" % h)
    assert [first.ticket(h) == "too_many" for h in (1, 2, 3)] == [False, False, True]
    assert [second.ticket(h) == "too_many" for h in (1, 2)] == [False, True]
    assert first.ticket(1, number=2)["keep_us"] == 0
    assert all(first.call("keep", h=h, secret=secret(3))["keep_us"] == KEEP_US for h in (3, 2, 1))
    assert second.ticket(2)["keep_us"] == 0
    second.hang_up()
    assert [first.ticket(h, number=4)["keep_us"] for h in (1, 2)] == [0, 0]


# -- it behaves like an ordinary lock


def test_it_can_become_persistent():
    stage = stable_stage()
    client = Raw(stage, 1)
    client.hold()
    assert client.call("convert", h=1, mode=PR, persistent=True)["mode"] == PR
    assert client.pushes("unkept") == [{"h": 1}]
    client.hang_up()
    stage.cluster.advance(LEASE_S)
    assert [row["orphan"] for row in Raw(stage, 2).call("show_fresh", name=b"r")["holders"]] == [True]


def holder_of(stage, has_ticket, mode=EX, **args):
    """Return a client of node 1 that holds ``r``."""
    client = Raw(stage, 1)
    if "space" in args:
        client.call("space_open", space=args["space"])
    client.call("watch_keeping")
    (client.hold if has_ticket else client.lock)(mode=mode, **args)
    return client


def compared(story):
    """Return what a story observes with a ticket. It must be the same as without one, and take about as long."""
    results = []
    for has_ticket in (False, True):
        stage = stable_stage()
        began = stage.cluster.now
        results.append((story(stage, has_ticket), stage.cluster.now - began))
    (ordinary, usual_s), (observed, took_s) = results
    assert observed == ordinary
    assert abs(took_s - usual_s) < LEASE_S / 8
    return observed


def seen_at(stage, node):
    """Return what operators see of ``r`` at a node."""
    client, status = Raw(stage, node), stage.locks.lockers[node].status()
    row = client.call("show_fresh", name=b"r") or {"holders": []}
    events = [event for event in client.call("history", name=b"r")["events"] if event["session"]]
    return {
        "holders": [(lock["node"], lock["mode"], lock["kept"], lock["parked"]) for lock in row["holders"]],
        "status": {field: status[field] for field in ("kept", "parked", "lost")},
        "history": [(event["what"], event["code"]) for event in events],
        "held_at": len(client.call("held_at", name=b"r", position=status["applied"])["holders"]),
    }


def crash(stage, client):
    stage.crash(1)


def hang_up(stage, client):
    client.hang_up()


def close_lockspace(stage, client):
    client.call("space_close", space="default")


def close_by_node(stage, client):
    stage.cluster[1].interrupted(client.end.number, "slow")
    stage.cluster[1].close_session(client.end.number)


def stall(stage, client):
    stage.cluster[1].pause()
    stage.cluster.advance(2 * LEASE_S)
    stage.cluster[1].resume()


def stop(stage, client):
    stage.stop(1)


def purge(stage, client):
    assert client.call("purge", node=1, pid=client.end.number) == {"purged": 1}


def break_lock(stage, client):
    operator = Raw(stage, 2)
    (lock,) = [each for each in operator.call("show_fresh", name=b"r")["holders"] if each["node"] == 1]
    which = {field: lock[field] for field in ("node", "session", "h", "fence")}
    assert operator.call("break", name=b"r", **which) == {"outcome": "broken"}


ENDS = [crash, hang_up, close_lockspace, close_by_node, stall, stop, purge, break_lock]


@pytest.mark.parametrize("end", ENDS)
@pytest.mark.long(except_every=3)
def test_operators_see_no_difference_from_an_ordinary_lock(end):
    def story(stage, has_ticket):
        Raw(stage, 3).lock(mode=NL)  # so that the name is replicated in both cases
        client = holder_of(stage, has_ticket)
        seen = [seen_at(stage, 3)]
        end(stage, client)
        stage.cluster.advance(3 * LEASE_S)
        seen.append(seen_at(stage, 3))
        Raw(stage, 2).lock()
        stage.cluster.advance(KEEP_S * (end is stall))  # for so long, its program might still resume it
        lost = stage.locks.lockers[1].status()["lost"] if stage.cluster[1].up else None
        return *seen, seen_at(stage, 3), lost, client.pushes("lost")

    assert compared(story)[0]["status"]["kept"] == 0


@pytest.mark.parametrize("lock_delay_ms", [0, round(1000 * LEASE_S)])
@pytest.mark.parametrize("end", ENDS)
@pytest.mark.long(except_every=3)
def test_a_waiter_gets_it_as_soon_as_an_ordinary_lock_and_never_while_its_handle_is_valid(end, lock_delay_ms):
    """A handle that outlasted its session until its last lease would overlap with the grant after a goodbye."""

    def story(stage, has_ticket):
        waiter = Raw(stage, 3)
        waiter.call("space_set", lock_delay_ms=lock_delay_ms)
        client = holder_of(stage, has_ticket)
        generation, asked = client.end.generation, waiter.send("lock", h=1, name=b"r", mode=EX, valblk=True)
        stage.cluster.advance(LEASE_S / 4)
        if end is stall:
            stage.cluster[1].pause()
        else:
            end(stage, client)
        value_valid = waiter.result(asked)["value_valid"]
        has_lease = client.end.generation == generation and stage.cluster[1].clock() < client.end.deadline
        assert not has_lease or end in (hang_up, close_lockspace, close_by_node)
        return value_valid

    assert compared(story) is False


@fails_with(reverted(deferred_replies.known_here, "entry = table.own(key)", "return True"))
@pytest.mark.parametrize("is_cut_off", [False, True])
def test_the_grace_period_still_covers_it_after_a_change_to_answers_at_delivery(is_cut_off):
    """It is overdue immediately, so even a node that delivers messages only to itself can expire it."""
    stage = stable_stage()
    holder, waiter = holder_of(stage, has_ticket=True), Raw(stage, 3)
    stage.cluster[1].pause()
    stage.until(stage.parked)
    assert waiter.call("space_set", answer="delivery")["answer"] == "delivery"
    if is_cut_off:
        stage.mute(3)
    asked = waiter.send("lock", h=1, name=b"r", mode=EX)
    stage.until(lambda: not stage.kept())
    assert stage.cluster[1].clock() < holder.end.deadline, "the story needs a handle that is still valid"
    assert bool(stage.kept(2)) or not is_cut_off
    stage.until(lambda: asked in waiter.results or stage.cluster[1].clock() >= holder.end.deadline)
    assert asked not in waiter.results


@fails_with(reverted(TakenLocks._seal, "self._sessions.has_ticket(handle)", "keep"))
@pytest.mark.parametrize("take", [break_lock, purge])
def test_its_holder_cannot_evade_a_break_by_a_move(take):
    stage = stable_stage()
    client = holder_of(stage, True)
    if take is purge:
        client.send("purge", node=1, pid=client.end.number)
    else:
        take(stage, client)
    stage.cluster.advance(LEASE_S / 8)
    assert Raw(stage, 2).resume() == "broken"


def test_its_hold_limit_frees_it():
    def story(stage, has_ticket):
        client = holder_of(stage, has_ticket, max_hold_us=round(LEASE_S * 1e6))
        Raw(stage, 2).lock()
        return client.pushes("lost")

    assert compared(story) == [{"h": 1, "reason": "max_hold"}]


@fails_with(reverted(Replies.outcome, " or h in caller.tickets", ""))
def test_a_conversion_is_answered_only_when_all_members_have_it():
    """M10. Otherwise RESUME would restore a mode that the program has given up."""
    stage = stable_stage()
    client = holder_of(stage, True)
    stage.mute(1)
    asked = client.send("convert", h=1, mode=NL)
    stage.until(lambda: stage.kept(1)[0].mode == NL)
    stage.cluster.advance(LEASE_S / 20)
    assert stage.kept(3)[0].mode == EX
    assert asked not in client.results


def test_it_is_counted_once_if_the_table_is_lost():
    stage = stable_stage()
    client = holder_of(stage, True)
    stage.cluster[1].pause()
    stage.until(stage.parked)
    stage.crash(2, 3)
    stage.start(2, 3)
    stage.until(stage.grants)
    stage.crash(2, 3)
    stage.cluster[1].resume()
    stage.start(2, 3)
    stage.until(lambda: client.pushes("lost"))
    assert client.resume() == "unknown"
    assert stage.locks.lockers[1].status()["lost"] == 1


def calls_to_count_losses(count):
    stage = stable_stage()
    client, locker = Raw(stage, 1), stage.locks.lockers[1]
    for h in range(1, count + 1):
        client.hold(h, b"r%d" % h)
    stall(stage, client)
    stage.until(lambda: len(client.pushes("lost")) == count and locker.replica.open)
    locker.replica.now = locker.losses.log_at
    with Profile() as profile:
        locker.losses.write_log()
    assert locker.losses.total == count
    return sum(entry.callcount for entry in profile.getstats())


def test_counting_the_locks_that_were_not_resumed_takes_one_short_turn():
    assert calls_to_count_losses(40) == calls_to_count_losses(20)


# -- a planned restart does not take it for safe


def test_a_pause_waits_until_it_has_the_keep_time():
    waits_for_the_keep_time(stopping=(2, 3))


def test_a_stop_waits_until_it_has_the_keep_time():
    waits_for_the_keep_time(stopping=(1,))


def waits_for_the_keep_time(stopping):
    stage = stable_stage()
    client = holder_of(stage, True)
    for node in stopping:
        stage.cluster[node].leave()
    stage.cluster.advance(LEASE_S * 3 / 4)
    assert not stage.locks.lockers[stopping[0]].stop.is_leaving
    assert client.call("keep", h=1, secret=secret(2))["keep_us"] == KEEP_US
    client.send("ready")
    stage.until(lambda: stage.locks.lockers[stopping[0]].stop.is_leaving, LEASE_S / 2)


@pytest.mark.parametrize("stopping", [(1,), (2, 3)], ids=["stop", "pause"])
def test_requests_for_tickets_do_not_prolong_a_stop(stopping):
    stage = stable_stage()
    client, began = holder_of(stage, True), stage.cluster.now
    for node in stopping:
        stage.cluster[node].leave()
    while any(stage.cluster[node].up for node in stopping):
        client.send("keep", h=1, secret=secret(), ticket_only=True)
        stage.cluster.advance(LEASE_S / 4)
        assert stage.cluster.now - began < 3 * LEASE_S


def test_tickets_add_no_message_to_a_stop():
    sent = []
    for has_ticket in (False, True):
        stage = stable_stage()
        client, locker = holder_of(stage, has_ticket), stage.locks.lockers[1]
        before = locker.status()["sent"]
        stage.cluster[1].leave()
        client.call("keep", h=1, secret=secret(2))
        sent.append(locker.status()["sent"] - before)
    assert sent[1] <= sent[0]


def test_a_drain_lists_it():
    def story(stage, has_ticket):
        holder_of(stage, has_ticket)
        report = Raw(stage, 1).call("drain", on=True)
        return [row["name"] for row in report["held"]], report["kept"], report["keep_us"]

    assert compared(story) == (["r"], 0, KEEP_US)
