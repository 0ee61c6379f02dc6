"""Counters, semaphores and elections beside restarts and stopped programs, with and without a keep time."""

import contextlib
import os
import signal
import subprocess
import sys

import pytest

from dlm.recipes.former_release import FormerObserver
from tests.dlm.client.fakes import InThread
from tests.dlm.client.session.restarts.site import LONG_S, Site
from tests.waiting import until
from vsync.testing.local_cluster import die_with_parent

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timeout(240)]
WAITER = "import dlm, sys; dlm.connect(sys.argv[1]).semaphore('licences', 4).acquire()"


@pytest.fixture(scope="module")
def running():
    site = Site(keep_ms=0)
    with site.cluster:
        yield site


def counters_at(site, name, nodes):
    return [site.stack.enter_context(site.local(node, patience=LONG_S).counter(name)) for node in nodes]


def test_a_counter_goes_on_after_a_rolling_restart(site):
    counters = counters_at(site, "invoices", "abc")
    assert [counter.add() for counter in counters] == [1, 2, 3]
    for node in "abc":
        site.restart(node)
    assert [counter.add() for counter in counters] == [4, 5, 6]


def test_a_counter_outlives_the_only_node_that_has_used_it(site):
    counters = counters_at(site, "orders", "aaa")
    assert [counter.add() for counter in counters] == [1, 2, 3]
    site.cluster.kill("a")
    site.heal()
    assert [counter.add() for counter in counters] == [4, 5, 6]


def test_a_remote_client_counts_at_another_node_during_a_drain(site):
    locks = site.remote(patience=LONG_S)
    assert locks.counter("tickets").add() == 1
    url = site.cluster[locks._latest_session.channel.welcome["node"]["name"]].url
    assert site.start("vsync", "drain", url=url).wait(LONG_S) == 0
    assert locks.counter("tickets").add(timeout=LONG_S) == 2
    assert site.start("vsync", "drain", "--undo", url=url).wait(LONG_S) == 0


def test_a_stopped_waiter_costs_at_most_one_permit(site):
    locks = site.local("a")
    permits = [locks.semaphore("licences", 4).acquire() for _ in range(4)]
    waiter = subprocess.Popen([sys.executable, "-c", WAITER, site.cluster["b"].url], preexec_fn=die_with_parent())
    with contextlib.ExitStack() as stack:
        stack.enter_context(waiter)
        stack.callback(waiter.kill)
        until(lambda: locks.contenders("licences/permits"))
        waiter.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, waiter.pid, os.WSTOPPED)
        for permit in permits:
            permit.release()
        others = site.local("c").semaphore("licences", 4)
        taken = [others.acquire(timeout=LONG_S) for _ in range(3)]
        assert len({permit.number for permit in taken}) == 3


def test_a_waiter_that_is_stopped_between_its_requests_costs_no_permit(site):
    locks = site.local("a")
    permits = sorted((locks.semaphore("halves", 4).acquire() for _ in range(4)), key=lambda permit: permit.number)
    gate = site.local("b").acquire("halves/permits")
    first_request = InThread(lambda: site.local("b").acquire("halves/permits/0"))
    until(lambda: locks.contenders("halves/permits/0"))
    permits[3].release()
    assert InThread(site.local("c").semaphore("halves", 4).acquire).outcome().number == 3
    permits[0].release()
    assert first_request.outcome().valid
    assert gate.valid


def test_observers_hear_that_a_term_was_broken(site):
    term = site.local("a").election("chair").campaign()
    changes = site.local("b").election("chair").changes()
    assert next(changes).term == term.fence
    site.local("c").break_lock("chair/leader")
    assert InThread(lambda: next(changes)).outcome() is None


def test_a_restart_is_no_gap_if_the_quorum_returns_just_after_a_look_has_stopped(site, monkeypatch, as_beside_0_7):
    term, locks = site.local("a").election("quick").campaign(), site.local("b")
    changes, look, looks = locks.election("quick").changes(), FormerObserver._look, []
    assert next(changes).term == term.fence

    async def stopped_once(*args):
        looks.append(args)
        return await look(*args) if len(looks) > 1 else None

    monkeypatch.setattr(FormerObserver, "_look", stopped_once)
    monkeypatch.setattr(type(locks._connection), "expects_daemon", lambda *_: True)
    change = InThread(lambda: next(changes))
    term._announcer._notifiers[0].notify()
    until(lambda: len(looks) > 1, "a second look", 20)
    term.resign()
    assert change.outcome() is None


def test_a_leader_that_holds_its_lock_and_is_not_in_the_group_yet_leads(site, as_beside_0_7):
    """So it is after a restart, if its new session has the number of the former one."""
    term = site.local("a").election("same").campaign()
    (notifier,) = term._announcer._notifiers
    notifier._abandon()
    until(lambda: not notifier._groups.memberships, "the leave")
    changes = site.local("b").election("same").changes()
    assert next(changes).term == term.fence
    term.held.release()
    assert InThread(lambda: next(changes)).outcome() is None
