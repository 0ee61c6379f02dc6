"""Remote clients go where they are served."""

import contextlib
import gc
import logging
import os
import socket

import pytest

import dlm
import vsync
from tests.dlm.client.fakes import InThread
from tests.dlm.client.session.restarts.site import LONG_S, Watch
from tests.waiting import until
from vsync.ipc.remote import dial
from vsync.testing.local_cluster import free_ports

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timeout(240)]


def node_of(locks):
    return locks._latest_session.channel.welcome["node"]["name"]


def address(site, *ports):
    return f"vsync://{','.join(f'127.0.0.1:{port}' for port in ports)}?key={site.key}"


@contextlib.contextmanager
def drained(site, node):
    with vsync.connect(site.cluster[node].url) as operator:
        operator.channel.call("dlm", "drain", {"on": True}, LONG_S)
        try:
            yield
        finally:
            operator.channel.call("dlm", "drain", {"on": False}, LONG_S)


def test_open_clients_leave_a_node_that_drains(site):
    idle, holder, candidate = site.remote(), site.remote(), site.remote()
    held, term = holder.acquire("held"), site.local("b").election("chair").campaign()
    campaign = InThread(candidate.election("chair").campaign)
    until(site.local("b").election("chair").candidates)
    assert {node_of(each) for each in (idle, holder, candidate)} == {"a"}
    with drained(site, "a"), Watch([held]):
        assert idle.acquire("first", timeout=LONG_S).valid
        until(lambda: held.kept)
        assert holder.acquire("second", timeout=LONG_S).valid
        term.resign()
        assert campaign.outcome().valid


def test_threads_of_one_client_leave_a_node_together(site):
    locks, held, other = site.remote(), site.local("b").acquire("queue"), site.local("c")
    calls = [InThread(lambda: locks.acquire("queue", "PR")) for _ in range(4)]
    until(lambda: len(locks.contenders("queue") or ()) == 4)
    with drained(site, "a"):
        until(lambda: sum(one.node != 1 for one in other.contenders("queue") or ()) == 4)
        held.release()
        assert all(call.outcome().valid for call in calls)
    assert locks._connection._attempts <= 1 + len(calls)


def test_a_name_with_several_addresses_stands_for_several_nodes(monkeypatch):
    found = [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (f"127.0.0.{n}", 7)) for n in (1, 2, 3)]
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: found)
    assert dial._in_order([("locks", 7)], listed=True) == [info[4] for info in found]


def test_a_client_behind_a_balancer_tries_again(site, monkeypatch):
    ports, connect = iter(site.ports[name] for name in "aab"), socket.create_connection
    monkeypatch.setattr(socket, "create_connection", lambda _, limit: connect(("127.0.0.1", next(ports)), limit))
    with drained(site, "a"):
        assert node_of(site.remote("a")) == "b"


def test_a_silent_node_does_not_use_up_the_time(site, monkeypatch):
    monkeypatch.setattr(dial, "CONNECT_S", 10 * LONG_S)
    monkeypatch.setattr(dial, "NEXT_S", 0.3)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = address(site, silent.getsockname()[1], site.ports["b"]) + "&order=listed"
        assert node_of(InThread(lambda: site.connect(url)).outcome()) == "b"


def test_clients_spread(site):
    assert {node_of(site.connect(address(site, *site.ports.values()))) for _ in range(50)} == set("abc")


def test_a_dropped_client_that_holds_nothing_is_closed(site):
    def count():
        gc.collect()
        return len(os.listdir("/proc/self/task")), len(os.listdir("/proc/self/fd"))

    dlm.connect(site.url("a")).close()  # starts the threads that all clients share
    before = count()
    for url in 5 * [site.url("a"), site.cluster["a"].url]:
        dlm.connect(url).acquire("dropped").release()
    until(lambda: all(now <= then + 2 for now, then in zip(count(), before, strict=True)))


def test_a_client_does_not_connect_again_to_the_stopping_node_that_it_leaves(site, monkeypatch):
    held, ports, connect = site.remote().acquire("moves", keep=True), [], dial._connect
    monkeypatch.setattr(dial, "_connect", lambda address: ports.append(address[1]) or connect(address))
    with Watch([held]):
        site.restart("a")
    assert ports == [site.ports["b"]]


def test_retries_slow_down_and_name_their_cause_once(site, caplog):
    ports = free_ports(2)
    locks = dlm.Client(address(site, *ports), patience=6)
    with caplog.at_level(logging.WARNING, "dlm"), pytest.raises(dlm.NotConnected) as failed:
        locks.acquire("x")
    assert all(f"127.0.0.1:{port} refuses the connection" in str(failed.value) for port in ports)
    assert [record.getMessage().split(":")[0] for record in caplog.records] == ["still trying to connect"]
    assert locks._connection._attempts < 20  # with a constant pause: 120


@pytest.mark.timing
def test_a_shorter_lease_costs_no_remote_holder_its_lock(site):
    def set_lease(ms):
        with vsync.connect(site.cluster["a"].url) as operator:
            operator.change_settings({"timing.lease_ms": ms})

    set_lease(60_000)
    locks = site.remote(keep=False)
    with Watch([locks.acquire("lease", timeout=LONG_S)]):
        lease = locks._latest_session.lease()
        until(lambda: locks._latest_session.lease() != lease)  # it asks next when the long lease says so
        set_lease(2000)
        began = locks._latest_session.clock_us()
        until(lambda: locks._latest_session.clock_us() > began + 5_000_000)  # the node's limit for silence is 4 s
