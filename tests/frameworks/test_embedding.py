"""The files in docs/embedding.md, each as the only host of its cluster."""

import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

import dlm
import vsync
from tests.frameworks.pages import PATIENCE_S, Page, needs
from tests.frameworks.web_requests import post
from tests.vsync.runtime.seeds.loopback import SECRET, new_address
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


def test_the_service_starts(programs, monkeypatch):
    write_page(monkeypatch)
    service = programs.start(sys.executable, "service.py")
    until(lambda: "starts: {'a': 1}" in service.log.read_text(), "the service")
    service.terminate()
    assert service.wait(PATIENCE_S) == 0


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
