"""``dlm bench`` and ``vsync bench`` load a user's cluster only if they are told to, and leave nothing in it."""

import json

import pytest

import vsync
from dlm.cli import main as dlm_main
from tests.timers import LiveCluster
from tests.waiting import until
from vsync.cli import run as vsync_main

pytestmark = [pytest.mark.live, pytest.mark.parametrize("main", [dlm_main, vsync_main], ids=["dlm", "vsync"])]


def bench(capsys, main, *options):
    code = main(["bench", "--seconds", "50ms", "--json", *options])
    out, err = capsys.readouterr()
    assert code == 0, err
    answer = json.loads(out)
    assert min(row["per_second"] for row in answer["results"]) > 0
    return answer


def test_temporary_nodes_are_measured_despite_vsync_url(main, capsys, monkeypatch, tmp_path):
    monkeypatch.setenv("VSYNC_URL", f"unix://{tmp_path}/missing.sock")
    assert bench(capsys, main)["temporary_nodes"]


def test_a_users_cluster_is_left_as_it_was(main, capsys):
    def is_clean():
        table = client.status()["services"]["dlm"]
        return not client.groups() and not any(table[key] for key in ("handles", "kept", "parked", "waiters"))

    with LiveCluster(1) as cluster, vsync.connect(cluster["a"].url) as client:
        assert not bench(capsys, main, "--url", cluster["a"].url)["temporary_nodes"]
        until(is_clean, "a clean cluster")
