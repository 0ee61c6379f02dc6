"""The files in docs/embedding.md, each as the only host of its cluster."""

import re
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

import dlm
import vsync
from tests.frameworks.pages import PATIENCE_S, Page, needs
from tests.frameworks.web_requests import post
from tests.vsync.cluster.seeds.loopback import SECRET, new_address
from tests.waiting import until
from vsync.testing.local_cluster import free_ports

pytestmark = [pytest.mark.long, pytest.mark.live, pytest.mark.timing]


def write_page(monkeypatch, port=0):
    monkeypatch.setenv("VSYNC_SECRET", SECRET)
    address = new_address()
    alone = {'"shop.internal"': f'"{address}", address="{address}", name="a"', "expect=3": "expect=1"}
    page = Page("embedding", {**alone, "8000": port})
    page.write_files()
    return page


def test_the_service_starts_and_continues_after_sigterm(programs, monkeypatch):
    write_page(monkeypatch)
    for count in 1, 2:
        service = programs.start(sys.executable, "service.py")
        until(lambda: f"starts: {{'a': {count}}}" in service.log.read_text(), "the service")  # noqa: B023
        service.terminate()
        assert service.wait(PATIENCE_S) == -signal.SIGTERM


def test_sigterm_stops_the_node_in_the_lifespan_of_uvicorn_gracefully(programs, monkeypatch):
    needs("uvicorn", "fastapi")
    write_page(monkeypatch)
    Path("web.py").write_text(Path("web.py").read_text() + "import logging\nlogging.basicConfig(level='INFO')\n")
    for item, prices in ("tea", {"tea": 5}), ("milk", {"tea": 5, "milk": 5}):
        (port,) = free_ports(1)
        server = programs.start("uvicorn", "--port", port, "web:app")
        assert until(partial(post, port, f"/prices/{item}?cents=5"), "the server") == (200, prices)
        server.terminate()
        server.wait(PATIENCE_S)
        assert re.search(
            r"(?s)'prices' is closed\n.*:node_stopped reason=left.*shutdown complete", server.log.read_text()
        )
        assert "Traceback" not in server.log.read_text()


@pytest.mark.parametrize("server", ["uvicorn", "gunicorn"])
def test_two_workers_share_the_node_of_their_parent(server, programs, monkeypatch, tmp_path):
    needs(server, "fastapi", "flask")
    (port,) = free_ports(1)
    Page("fastapi" if server == "uvicorn" else "gunicorn", {"=10": f"={PATIENCE_S}"}).write_files()
    page = write_page(monkeypatch, port)
    parent = programs.start(*([sys.executable, "serve.py"] if server == "uvicorn" else page.command(server)))

    answers = [until(lambda: post(port), "the server")]
    with ThreadPoolExecutor(8) as pool:
        answers += pool.map(post, [port] * 39)
    assert sorted((status, body["number"]) for status, body in answers) == [(200, n) for n in range(1, 41)]

    # While the lock is taken, each worker gets a request, and waits for the lock at this node.
    socket = tmp_path / "node.sock"
    with ThreadPoolExecutor(64) as pool, closing(dlm.connect(socket)) as locks, locks.lock("invoices"):

        def both_workers_wait():
            pool.submit(post, port)
            return len({request.pid for request in locks.show("invoices").waiters}) == 2

        until(both_workers_wait, "both workers")

    parent.terminate()
    assert parent.wait(PATIENCE_S) == 0
    assert "Traceback" not in parent.log.read_text()
    with pytest.raises(vsync.NotConnected):
        vsync.connect(socket)
