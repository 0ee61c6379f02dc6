"""Other lock services beside our own figures: each starts where it is installed, and one pair works."""

from __future__ import annotations

import socket
import ssl
import subprocess
import sys
import time
from contextlib import ExitStack, closing
from types import SimpleNamespace

import pytest

from tests.lab.lock_bench.callers import Callers, of_peer
from tests.lab.lock_bench.pairs import at_peer
from tests.lab.lock_bench.peers.postgres import AdvisoryLocks, Postgres
from tests.lab.lock_bench.peers.redlock import Redlock
from tests.lab.lock_bench.peers.services import ALL_PEERS, TLS_PEERS, Server, missing


@pytest.mark.long
@pytest.mark.live
@pytest.mark.timing
@pytest.mark.parametrize("peer", sorted(ALL_PEERS))
def test_its_servers_start_and_a_pair_works(peer: str) -> None:
    if why := missing(peer):
        pytest.skip(f"{peer}: {why}")
    with Server(peer) as server, Callers([(at_peer, peer, server.ports, "try")]) as callers:
        found = callers.measure("", 0.1)
    assert found.value > 0
    assert found.p50_us
    assert found.messages == 0  # of ours


@pytest.mark.long
@pytest.mark.live
@pytest.mark.parametrize("peer", TLS_PEERS)
def test_with_tls_a_pair_works_and_every_server_requires_a_certificate(peer: str) -> None:
    if why := missing(peer):
        pytest.skip(f"{peer}: {why}")
    with Server(peer, encrypted=True) as server, of_peer(server, 1) as callers:
        assert callers.measure("", 0.1).value > 0
        anonymous = ssl.create_default_context(cafile=server.tls.certificate)
        for port in server.ports:
            with (
                socket.create_connection(("127.0.0.1", port), timeout=30) as tcp,
                pytest.raises(ssl.SSLError, match=r"ALERT.*CERTIFICATE"),
                anonymous.wrap_socket(tcp, server_hostname="127.0.0.1") as connection,
            ):
                connection.recv(1)


@pytest.mark.parametrize("peer", sorted(ALL_PEERS))
def test_what_is_not_installed_is_named(peer: str, monkeypatch: pytest.MonkeyPatch) -> None:
    program, package, *_ = ALL_PEERS[peer]
    monkeypatch.setattr("tests.lab.lock_bench.peers.services.shutil.which", lambda name: None)
    monkeypatch.setattr("tests.lab.lock_bench.peers.services.glob.glob", lambda pattern: [])
    assert missing(peer) == f"{program} is not installed (package {package})"


@pytest.mark.long
@pytest.mark.live
def test_redlock_needs_a_majority_and_leaves_other_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    if why := missing("redlock"):
        pytest.skip(why)
    import redis

    with Server("redlock") as server, ExitStack() as stack:
        servers = [stack.enter_context(redis.Redis("127.0.0.1", port)) for port in server.ports]
        for each in servers[:2]:
            each.set("name", "other")
        retries = []
        clock = SimpleNamespace(monotonic=time.monotonic, sleep=lambda _: retries.append(servers[1].delete("name")))
        monkeypatch.setattr("tests.lab.lock_bench.peers.redlock.time", clock)
        held = Redlock(server.ports, 600, 0).acquire("name")
        assert retries == [1]
        assert [each.get("name") for each in servers] == [b"other", held.value, held.value]
        held.release()
        assert [each.get("name") for each in servers] == [b"other", None, None]


@pytest.mark.long
@pytest.mark.live
def test_etcd_over_grpc_polls_until_the_holder_releases() -> None:
    if why := missing("etcd-grpc"):
        pytest.skip(why)
    program = """if True:
        import sys, time
        from tests.lab.lock_bench.peers.etcd_grpc import EtcdGrpc

        first, second = (EtcdGrpc([*map(int, sys.argv[1:])], 0) for _ in range(2))
        held = first.acquire("name" * 50)
        time.sleep = lambda _: (print("busy"), held.release())
        second.acquire("name" * 50)
        print("granted")
    """
    with Server("etcd-grpc") as server:  # the threads of gRPC must stay out of this process, which forks
        output = subprocess.check_output([sys.executable, "-c", program, *map(str, server.ports)], text=True)
    assert output.split() == ["busy", "granted"]


@pytest.mark.long
@pytest.mark.live
def test_postgres_shows_the_advisory_lock_until_its_release() -> None:
    if why := missing("postgres"):
        pytest.skip(why)
    import psycopg

    query = "SELECT mode FROM pg_locks WHERE locktype = 'advisory' AND granted"
    with (
        Postgres() as server,
        psycopg.connect(server.url) as observer,
        closing(AdvisoryLocks(server.port)) as locks,
    ):
        held = locks.acquire("name")
        assert observer.execute(query).fetchall() == [("ExclusiveLock",)]
        held.release()
        assert observer.execute(query).fetchall() == []
    with pytest.raises(psycopg.OperationalError):
        psycopg.connect(server.url)
