"""A daemon and a PostgreSQL server per file; a directory, programs, a database and a Redis per test."""

import contextlib
import glob
import os
import sys
from pathlib import Path

import pytest

import dlm
from tests.frameworks.pages import PATIENCE_S, Programs, needs
from tests.lab.lock_bench.peers.postgres import PROGRAM, Postgres
from tests.timers import LiveCluster
from tests.waiting import until
from vsync.testing.local_cluster import free_ports


@pytest.fixture(scope="module")
def cluster():
    with LiveCluster(1) as cluster:
        yield cluster


@pytest.fixture
def locks(cluster):
    """The test's own client, at a node that grants locks."""
    with contextlib.closing(dlm.connect(cluster.nodes[-1].url, patience=PATIENCE_S)) as client:
        with contextlib.suppress(dlm.LockSuspended):
            client.acquire("ready", timeout=PATIENCE_S).release()
        yield client


@pytest.fixture
def programs(cluster, locks, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in [name for name in os.environ if name.startswith(("CELERY_", "RQ_"))]:
        monkeypatch.delenv(name)  # they could name a broker that is not the test's
    monkeypatch.setenv("VSYNC_URL", cluster["a"].url)
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path))  # for gunicorn's control socket
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    programs = Programs(tmp_path)
    yield programs
    programs.close()


@pytest.fixture
def redis_port(programs):
    needs("redis", programs=["redis-server"])
    (port,) = free_ports(1)
    server = programs.start("redis-server", "--bind", "127.0.0.1", "--port", port, "--save", "")
    until(lambda: "Ready to accept" in server.log.read_text(), "Redis")
    return port


@pytest.fixture(scope="module")
def postgres():
    needs("psycopg")
    if not glob.glob(PROGRAM):
        pytest.skip("PostgreSQL is not installed (Debian package postgresql)")
    with Postgres() as server:
        yield server


@pytest.fixture
def database(postgres, monkeypatch):
    """A connection to the empty database ``bank``. The environment leads programs to its server."""
    import psycopg

    for name in [name for name in os.environ if name.startswith("PG")]:
        monkeypatch.delenv(name)  # they could name a server that is not the test's
    monkeypatch.setenv("PGHOST", postgres.host)
    monkeypatch.setenv("PGPORT", str(postgres.port))
    monkeypatch.setenv("PGUSER", postgres.user)
    with psycopg.connect(postgres.url, autocommit=True) as admin:
        admin.execute("DROP DATABASE IF EXISTS bank WITH (FORCE)")
        admin.execute("CREATE DATABASE bank")
    with psycopg.connect(postgres.url, dbname="bank", autocommit=True) as connection:
        yield connection
