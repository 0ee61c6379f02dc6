"""Remote clients whose daemons stall stay connected, and leave a daemon only for one that has a lease."""

import asyncio
import socket

import pytest

import dlm
from tests.dlm.client.fakes import InThread
from tests.dlm.client.session.restarts.site import LONG_S, Watch
from tests.waiting import until
from vsync.helpers.clock import boot_us
from vsync.ipc.remote import dial

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timeout(240)]


def rests(client):
    return client._connection.session.channel.pace.rests and client._connection.keeper.listens


def stall(site, *nodes):
    for node in nodes:
        site.cluster.stop(node)
        site.stack.callback(site.cluster.cont, node)


def test_a_stall_of_two_daemons_costs_no_remote_client_its_session(site, monkeypatch):
    monkeypatch.setattr(dial, "NEXT_S", 0.3)
    holder, waiter, leader, candidate = (site.remote(nodes) for nodes in ("abc", "abc", "bac", "abc"))
    held, term = holder.acquire("stall"), leader.election("stall").campaign()
    calls = [InThread(lambda: waiter.acquire("stall")), InThread(candidate.election("stall").campaign)]
    until(lambda: holder.contenders("stall") and leader.election("stall").candidates())

    def stall_until_all_have_searched(clients):
        until(lambda: all(map(rests, clients)))
        connections = [client._connection for client in clients]
        before = [(each.session, each._attempts) for each in connections]
        stall(site, "a", "b")
        until(lambda: all(each._attempts > count for each, (_, count) in zip(connections, before, strict=True)))
        assert [session.closed for session, _ in before] == [None] * len(clients)
        for node in "ab":
            site.cluster.cont(node)
        until(lambda: all(client.state == "open" for client in clients))

    async def with_an_event_loop():
        async with dlm.AsyncClient(site.url(*"abc")) as locks, locks.lock("stall/asyncio") as other:
            await asyncio.to_thread(stall_until_all_have_searched, [holder, waiter, leader, candidate, locks])
            assert other.valid

    with Watch([held, term.held]):
        asyncio.run(with_an_event_loop())
    held.release()
    term.resign()
    assert all(call.outcome().valid for call in calls)


def test_resting_clients_behind_a_balancer_leave_a_daemon_that_hangs(site, monkeypatch):
    target, connect = ["a"], socket.create_connection
    monkeypatch.setattr(socket, "create_connection", lambda _, s: connect(("127.0.0.1", site.ports[target[0]]), s))
    holder, waiter = site.remote("a"), site.remote("a")
    held = holder.acquire("hangs")
    call = InThread(lambda: waiter.acquire("hangs", timeout=LONG_S))
    until(lambda: holder.contenders("hangs") and rests(holder) and rests(waiter))
    with Watch([held]):
        stall(site, "a")
        target[0] = "b"
        until(lambda: held._session.channel.welcome["node"]["name"] == "b")
    held.release()
    assert call.outcome().valid


@pytest.mark.timing  # only a session timeout that is longer than the lease lets a client rest for so long
def test_a_waiter_renews_its_lease_before_it_gets_the_lock(site):
    held, waiter = site.local("b").acquire("rested"), site.remote("a")
    pace = waiter._latest_session.channel.pace
    call = InThread(lambda: (waiter.acquire("rested"), pace.answer.asked))
    until(lambda: rests(waiter) and boot_us() - pace.asked > 3 * pace.interval)
    previous = pace.answer.asked
    held.release()
    granted, asked = call.outcome()
    assert asked > previous
    until(lambda: granted.kept)
