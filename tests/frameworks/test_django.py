"""docs/frameworks.md, with Django, its servers and PostgreSQL."""

import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.frameworks.apps.pauses import is_paused, request_pause, resume
from tests.frameworks.pages import PATIENCE_S, ROOT, Page, needs
from tests.frameworks.web_requests import post
from tests.waiting import until
from vsync.testing.local_cluster import free_ports

pytestmark = [pytest.mark.long, pytest.mark.live]

CLAIM = "claim(held)   "
RESPONSE = 'return JsonResponse({"balance"'
#: Changes to the page.
WITH_PAUSES = {
    "import dlm\n": "import dlm\nfrom tests.frameworks.apps.pauses import pause\n",
    CLAIM: f"pause('before-claim'); {CLAIM}",
    "account.save()": "pause('after-read'); account.save()",
    RESPONSE: f"pause('after-release'); {RESPONSE}",
    "--workers 2": "--workers 1",
}
WITHOUT_TOKENS = {f"; {CLAIM}": ""}
IN_THE_REQUESTS_TRANSACTION = {"@transaction.non_atomic_requests\ndef": "def"}


@pytest.fixture
def serve(database, programs, monkeypatch):
    """Starts the page's application, and returns a function that sends a request and returns its future."""
    needs("django", "gunicorn", "uvicorn")
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "settings")
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    pool = ThreadPoolExecutor(8)

    def start(changes, server="gunicorn"):
        (port,) = free_ports(1)
        patient = {"timeout=10s": f"timeout={2 * PATIENCE_S}s", "timeout=20": f"timeout={PATIENCE_S}"}
        page = Page(
            "django", {"8000": port, "MIDDLEWARE =": "LOGGING_CONFIG = None\nMIDDLEWARE =", **patient, **changes}
        )
        page.write_files()
        database.execute(Path("schema.sql").read_text())
        programs.start(*page.command(server))
        until(lambda: post(port, "/"), "the server")
        return lambda view="deposit": pool.submit(post, port, f"/{view}/1")

    yield start
    pool.shutdown(wait=False, cancel_futures=True)


def paused_at(point, deposit):
    request_pause(point)
    request = deposit()
    until(lambda: is_paused(point), point)
    return request


def balance(database):
    return database.execute("SELECT balance FROM bank_account").fetchone()[0]


def waits_for_a_row(database):
    return database.execute("SELECT 1 FROM pg_locks WHERE NOT granted").fetchone()


@pytest.mark.parametrize("server", ["gunicorn", "uvicorn"])
def test_concurrent_deposits_in_both_views_all_count(server, serve, database):
    deposit = serve({}, server)
    requests = [deposit(view) for view in ["deposit", "async-deposit"] * 20]
    responses = [request.result() for request in requests]
    assert {status for status, _ in responses} == {200}
    assert sorted(body["balance"] for _, body in responses) == list(range(1, 41))
    assert balance(database) == 40


@pytest.mark.parametrize(
    ("changes", "total"),
    [({}, 2), (IN_THE_REQUESTS_TRANSACTION | {"durable=True": ""}, 1)],
    ids=["commit-inside-the-lock", "atomic-requests"],
)
def test_an_update_is_lost_only_if_the_commit_follows_the_release(changes, total, serve, database):
    deposit = serve(WITH_PAUSES | WITHOUT_TOKENS | changes)
    first = paused_at("after-release", deposit)
    second = paused_at("after-read", deposit)
    resume("after-release")
    assert first.result() == (200, {"balance": 1})
    resume("after-read")
    assert second.result() == (200, {"balance": total})
    assert balance(database) == total


def test_durable_refuses_to_run_in_the_requests_transaction(serve, database):
    deposit = serve(
        IN_THE_REQUESTS_TRANSACTION | {"dlm.StaleFence))": "RuntimeError))", "type(error).__name__": "str(error)"}
    )
    assert "durable" in deposit().result()[1]["error"]
    assert balance(database) == 0


def test_tokens_protect_the_balance_from_a_holder_that_has_lost_its_lock(serve, database, locks):
    deposit = serve(WITH_PAUSES)
    stalled = paused_at("before-claim", deposit)
    locks.break_lock("accounts/1")
    assert deposit().result() == (200, {"balance": 1})
    resume("before-claim")
    assert stalled.result() == (503, {"error": "StaleFence"})

    stalled = paused_at("after-read", deposit)
    locks.break_lock("accounts/1")
    successor = deposit()
    until(lambda: waits_for_a_row(database), "the next holder's claim")
    resume("after-read")
    assert stalled.result()[0] == 500, "LockLost, after the commit"
    assert successor.result() == (200, {"balance": 3})


@pytest.mark.timing
def test_the_idle_timeout_rolls_back_a_holder_that_stalls_after_its_claim(serve, database, locks):
    deposit = serve(WITH_PAUSES | {"timeout=10s": "timeout=3s"})
    stalled = paused_at("after-read", deposit)
    locks.break_lock("accounts/1")
    assert deposit().result() == (200, {"balance": 1})
    assert deposit().result() == (200, {"balance": 2})
    resume("after-read")
    assert stalled.result()[0] == 500
    assert balance(database) == 2


def test_the_sql_of_the_fencing_page_works_in_postgresql(database, programs):
    changes = {
        'sqlite3.connect("accounts.db")': 'psycopg.connect(dbname="bank", autocommit=True)',
        "import sqlite3": "import psycopg",
        "with db:": "with db.transaction():",
        "?)": "%s)",
    }
    (program,) = re.findall(r"```python\n(.*?)```", Page("fencing", changes).text, re.DOTALL)
    assert programs.run("python", "-c", program) == "refused the late write\n"
    assert database.execute("SELECT amount FROM bookings").fetchall() == [(10,)]
