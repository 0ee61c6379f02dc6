"""``vsync report`` has what a bug report needs and no secret, whatever state the daemon is in."""

import json
import os
import tarfile
import threading
import tomllib
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

import dlm
import vsync
from tests.timers import LiveCluster
from tests.waiting import until
from vsync import cli
from vsync.core.flight_recorder import CHECKPOINT, NOTE, Recording
from vsync.monitoring.report import collect
from vsync.monitoring.report.redaction import Redaction, to_json
from vsync.testing.replay import Divergence

AGENT = """
# the old password was SECRET-comment
[dlm.fencing.b]
agent = "true"
options = { password = "SECRET-ä\\"'", pin = "SECRET-pin", plug = "local" }
"""


@pytest.fixture
def report(tmp_path, monkeypatch, capsys):
    """Runs the command, and returns the texts by name. It finds no program that would ask this machine."""
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.delenv("VSYNC_URL", raising=False)

    def run(*options):
        file = tmp_path / "report.tar.gz"
        assert cli.run(["report", "-o", str(file), *map(str, options)]) == 0
        assert file.stat().st_mode & 0o777 == 0o600
        with tarfile.open(file) as archive:
            texts = {each.name.partition("/")[2]: archive.extractfile(each).read().decode() for each in archive}
        file.unlink()
        assert "SECRET" not in f"{texts}{capsys.readouterr()}"
        return texts

    return run


@pytest.mark.timing
@pytest.mark.live
@pytest.mark.long
def test_a_daemon_that_runs_stands_still_and_is_dead(report, monkeypatch):
    cluster = LiveCluster(2)
    a = cluster["a"]
    a.config.write_text(a.config.read_text() + AGENT)
    with cluster, closing(dlm.connect(a.url, space="shop")) as locks, vsync.connect(a.url) as client:
        held = locks.acquire("invoices/42", timeout=60)
        held.convert("PW", value=b"SECRET-value")
        group = client.join("workers", data="SECRET-data")
        group.send(b"SECRET-message")
        until(lambda: b"SECRET-message" in Path(client.record()["path"]).read_bytes(), "the message in a recording")
        texts = report("-c", a.config, "--log", a.log)
        assert next(cluster.folder.glob("*.key")).read_text().split()[-1] not in str(texts)
        assert json.loads(texts["status.json"])["cluster"] == "local"
        assert json.loads(texts["config.json"])["dlm"]["fencing"]["b"]["agent"] == "true"
        assert "invoices/42" in texts["dlm.json"]
        assert "(12 bytes)" in texts["dlm.json"]
        assert "good" in texts["config-check.txt"]
        assert "is in a view of" in texts["check.txt"]
        assert "PRIMARY" in texts["status.txt"]
        assert "(exit code " in texts["status.txt"]
        assert "Usage" not in texts["check.txt"] + texts["status.txt"]
        assert {"nodes.json", "settings.json", "host.txt", "process.txt"} <= set(texts)
        assert all(f"{store}.db" in texts["state-directory.txt"] for store in ("facts", "states"))
        assert not [name for name in texts if "facts" in name or "states" in name]
        assert not [name for name, text in texts.items() if "SQLite format" in text]

        monkeypatch.setattr(collect, "ANSWER_S", 0.2)
        cluster.stop("a")
        assert "T (stopped)" in report("-c", a.config)["process.txt"]

        cluster.kill("a")
        next(cluster.folder.glob("*.key")).unlink()
        texts = report("-c", a.config, "--log", a.log)
        assert "Left out: status and locks" in texts["README.txt"]
        assert "is missing" in texts["config-check.txt"]
        assert "ready" in texts["log.txt"]
        (flight,) = (text for name, text in texts.items() if name.startswith("flight/"))
        assert "{1,2} primary" in flight
        assert "by sender" in flight

        monkeypatch.setattr(collect, "rerun", Mock(side_effect=Divergence("SECRET")))
        flight = collect.timeline(next(cluster.folder.rglob("*.rec")))
        assert "view_installed" in flight
        assert "SECRET" not in flight


def test_everything_is_broken(report, tmp_path, monkeypatch):
    (tmp_path / "bad.toml").write_text('password = "SECRET')
    (tmp_path / "flight").mkdir()
    (tmp_path / "flight/1Z-crash-valueerror-b-private.rec").write_text("SECRET")
    os.mkfifo(tmp_path / "log")
    options = (
        "-c",
        tmp_path / "bad.toml",
        "-u",
        tmp_path / "none",
        "--state-dir",
        tmp_path,
        "--log",
        tmp_path / "log",
    )
    texts = report(*options)
    assert "b-private" not in str(texts)
    for words in ("is not valid TOML", "status and locks", "is not a file", "is not a flight recording"):
        assert words in texts["README.txt"]
    disk = threading.Event()
    monkeypatch.setattr(collect, "listing", lambda folder: disk.wait())
    monkeypatch.setattr(collect, "PART_S", 0.1)
    assert "state-directory.txt: no result" in report(*options)["README.txt"]
    disk.set()
    assert cli.run(["report", "-o", str(tmp_path / "bad.toml"), *map(str, options)]) == 1
    assert (tmp_path / "bad.toml").read_text() == 'password = "SECRET'


def test_secrets_in_wrong_places_and_in_other_texts():
    tables = tomllib.loads(AGENT + 'option = ["SECRET-list"]\npasswd = 987654\n[cluster]\nkey = "SECRET-key"')
    redaction = Redaction(tables)
    password = tables["dlm"]["fencing"]["b"]["options"]["password"]
    errors = [repr(ValueError(data)) for data in (b"\0SECRET", b"it's SECRET", b"\"' SECRET")]
    for text in (str(redaction.config), str(tables), password, f"vsync-key-1 SECRET{'A' * 37}=", *errors):
        for form in (text, json.dumps(text)):
            assert "SECRET" not in redaction.clean(form)
            assert "987654" not in redaction.clean(form)
    harmless = json.dumps({"a": "node 'b' of 'local'", "b": "node b", "c": "b's file, c's file"})
    assert redaction.clean(harmless) == harmless


def test_ordinary_settings_are_shown():
    for file in (Path(__file__).parents[2] / "configs").glob("*.toml"):
        tables = tomllib.loads(file.read_text())
        assert Redaction(tables).config == tables


@pytest.mark.parametrize(("cause", "replayed"), [("asked", [[0], [2]]), ("crash", [[0, 1, 2]])])
def test_calm_older_segments_are_run_again_only_for_a_failure(cause, replayed, tmp_path, monkeypatch):
    records = [(CHECKPOINT, 0), (NOTE, 0, "view_installed", {}), (CHECKPOINT, 1), (CHECKPOINT, 2)]
    monkeypatch.setattr(Recording, "read", lambda *_: Recording({}, records))
    monkeypatch.setattr(collect, "_replayed", run := Mock(return_value=""))
    (path := tmp_path / f"1Z-{cause}.rec").touch()
    assert ("left out" in collect.timeline(path)) == (cause == "asked")
    parts = [call.args[0].records for call in run.call_args_list]
    assert [[record[1] for record in part if record[0] == CHECKPOINT] for part in parts] == replayed


def test_tokens_are_strings_in_a_report():
    assert json.loads(to_json([{"holders": [{"fence": 2**60 + 1}]}])) == [{"holders": [{"fence": str(2**60 + 1)}]}]
