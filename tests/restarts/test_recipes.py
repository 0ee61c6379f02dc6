"""Counters, semaphores and elections beside restarts and stopped programs, with and without a keep time."""

import contextlib
import os
import signal
import subprocess
import sys

import pytest

import dlm
from tests.dlm_client.fakes import InThread
from tests.restarts.site import LONG_S, Site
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
        until(lambda: len(site.local("a").show("invoices/counter/life", fresh=True).holders) == 3)
    assert [counter.add() for counter in counters] == [4, 5, 6]


def test_each_program_hears_that_a_counter_has_begun_again(site):
    counters = counters_at(site, "orders", "aaa")
    assert [counter.add() for counter in counters] == [1, 2, 3]
    site.cluster.kill("a")
    until(lambda: site.local("b").show("orders/counter/life", fresh=True) is None)
    site.heal()
    for counter in counters:
        with pytest.raises(dlm.LockLost):
            counter.add()


def test_a_remote_client_does_not_leave_its_counter_behind(site):
    counter = site.stack.enter_context(site.remote().counter("tickets"))
    assert counter.add() == 1
    url = site.cluster[counter._client.session.channel.welcome["node"]["name"]].url
    assert site.start("vsync", "drain", url=url).wait(LONG_S) == 0
    with pytest.raises(dlm.NotConnected):
        counter.add()
    assert site.start("vsync", "drain", "--undo", url=url).wait(LONG_S) == 0
    assert counter.add() == 2


def test_a_stopped_waiter_costs_at_most_one_permit(site):
    locks = site.local("a")
    permits = [locks.semaphore("licences", 4).acquire() for _ in range(4)]
    waiter = subprocess.Popen([sys.executable, "-c", WAITER, site.cluster["b"].url], preexec_fn=die_with_parent())
    with contextlib.ExitStack() as stack:
        stack.enter_context(waiter)
        stack.callback(waiter.kill)
        until(lambda: sum(bool(info.waiters) for info in locks.ls("licences/permits/", fresh=True)) == 4)
        waiter.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, waiter.pid, os.WSTOPPED)
        for permit in permits:
            permit.release()
        others = site.local("c").semaphore("licences", 4)
        taken = [others.acquire(timeout=LONG_S) for _ in range(3)]
        assert len({permit.number for permit in taken}) == 3


def test_observers_hear_that_a_term_was_broken(site):
    term = site.local("a").election("chair").campaign()
    changes = site.local("b").election("chair").changes()
    assert next(changes).term == term.fence
    site.local("c").break_lock("chair/leader")
    assert InThread(lambda: next(changes)).outcome() is None
