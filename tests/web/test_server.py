"""``vsync web`` over HTTP: who gets what."""

from __future__ import annotations

import codecs
import contextlib
import json
import socket
from urllib.parse import urlsplit

import pytest

import dlm
from dlm.monitoring.page import Query
from tests.live.strangers import as_nobody
from tests.waiting import until
from tests.web.scene import ODD_SHOWN, Programs, get, web
from vsync import cli
from vsync.monitoring.web.monitor import Monitor
from vsync.monitoring.web.server import MAX_CONNECTIONS

pytestmark = [pytest.mark.live, pytest.mark.long]


@pytest.fixture(scope="module")
def address(cluster):
    with web(cluster["a"].url, "--allow-host", "Proxy.test") as address:
        yield address


def answer(address, path, words):
    return until(lambda: words in (text := get(address, path)[1]) and text, words, 60)


def test_data_need_the_secret(address):
    assert urlsplit(address).hostname == "127.0.0.1"
    for path in ("/state", "/names?text=sal", "/lock?path=closed/salaries"):
        assert answer(address, path, "salaries")
        for secret in ("", "wrong", "ä", urlsplit(address).fragment[:-1]):
            assert get(address, path, **{"Vsync-Secret": secret})[0] == 403


def test_a_public_page_has_nothing_of_closed_lockspaces(cluster):
    with web(cluster["a"].url, "--public") as address:
        assert "#" not in address
        state = answer(address, "/state", '"total":4,"hidden":1')
        assert "migrate" in state
        assert "salaries" not in state
        for fields in ("text=sal", f"space={b'closed'.hex()}"):
            assert json.loads(answer(address, f"/names?{fields}", '"names"'))["names"] == []


def test_a_public_view_of_a_lock_ends_at_closed_lockspaces(cluster, address):
    with web(cluster["a"].url, "--public") as public, Programs() as programs:
        for space in ("closed", "none"):
            text = answer(
                public, f"/lock?path={space}/salaries", "no such lockspace, or this page has no permission"
            )
            assert "pid" not in text
        locks = programs.start(cluster["a"].url, "former")
        locks.create_space("reused", permissions=0o600)
        with contextlib.closing(dlm.connect(cluster["a"].url, name="private program", space="reused")) as former:
            former.acquire("x").release()
        answer(address, "/lock?path=reused/x", "private program")
        locks.release_space("reused", force=2)
        locks.create_space("reused", permissions=0o666)
        assert "private program" not in answer(public, "/lock?path=reused/x", '"events"')


def test_another_user_sees_what_the_daemon_shows_that_user(cluster):
    cluster.folder.chmod(0o755)
    codecs.lookup("unicode_escape")  # that user may be unable to read Python's files
    with contextlib.closing(Monitor(cluster["a"].url, "test")) as monitor, as_nobody():
        until(lambda: monitor.snapshot()["locks"] and monitor.snapshot()["locks"].get("hidden") == 1)
        assert monitor.answer(Query("sal")) == {"names": [], "next": None, "closed": 1}


@pytest.mark.parametrize(("names", "spaces"), [(1, 32), (7, 1)])
def test_pages_have_each_name_once(cluster, monkeypatch, names, spaces):
    monkeypatch.setattr("dlm.monitoring.page.PAGE_NAMES", names)
    monkeypatch.setattr("dlm.monitoring.page.PAGE_SPACES", spaces)
    found, after = [], ""
    with contextlib.closing(Monitor(cluster["a"].url, "test")) as monitor:
        until(lambda: not monitor.snapshot()["gone"])
        while after is not None:
            page = monitor.answer(Query.parse({"after": after}))
            found, after = found + [row["name"] for row in page["names"]], page["next"]
    assert found == [ODD_SHOWN, "salaries", "orders", *(f"row/{n:02}" for n in range(30)), "schema", r"\xff"]


def test_the_host_header(address):
    for host in ("localhost:8000", "[::1]:1", "127.0.0.1", "proxy.TEST"):
        assert get(address, "/", Host=host)[0] == 200
    for host in ("other.test", "localhost.other.test", "127.0.0.1.other.test:80", "", "["):
        assert get(address, "/", Host=host)[0] == get(address, "/state", Host=host)[0] == 421


def test_it_only_gives_its_own_files(address):
    for _ in range(MAX_CONNECTIONS + 1):
        assert "default-src 'none'" in get(address, "/", "HEAD")[2]["Content-Security-Policy"]
    codes = {"/../server.py": 404, "/names?after=x": 400, "/names?space=ff": 400, "/names?text=" + "x" * 5000: 414}
    codes |= {"/lock": 400, "/lock?path=%25ff/x": 400, "/names?node=-1": 400}
    assert {path: get(address, path)[0] for path in codes} == codes
    assert get(address, "/state", "POST")[0] == 501


def test_slow_clients_keep_no_viewer_out(address, monkeypatch):
    monkeypatch.setattr("vsync.monitoring.web.server._Handler.timeout", None)
    where = urlsplit(address).hostname, urlsplit(address).port
    with contextlib.ExitStack() as stack:
        slow = [stack.enter_context(socket.create_connection(where, 30)) for _ in range(MAX_CONNECTIONS)]
        assert get(address, "/")[0] == 200
        assert slow[0].recv(1) == b""


def test_mistakes_end_in_a_sentence(cluster, address, monkeypatch, capsys):
    command = ["web", "-u", cluster["a"].url, "--listen"]
    for listen, code in ((urlsplit(address).netloc, 1), ("70000", 2), ("nan", 2)):
        assert cli.run([*command, listen]) == code
        assert "--listen" in capsys.readouterr().err
    monkeypatch.setenv("VSYNC_WEB_SECRET", "")
    assert cli.run([*command, "0"]) == 2
