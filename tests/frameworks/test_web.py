"""docs/frameworks/gunicorn.md and docs/frameworks/fastapi.md, with the real servers."""

import contextlib
import http.client
import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.frameworks.pages import PATIENCE_S, Page, needs, restart
from tests.waiting import until
from vsync.testing.local_cluster import free_ports

pytestmark = [pytest.mark.long, pytest.mark.live]

SERVERS = {
    "gunicorn": ("gunicorn", ["gunicorn", "flask", "gevent"]),
    "uwsgi": ("gunicorn", ["pyuwsgi", "flask"]),
    "uvicorn": ("fastapi", ["uvicorn", "fastapi", "uvloop"]),
}


def serve(programs, server, changes):
    name, modules = SERVERS[server]
    needs(*modules)
    (port,) = free_ports(1)
    page = Page(name, {"8000": port, **changes})
    page.write_files()
    programs.start(*page.command(server))
    return port


def post(port):
    """Return status and body, or ``None`` while the server does not listen."""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, PATIENCE_S)) as connection:
        try:
            connection.request("POST", "/invoices")
        except ConnectionRefusedError:
            return None
        response = connection.getresponse()
        return response.status, json.load(response)


@pytest.mark.parametrize(
    ("server", "changes"),
    [
        pytest.param("gunicorn", {}, id="gunicorn"),
        pytest.param("gunicorn", {"--threads 4": "--worker-class gevent"}, id="gunicorn-gevent"),
        pytest.param("uwsgi", {}, id="uwsgi"),
        pytest.param("uwsgi", {"--py-call-osafterfork": "--lazy-apps"}, id="uwsgi-lazy"),
        pytest.param("uvicorn", {}, id="uvicorn-uvloop"),
    ],
)
def test_no_request_fails_or_gets_a_number_twice_across_a_restart(server, changes, cluster, locks, programs):
    port = serve(programs, server, {"=10": f"={PATIENCE_S}", **changes})
    answers = [until(lambda: post(port), "the server")]
    with ThreadPoolExecutor(8) as pool:
        answers += pool.map(post, [port] * 49)
        restart(cluster)
        answers += pool.map(post, [port] * 50)
    assert {status for status, _ in answers} == {200}
    assert sorted(body["number"] for _, body in answers) == list(range(1, 101))


@pytest.mark.parametrize("server", ["gunicorn", "uvicorn"])
def test_a_lock_that_stays_taken_is_status_503(server, locks, programs):
    port = serve(programs, server, {"timeout=10": "timeout=0.2", "--workers 2": "--workers 1"})
    with locks.lock("invoices"):
        status, body = until(lambda: post(port), "the server")
    assert (status, list(body)) == (503, ["error"])


def test_uwsgi_without_fork_hooks_is_told_the_option(programs):
    changes = {"--py-call-osafterfork": "", "(dlm.NotConnected)": "(dlm.ForkedProcess)"}
    port = serve(programs, "uwsgi", changes)
    _, body = until(lambda: post(port), "the server")
    assert "--py-call-osafterfork" in body["error"]
