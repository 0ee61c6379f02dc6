"""``VSYNC_CLIENT_KEY`` with the text of a key: every client accepts it, and nothing shows it."""

import asyncio
import base64
import json
import logging
import os
import pickle
import re
import subprocess
import sys
import tarfile
import traceback
from pathlib import Path
from urllib.parse import quote

import pytest

import dlm
import dlm.cli
import vsync
import vsync.cli
from tests.lab.ring.remote_access import RemoteAccess
from tests.timers import LiveCluster
from vsync.ipc.remote import tls
from vsync.ipc.remote.tls import KEY_VARIABLE, KeyText

pytestmark = [pytest.mark.live, pytest.mark.long]

SAMPLES = Path(__file__).parents[3] / "released/e4889033"
FORMS = {
    "whole": lambda text: text,
    "trimmed": str.strip,
    "blocks only": lambda text: text.partition("\n")[2],
    "CRLF": lambda text: text.replace("\n", "\r\n"),
    "byte order mark": lambda text: f"\ufeff{text}",
    "indented": lambda text: text.replace("\n", "\n    "),
    "single quotes": lambda text: f"'{text}'",
    "base64": lambda text: base64.b64encode(text.encode()).decode(),
    "base64 in lines": lambda text: base64.encodebytes(text.encode()).decode(),
    "base64 in quotes": lambda text: json.dumps(base64.b64encode(text.encode()).decode()),
}
#: By name: how a value is made from the text of a good key, and what the error says about it.
WRONG = {
    "first line": (lambda text: text.partition("\n")[0], "only the first line"),
    "cut": (lambda text: text[:-40], "1 complete certificates"),
    "spaces": (lambda text: text.replace("\n", " "), "encode it with base64"),
    "escaped": (json.dumps, "encode it with base64"),
    "percent": (lambda text: quote(text, safe=""), "encode it with base64"),
    "base64 of UTF-16": (lambda text: base64.b64encode(text.encode("utf-16")).decode(), "save it as UTF-8"),
    "corrupt": (lambda text: text.replace("MC4CAQAw", "MC4CAQ"), "corrupt"),
    "secret only": (lambda text: text.splitlines()[2], "not a client key"),
    "hex": (lambda text: text.encode().hex(), "not a client key"),
    "not UTF-8": (lambda text: text.replace("MC4CAQAw", "MC4CAQAw\udcff"), "save it as UTF-8"),
    "unknown to the node": (lambda _: (SAMPLES / "live.key").read_text(), "no node can be used"),
    "key list": (lambda _: (SAMPLES / "clients.keys").read_text(), "it is the key list"),
    "cluster key": (lambda _: (SAMPLES / "cluster.key").read_text(), "it is the cluster key"),
}


@pytest.fixture(scope="module")
def node():
    cluster = LiveCluster(1)
    access = RemoteAccess(cluster)
    with cluster:
        yield cluster["a"], access


@pytest.fixture
def text(node, monkeypatch):
    """The text of a key that the node at ``VSYNC_URL`` accepts."""
    _, access = node
    monkeypatch.setenv("VSYNC_URL", access.url("a").partition("?")[0])
    monkeypatch.setenv(KEY_VARIABLE, access.key.read_text())
    return access.key.read_text()


def assert_hidden(value, shown):
    assert not [piece for piece in re.findall(r"[A-Za-z0-9+/]{16}", value) if piece in shown]


@pytest.mark.parametrize("form", FORMS)
def test_every_form_of_the_text_connects(text, form, monkeypatch):
    monkeypatch.setenv(KEY_VARIABLE, FORMS[form](text))
    with vsync.connect() as client:
        assert client.status()["cluster"] == "local"


def test_every_client_takes_the_text(text):
    async def lock_in_a_loop():
        async with dlm.AsyncClient() as locks, locks.lock("x", timeout=60) as held:
            return held.fence

    with dlm.connect() as locks, locks.lock("x", timeout=60) as held:
        first = held.fence
    assert asyncio.run(lock_in_a_loop()) > first
    assert vsync.cli.run(["status"]) == 0
    command = [sys.executable, "-m", "dlm"]
    assert b"test@" in subprocess.check_output([*command, "run", "x", "--", *command, "show", "x"], timeout=60)


def test_the_tooz_driver_takes_the_text(text):
    coordinator = pytest.importorskip("tooz.coordination").get_coordinator(os.environ["VSYNC_URL"], b"member")
    coordinator.start()
    try:
        assert coordinator.get_lock(b"tooz").acquire(blocking=60)
    finally:
        coordinator.stop()


def test_the_key_in_the_url_wins(node, text, monkeypatch):
    monkeypatch.setenv(KEY_VARIABLE, (SAMPLES / "live.key").read_text())
    with vsync.connect(node[1].url("a")) as client:
        assert client.status()["cluster"] == "local"


def test_without_files_in_memory_no_copy_stays_on_disk(text, tmp_path, monkeypatch):
    monkeypatch.setattr(tls, "_file_in_memory", lambda: os.open(tmp_path / "missing", os.O_RDONLY))
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    assert tls.client_context(KeyText(text)).cert_store_stats()["x509"] == 1
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("wrong", WRONG)
def test_no_error_shows_the_text_even_with_local_variables(text, wrong, monkeypatch, capsys):
    change, cause = WRONG[wrong]
    monkeypatch.setenv(KEY_VARIABLE, change(text))
    for connect in (dlm.connect, vsync.connect):
        with pytest.raises((dlm.NotConnected, vsync.NotConnected), match=cause) as raised:
            connect()
        error, below_this_test = raised.value, raised.tb.tb_next
        report = traceback.TracebackException(type(error), error, below_this_test, capture_locals=True)
        assert_hidden(change(text), "".join(report.format()))
    assert vsync.cli.run(["status"])
    assert vsync.cli.run(["check"])
    with pytest.raises(SystemExit, match=r"^[1-9]"):
        sys.exit(dlm.cli.main(["ls"]))
    assert_hidden(change(text), "".join(capsys.readouterr()))


def test_no_pickle_log_or_report_has_the_text(node, text, tmp_path, caplog):
    caplog.set_level(logging.DEBUG)
    daemon, _ = node
    with dlm.connect() as locks, locks.lock("x", timeout=60) as held:
        pickled = pickle.dumps(locks)
        shown = [repr(locks), repr(held), repr(pickled)]
    with pickle.loads(pickled) as copy, copy.lock("x", timeout=60):
        words = ["-c", str(daemon.config), "--log", str(daemon.log), "-o", str(tmp_path / "report.tar.gz")]
        assert vsync.cli.run(["report", *words]) == 0
    with tarfile.open(tmp_path / "report.tar.gz") as archive:
        files = {Path(each.name).name: archive.extractfile(each).read().decode() for each in archive}
    assert "status.json" in files
    assert_hidden(text, "".join([*shown, *files.values(), caplog.text, daemon.log.read_text()]))
