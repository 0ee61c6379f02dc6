"""``vsync status --live``, the liveness probe of the manifest. No exporter runs."""

import socket

import pytest

from tests.vsync.cli.nodes import CONFIG, start
from vsync.cli import run
from vsync.ipc.restart_note import WaitingNote


def status(folder, *words):
    return run(["status", "--url", str(folder / "s"), *words])


def test_a_node_without_a_quorum_is_live(tmp_path, request):
    request.addfinalizer(start(tmp_path, CONFIG).stop)
    assert (status(tmp_path), status(tmp_path, "--live")) == (3, 0)


def test_a_daemon_that_waits_for_its_cluster_is_live(tmp_path):
    note = WaitingNote(tmp_path / "s")
    note.write("the seeds have not answered yet")
    assert (status(tmp_path), status(tmp_path, "--live")) == (4, 0)
    note.write("")
    assert status(tmp_path, "--live") == 4


def test_a_hung_daemon_is_not_live(tmp_path, monkeypatch):
    monkeypatch.setattr("vsync.cli.status.BUSY_S", 0.1)
    with socket.socket(socket.AF_UNIX) as silent:
        silent.bind(str(tmp_path / "s"))
        silent.listen()
        assert status(tmp_path, "--live") == 4


@pytest.mark.parametrize("words", ["--ready", "--wait 1", "--url vsync://127.0.0.1"])
def test_live_refuses_what_it_cannot_judge(tmp_path, words):
    assert status(tmp_path, "--live", *words.split()) == 2
