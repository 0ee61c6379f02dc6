"""Programs that wait for a daemon obey SIGTERM and Ctrl-C, also under the real uvicorn."""

import signal
import socket
import sys
from contextlib import closing
from pathlib import Path

import pytest

from tests.frameworks.pages import PATIENCE_S, Page, Programs, needs
from tests.waiting import until
from vsync.testing.local_cluster import free_ports

pytestmark = [pytest.mark.long, pytest.mark.parametrize("stop", [signal.SIGTERM, signal.SIGINT])]

SERVICE = """
import asyncio
from contextlib import asynccontextmanager
from fastapi import FastAPI
import dlm

locks, blocking = dlm.AsyncClient(), dlm.Client()

async def lead(election):
    async for term in election:
        await term.ending.wait()

@asynccontextmanager
async def lifespan(app):
    async with locks:
        election = locks.election("leader")
        leader = asyncio.create_task(lead(election))
        yield
        election.stop()
        await leader

app = FastAPI(lifespan=lifespan)

@app.get("/")
def work():
    print("working", flush=True)
    with blocking.lock("x"):
        pass
"""
STARTING = """
from contextlib import asynccontextmanager
from fastapi import FastAPI
import dlm

locks, blocking = dlm.AsyncClient(), dlm.Client()

@asynccontextmanager
async def lifespan(app):
    await locks.open()
    blocking.open()
    {}
    yield

app = FastAPI(lifespan=lifespan)
"""
PLAIN = """
import signal, dlm
signal.signal(signal.SIGINT, signal.default_int_handler)
dlm.Client().acquire("x")
"""


@pytest.fixture
def programs(tmp_path, monkeypatch):
    """Programs on a host whose daemon is down."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("VSYNC_URL", str(tmp_path / "socket"))
    with closing(Programs(tmp_path)) as programs:
        yield programs


def wait_for(program, text):
    until(lambda: text in program.log.read_text(), text, PATIENCE_S)


def test_the_manuals_lifespan_waits_and_obeys(programs, stop):
    needs("alembic", "apscheduler", "fastapi", "uvicorn")
    Page("workers").write_files()
    server = programs.start(sys.executable, "-m", "uvicorn", "site_app:app", "--port", free_ports(1)[0])
    wait_for(server, "still trying to connect")
    server.send_signal(stop)
    server.wait(PATIENCE_S)
    assert "NotConnected" in server.log.read_text()


def test_a_service_starts_and_stops_with_a_waiting_candidate_and_request(programs, stop):
    needs("fastapi", "uvicorn")
    Path("service.py").write_text(SERVICE)
    (port,) = free_ports(1)
    server = programs.start(sys.executable, "-m", "uvicorn", "service:app", "--port", port)
    wait_for(server, "Uvicorn running")
    with socket.create_connection(("127.0.0.1", port)) as browser:
        browser.sendall(b"GET / HTTP/1.1\r\nHost: test\r\n\r\n")
        wait_for(server, "working")
        wait_for(server, "still trying to connect")
        server.send_signal(stop)
        server.wait(PATIENCE_S)
    assert "Application shutdown complete" in server.log.read_text()


@pytest.mark.dlm(nodes=1)
@pytest.mark.parametrize(
    "wait", ["await locks.acquire('x')", "blocking.acquire('x')", "await locks.election('e').campaign()"]
)
@pytest.mark.live
def test_a_lifespan_that_waits_for_a_holder_obeys(programs, dlm_daemons, monkeypatch, stop, wait):
    needs("fastapi", "uvicorn")
    monkeypatch.setenv("VSYNC_URL", dlm_daemons.url())
    Path("service.py").write_text(STARTING.format(wait))
    rival = dlm_daemons.connect()
    with rival.lock("x"), rival.election("e").campaign():
        server = programs.start(sys.executable, "-m", "uvicorn", "service:app", "--port", free_ports(1)[0])
        until(lambda: any(row.waiters for row in rival.ls()), "the request", PATIENCE_S)
        server.send_signal(stop)
        server.wait(PATIENCE_S)
    assert "Application startup failed" in server.log.read_text()


def test_a_plain_program_obeys(programs, stop):
    program = programs.start(sys.executable, "-c", PLAIN)
    wait_for(program, "still trying to connect")
    program.send_signal(stop)
    assert program.wait(PATIENCE_S) == -stop
