"""Replicated state under the real web servers."""

import signal
from pathlib import Path

import pytest

from tests.frameworks.pages import PATIENCE_S, needs
from tests.frameworks.web_requests import post
from tests.waiting import until
from vsync.testing.local_cluster import free_ports

pytestmark = [pytest.mark.long, pytest.mark.live]

APPLICATIONS = {
    "wsgi": """
import json, os, vsync
visits = vsync.ReplicatedDict(vsync.connect(), os.getcwd()[-30:])
def app(environ, respond):
    visits["count"] = count = visits.get("count", 0, timeout=30) + 1
    respond("200 OK", [("Content-Type", "application/json")])
    return [json.dumps([count, os.getpid()]).encode()]
""",
    "module": """
import os, fastapi, vsync
visits = vsync.ReplicatedDict(vsync.connect(), os.getcwd()[-30:])
app = fastapi.FastAPI()
@app.post("/")
def visit():
    visits["count"] = count = visits.get("count", 0, timeout=30) + 1
    return count, os.getpid()
""",
    "lifespan": """
import contextlib, os, fastapi, vsync
@contextlib.asynccontextmanager
async def lifespan(app):
    global visits
    async with vsync.AsyncClient() as client:
        async with vsync.AsyncReplicatedDict(client, os.getcwd()[-30:]) as visits:
            yield
app = fastapi.FastAPI(lifespan=lifespan)
@app.post("/")
async def visit():
    await visits.set("count", count := await visits.get("count", 0, timeout=30) + 1)
    return count, os.getpid()
""",
}


def serve(programs, application, workers):
    needs("gunicorn", "uvicorn", "fastapi")
    Path("shop.py").write_text(APPLICATIONS[application])
    (port,) = free_ports(1)
    command = ["gunicorn", "--bind", f"127.0.0.1:{port}"] if application == "wsgi" else ["uvicorn", "--port", port]
    return programs.start(*command, "--workers", workers, "shop:app"), port


def visit(port):
    status, body = until(lambda: post(port, "/"), "the server")
    assert status == 200
    return body


@pytest.mark.parametrize(
    ("application", "stop"),
    [("wsgi", signal.SIGTERM), ("module", signal.SIGINT), ("lifespan", signal.SIGTERM)],
    ids=["gunicorn", "uvicorn-module", "uvicorn-lifespan"],
)
def test_the_state_survives_a_stop_of_the_server(programs, application, stop):
    for count, workers in enumerate((1, 1) if application == "module" else (2, 1), 1):
        server, port = serve(programs, application, workers)
        assert visit(port)[0] == count
        server.send_signal(stop)
        server.wait(PATIENCE_S)


def test_a_reload_of_gunicorn_loses_no_write(programs):
    server, port = serve(programs, "wsgi", 1)
    visits = [visit(port)]
    for workers in 2, 3:
        server.send_signal(signal.SIGHUP)
        until(lambda: visits.append(visit(port)) or len({pid for _, pid in visits}) == workers, "the new worker")  # noqa: B023
    assert [count for count, _ in visits] == list(range(1, len(visits) + 1))
