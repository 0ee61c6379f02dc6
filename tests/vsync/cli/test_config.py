"""``vsync config`` with real daemons: what it prints, what it refuses, its exit codes."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest

from tests.timers import LiveCluster
from tests.waiting import until
from vsync.cli import run

pytestmark = [pytest.mark.live, pytest.mark.long]

#: The tests show and change these values. Each change forms a new ring, which must wait for a slow daemon.
TIMING = {"token_ms": 10_000, "consensus_ms": 2_000, "lease_ms": 20_000}


class Command:
    """Runs ``vsync config`` at a node and checks the exit code."""

    def __init__(self, cluster: LiveCluster, capsys: pytest.CaptureFixture[str]) -> None:
        self.cluster, self.capsys = cluster, capsys

    def __call__(self, *words: str, at: str = "a", code: int = 0):
        ended = run(["config", *words, "--url", self.cluster[at].url])
        printed = self.capsys.readouterr()
        assert ended == code, printed
        return printed

    def json(self, *words: str, **more):
        return json.loads(self(*words, "--json", **more).out)


def rows(text: str) -> list[str]:
    return [" ".join(line.split()) for line in text.splitlines()]


@pytest.fixture(scope="module")
def cluster() -> Iterator[LiveCluster]:
    with LiveCluster(2, links=2, timing=TIMING) as started:
        yield started


@pytest.fixture
def config(cluster: LiveCluster, capsys: pytest.CaptureFixture[str]) -> Command:
    command = Command(cluster, capsys)
    until(lambda: command.json("show")["agreed"])
    return command


def test_show(config: Command) -> None:
    out, err = config("show")
    assert not err
    assert {"KEY VALUE", "timing.lease_ms 20000", "quorum.policy majority", "quorum.unsafe false"} < {*rows(out)}
    assert rows(out)[-3:-1] == ["Transport zmq", "Links 2"]
    assert "dlm space ls" in rows(out)[-1]
    answer = config.json("show")
    assert answer.pop("settings")["timing.lease_ms"] == 20_000
    assert answer == {"v": 2, "agreed": True, "differ": [], "transport": "zmq", "links": 2}


def test_set_reaches_all_nodes_and_diff_names_their_files(config: Command) -> None:
    out, err = config("set", "timing.lease_ms=21000")
    assert "timing.lease_ms 21000" in rows(out)
    assert "b's file says timing.lease_ms = 20000, but the cluster uses 21000" in err
    until(lambda: config.json("show", at="b")["settings"]["timing.lease_ms"] == 21_000)
    assert rows(config("diff", code=1).out) == [
        "NODE KEY FILE IN FORCE", "a timing.lease_ms 20000 21000", "b timing.lease_ms 20000 21000",
    ]  # fmt: skip
    assert config.json("diff", code=1)["differ"][1] == {
        "id": 2, "name": "b", "key": "timing.lease_ms", "file": 20_000, "in_force": 21_000,
    }  # fmt: skip

    config("set", "timing.lease_ms=20000")
    assert config("diff").out == "The configuration files of all members match the settings in effect\n"
    assert config.json("diff") == {"v": 2, "agreed": True, "differ": []}


def test_set_takes_several_values_as_in_the_file(config: Command) -> None:
    before = config.json("show")["settings"]
    answer = config.json("set", "timing.linger_ms = 2.5", "quorum.policy=last_man_standing", "quorum.unsafe=true")
    changed = {"timing.linger_ms": 2.5, "quorum.policy": "last_man_standing", "quorum.unsafe": True}
    assert answer["settings"] == before | changed
    assert config.json("set", *(f"{key}={json.dumps(before[key])}" for key in changed))["settings"] == before


def test_a_preset_leaves_longer_timers_alone(config: Command) -> None:
    before = config.json("show")["settings"]
    assert config.json("set", "--timers", "calm")["settings"] == before


def test_the_preset_has_the_lease_that_the_guarantees_need(capsys) -> None:
    with LiveCluster(1, timing={"token_ms": 2000, "lease_ms": 4000}) as cluster:
        assert Command(cluster, capsys).json("set", "--timers", "calm")["settings"]["timing.lease_ms"] == 6000


def test_the_suggested_preset_can_be_combined_with_a_value(capsys, monkeypatch) -> None:
    stalled = [{"name": "a", "pauses": {"last_us": 2_500_000}}]
    monkeypatch.setattr("vsync.monitoring.health.hosts.stalled_nodes", lambda status: stalled)

    def notes():
        run(["check", "--json", "-t", "60", "--url", cluster["a"].url])
        return [row for row in json.loads(capsys.readouterr().out)["findings"] if row["code"] == "short_stalls"]

    with LiveCluster(1, timing={"token_ms": 2000, "lease_ms": 4000}) as cluster:
        (note,) = notes()
        assert note["level"] == "ok"
        words = note["steps"][0]["command"].partition("vsync config ")[2].split()
        settings = Command(cluster, capsys).json(*words, "timing.lease_ms=7s")["settings"]
        assert not notes()
    assert [settings[f"timing.{name}_ms"] for name in ("token", "lease", "keep")] == [3000, 7000, 30_000]


@pytest.mark.parametrize(
    ("words", "code", "said"),
    [
        ("", 2, "specify KEY=VALUE"),
        ("--timers quiet", 2, "calm"),
        ("timing.lease_ms", 2, "is not KEY=VALUE"),
        ("timing.lease_ms=", 2, "is not KEY=VALUE"),
        ("=3", 2, "is not KEY=VALUE"),
        ("timing.lease_ms=22000 colour=red", 1, "no setting 'colour': vsync config show lists them"),
        ("timing.lease_ms=3x", 1, "must be a number"),
        ("timing.lease_ms=[1]", 1, "must be a number"),
        ("timing.lease_ms=00:00:03", 1, "must be a number"),
        ("timing.lease_ms=99999999999999999999999", 1, "timing.lease_ms must be"),
        ("timing.lease_ms=-1", 1, "must be between"),
        ("timing.lease_ms=inf", 1, "must be a number"),
        ("timing.lease_ms=nan", 1, "must be a number"),
        ("timing.lease_ms=5000", 1, "token"),
        ("quorum.unsafe=perhaps", 1, "true or false"),
        ("quorum.policy=most", 1, "is not a quorum policy"),
    ],
)
def test_bad_input_changes_nothing(config: Command, words: str, code: int, said: str) -> None:
    before = config.json("show")
    out, err = config("set", *words.split(), code=code)
    assert said in err
    assert not out
    assert config.json("show") == before


def test_a_node_that_has_not_met_the_others(capsys: pytest.CaptureFixture[str]) -> None:
    cluster = LiveCluster(2, settings={"transport": "udp"})
    try:
        cluster.restart("a")
        until(lambda: cluster.status("a"))
        config = Command(cluster, capsys)
        out, err = config("show")
        assert rows(out)[-3:-1] == ["Transport udp", "Links 1"]
        assert "have not agreed" in err
        assert "have not agreed" in config("diff").out
        assert "primary" in config("set", "timing.lease_ms=6000", code=1).err
    finally:
        cluster.close()
