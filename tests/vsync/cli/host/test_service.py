"""``vsync stop`` does not take the quorum from the other members, unless it is forced."""

import json

import pytest

from tests.vsync.some_statuses import cluster
from vsync.cli import run
from vsync.client.probe import Probe

NEEDED = [cluster(absent="c"), cluster((1, 0)), cluster((1, 1), tie_breaker=True), cluster(policy="manual")]
NOT_NEEDED = [
    cluster(),
    cluster((0, 1)),
    cluster((1,)),
    cluster(absent="bc", primary=False),
    cluster((1, 1), policy="two_node"),
    cluster([1] * 5, absent="de", policy="last_man_standing"),
    None,
]


@pytest.fixture
def stop(tmp_path, monkeypatch):
    """Runs the command on a node with this status. Returns the exit code, and whether it stopped the daemon."""

    def run_with(status, *options):
        stopped = []
        monkeypatch.setattr("vsync.client.probe.probe", lambda *args, **options: Probe(status))
        monkeypatch.setattr(
            "vsync.cluster.setup.service.Daemon.stop", lambda daemon: stopped.append(daemon) or True
        )
        return run(["stop", "--json", "--dir", str(tmp_path), *options]), bool(stopped)

    return run_with


@pytest.mark.parametrize("status", NEEDED)
def test_a_stop_that_would_cost_the_quorum_is_refused(stop, capsys, status):
    assert stop(status) == (1, False)
    assert "--force" in capsys.readouterr().err


@pytest.mark.parametrize("status", NEEDED)
def test_a_forced_stop_reports_the_loss_of_the_quorum(stop, capsys, status):
    assert stop(status, "--force") == (0, True)
    assert json.loads(capsys.readouterr().out)["quorum_lost"]


@pytest.mark.parametrize("status", NOT_NEEDED)
def test_any_other_stop_needs_no_force(stop, capsys, status):
    assert stop(status) == (0, True)
    out, err = capsys.readouterr()
    assert (json.loads(out)["quorum_lost"], err) == (False, "")
