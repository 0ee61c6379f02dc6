"""``vsync stop`` warns before it takes the quorum away, but asks nothing and keeps its exit code."""

import json

import pytest

from tests.vsync.some_statuses import cluster
from vsync.cli import run
from vsync.client.probe import Probe


@pytest.fixture
def stop(tmp_path, monkeypatch):
    """Runs the command on a node with this status. Returns the exit code, and what it did in order."""

    def run_with(status, is_watched=False, cancels=False):
        def sleep(seconds):
            events.append("wait")
            if cancels:
                raise KeyboardInterrupt

        events = []
        monkeypatch.setattr("vsync.client.probe.probe", lambda *args, **options: Probe(status))
        monkeypatch.setattr("vsync.setup.service.Daemon.stop", lambda daemon: events.append("stop") or True)
        monkeypatch.setattr("vsync.cli.host.service._is_watched", lambda: is_watched)
        monkeypatch.setattr("vsync.cli.host.service.time", type("Time", (), {"sleep": sleep}))
        return run(["stop", "--json", "--dir", str(tmp_path)]), events

    return run_with


@pytest.mark.parametrize(
    ("status", "warns"),
    [
        (cluster(), False),
        (cluster(absent="c"), True),
        (cluster((1, 0)), True),
        (cluster((0, 1)), False),
        (cluster((1,)), False),
        (cluster(absent="bc", primary=False), False),
        (cluster((1, 1), policy="two_node"), False),
        (cluster((1, 1), tie_breaker=True), True),
        (cluster([1] * 5, absent="de", policy="last_man_standing"), False),
        (cluster(policy="manual"), True),
        (None, False),
    ],
)
def test_a_script_is_warned_and_continues(stop, capsys, status, warns):
    assert stop(status) == (0, ["stop"])
    out, err = capsys.readouterr()
    assert (json.loads(out)["quorum_lost"], bool(err)) == (warns, warns)


def test_a_person_has_time_to_cancel(stop):
    assert stop(cluster(), is_watched=True) == (0, ["stop"])
    assert stop(cluster(absent="c"), is_watched=True) == (0, ["wait", "stop"])
    code, events = stop(cluster(absent="c"), is_watched=True, cancels=True)
    assert (code != 0, events) == (True, ["wait"])
