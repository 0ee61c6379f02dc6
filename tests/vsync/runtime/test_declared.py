"""A cluster of one embedded node, and what its host declares."""

import json
import tempfile
import time
from pathlib import Path

import pytest

import dlm
import vsync
from tests.vsync.cluster.seeds.loopback import SECRET, new_address, seeded
from tests.vsync.key_stores import KEY
from tests.waiting import until
from vsync.cli import run
from vsync.cluster.keystore.wishes import Wishes
from vsync.monitoring.health import Level, findings

pytestmark = pytest.mark.live

CODES = ("declared_times_short", "declaration_differs", "seeds_missing", "join_secret_differs")


def declare(path, more=""):
    (file := path / "cluster.toml").write_text(f'[cluster]\nname = "vsync"\n{more}')
    return file


def found(node):
    status = until(lambda: (status := node.status())["key_store"]["present"] and status, "the first view")
    return {each.code: each for each in findings(status) if each.code in CODES}


def test_a_new_cluster_has_the_declared_settings_and_waits_for_their_times(tmp_path):
    file = declare(tmp_path, "[timing]\nlease_ms = 5000\nkeep_ms = 600000\n[dlm.lockspace.billing]\nowner = 0\n")
    began = time.monotonic()
    with seeded(tmp_path / "a", config=file) as node, dlm.connect(node) as locks:
        assert found(node) == {}
        wait_ms = until(lambda: node.status()["services"]["dlm"].get("grants_wait_ms"), "the wait")
        assert wait_ms / 1000 + time.monotonic() - began >= 605
        assert "billing" in str(locks.spaces())


@pytest.mark.parametrize(
    ("more", "level"), [("", Level.WARNING), ("[timing]\nkeep_ms = 20000\n", Level.CRITICAL)], ids=["none", "20s"]
)
def test_longer_times_than_the_declared_ones_are_reported_until_the_file_has_them(
    tmp_path, socket_path, capsys, more, level
):
    with seeded(tmp_path / "a", config=declare(tmp_path, more), socket=socket_path) as node:
        assert found(node) == {}
        assert run(["config", "set", "--json", "--url", str(socket_path), "timing.keep_ms=60s"]) == 0
        printed = capsys.readouterr()
        assert json.loads(printed.out)["settings"]["timing.keep_ms"] == 60_000
        assert "keep_ms = 60000" in printed.err
        assert {code: each.level for code, each in found(node).items()} == {"declared_times_short": level}
        declare(tmp_path, "[timing]\nkeep_ms = 60000\n")
        until(lambda: not found(node), "the end of the finding")


def test_a_new_host_reports_options_that_the_cluster_does_not_have(tmp_path, caplog):
    address = new_address()
    with seeded(tmp_path / "a", address) as a, seeded(tmp_path / "b", seeds=address, remove_after=600) as b:
        (finding,) = found(b).values()
        assert (finding.code, finding.level) == ("declaration_differs", Level.WARNING)
        assert "vsync autopilot set --remove-after 600000ms" in finding.remedy
        until(lambda: "declaration_differs" in caplog.text, "the line in the log")
        assert found(a) == {}


def test_a_node_without_seeds_is_told_that_it_would_not_return(tmp_path):
    with seeded(tmp_path / "a", remove_after=600) as node:
        assert found(node) == {}
    with vsync.Node(config=declare(tmp_path), state_dir=tmp_path / "a") as node:
        assert "vsync up" in found(node)["seeds_missing"].remedy
        Wishes(("a:7410",), KEY, expect=2).write(tmp_path / "a")  # as that command does beside a running daemon
        until(lambda: list(found(node)) == ["declaration_differs", "join_secret_differs"], "the new options")


def test_a_join_secret_that_is_not_the_clusters_is_reported_until_the_cluster_has_it(
    tmp_path, socket_path, monkeypatch
):
    address, other = new_address(), SECRET[::-1]
    with seeded(tmp_path / "a", address) as node:
        assert found(node) == {}
    with seeded(tmp_path / "a", address, secret=other, socket=socket_path) as node:
        assert {code: each.level for code, each in found(node).items()} == {"join_secret_differs": Level.WARNING}
        assert run(["check", "--url", str(socket_path)]) == 1
        monkeypatch.setenv("VSYNC_SECRET", other)
        assert run(["autopilot", "set", "--url", str(socket_path), "--secret-variable"]) == 0
        until(lambda: not found(node), "the end of the finding")


def test_client_keys_in_the_file_are_refused(tmp_path):
    with pytest.raises(vsync.ConfigError, match=r"remote\.keys"):
        seeded(tmp_path / "a", config=declare(tmp_path, '[remote]\nkeys = "clients.keys"\n'))


@pytest.fixture
def socket_path():
    with tempfile.TemporaryDirectory() as folder:  # short enough for a socket
        yield Path(folder, "node.sock")
