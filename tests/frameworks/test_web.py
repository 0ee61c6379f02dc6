"""Flask and FastAPI as in docs/frameworks.md, with the real servers."""

import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.frameworks.pages import PATIENCE_S, Page, needs, restart
from tests.frameworks.web_requests import post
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


@pytest.mark.parametrize(
    ("server", "changes"),
    [
        pytest.param("gunicorn", {}, id="gunicorn"),
        pytest.param("gunicorn", {"--threads 4": "--worker-class gevent"}, id="gunicorn-gevent"),
        pytest.param("uwsgi", {}, id="uwsgi"),
        pytest.param("uwsgi", {"--py-call-uwsgi-fork-hooks": "--lazy-apps"}, id="uwsgi-lazy"),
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


def test_an_async_dependency_serves_more_waiters_than_fastapi_has_threads(locks, programs):
    port = serve(programs, "uvicorn", {"=10": f"={PATIENCE_S}", "--workers 2": "--workers 1"})
    until(lambda: post(port, "/"), "the server")
    with ThreadPoolExecutor(60) as pool, locks.lock("invoices"):
        answers = pool.map(post, [port] * 60, ["/credit-notes"] * 60)
        until(lambda: len(locks.contenders("invoices")) == 60, "all requests")
    assert sorted(body["number"] for _, body in answers) == list(range(1, 61))


@pytest.mark.parametrize(
    ("changes", "status"), [({}, 500), ({', scope="function"': ""}, 200)], ids=["function", "default"]
)
def test_the_scope_of_a_dependency_decides_whether_the_caller_learns_of_a_loss(changes, status, programs):
    loses_the_lock = {"    held.check()": "    dlm.connect().break_lock('invoices')", "--workers 2": "--workers 1"}
    port = serve(programs, "uvicorn", loses_the_lock | changes)
    assert until(lambda: post(port, "/credit-notes"), "the server")[0] == status


#: Without the hooks, a worker deadlocks in CPython if another thread holds or awaits the GIL during the fork.
#: Once the keeper has ended, the other threads of an unused client only sleep.
WAIT_FOR_IDLE_THREADS = r"""
import re, threading, time

def states_and_switches():
    threads = [thread for thread in threading.enumerate() if thread is not threading.current_thread()]
    try:
        text = "".join(Path(f"/proc/self/task/{thread.native_id}/status").read_text() for thread in threads)
    except OSError:  # a thread is starting or ending
        return None
    is_running = "dlm-keeper" in [thread.name for thread in threads] or re.search(r"State:\s[^S]", text)
    return None if is_running else re.findall(r"ctxt_switches:.*", text)

before, deadline = None, time.monotonic() + 60
while (now := states_and_switches()) is None or now != before:
    assert time.monotonic() < deadline, "the threads of the client do not become idle"
    before = now
    time.sleep(0.05)  # a thread that awaits the GIL gets it now
"""


def test_uwsgi_without_fork_hooks_is_told_the_option(programs):
    changes = {
        "@app.post": WAIT_FOR_IDLE_THREADS + "@app.post",
        "--py-call-uwsgi-fork-hooks": "",
        "(dlm.NotConnected)": "(dlm.ForkedProcess)",
        "type(error).__name__": "str(error)",
    }
    port = serve(programs, "uwsgi", changes)
    _, body = until(lambda: post(port), "the server")
    # The cases above serve requests with each of these. --py-call-osafterfork aborts the workers on Python 3.13.
    assert re.findall(r"--[\w-]+", body["error"]) == ["--py-call-uwsgi-fork-hooks", "--lazy-apps"]
