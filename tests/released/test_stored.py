"""What users of a release have stored: state directories, recordings of the lock table, flight recordings."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import dlm
import vsync
from tests.released.cluster import LAST, LIMIT_S, NAMES, Cluster, Package, recent_releases, version_of
from tests.released.contents import contents, differences
from tests.released.facts import facts
from tests.released.surface import answers
from vsync.core import flight_recorder
from vsync.testing import replay

#: The position that ``locks.table`` shows, if the table is empty at the end. Two kept locks are parked there.
TABLE_AT = {"68a3f4d": "29"}
RECORDINGS = Path(__file__).with_name("recordings")


def test_every_field_of_the_state_record_is_read(release: Path) -> None:
    """Fields may be added, none may be lost."""
    stored, read = json.loads((release / "facts.json").read_text()), facts(release)
    assert {node: {name: fields[name] for name in stored[node]} for node, fields in read.items()} == stored


@recent_releases
def test_everything_in_the_binary_files_is_read(release: Path) -> None:
    """State records, key stores, replica records, the backup, records of periodic jobs, seeds and snapshots."""
    assert list(differences(json.loads((release / "contents.json").read_text()), contents(release))) == []


def test_only_new_fields_are_no_difference() -> None:
    stored = {"a": [{"b": 1}], "c": 2}
    assert list(differences(stored, {"a": [{"b": 1, "new": 0}], "c": 2})) == []
    assert list(differences(stored, {"a": [{"b": 3}]})) == [".a[0].b", ".c"]
    assert list(differences(stored, {"a": [], "c": 2})) == [".a"]


@pytest.fixture(scope="module")
def running(release: Path, today: Package) -> Iterator[Cluster]:
    """The release's cluster on what it has on its disks, with the programs of today."""
    with Cluster(release) as cluster:
        for name in NAMES:
            cluster.start(name, today)
        yield cluster


@pytest.mark.live
@pytest.mark.long
@pytest.mark.timing
def test_a_cluster_goes_on_from_its_state_directories(release: Path, running: Cluster) -> None:
    """With the votes and in the chain of views that are on its disks; it does not begin anew."""
    known = json.loads((release / "facts.json").read_text())
    for name, status in zip(NAMES, running.together(), strict=True):
        before = known[name]
        votes = {peer["name"]: peer["votes"] for peer in before["roster"]["peers"]}
        assert {node["name"]: node["votes"] for node in status["nodes"]} == votes
        assert status["votes"] == status["expected_votes"] == sum(votes.values())
        assert status["services"]["nodes"]["version"] == before["roster"]["version"]
        assert status["view"]["seq"] > before["ring_seq"]
        assert int(status["quorum"]["lineage"], 16) == before["lineage"]
    with vsync.connect(running.url("a")) as session:
        assert Path(session.record()["path"]).is_file()
    fences = []
    for name in NAMES:
        with dlm.connect(running.url(name)) as locks, locks.lock("inode/7", timeout=LIMIT_S) as held:
            fences.append(held.fence)
    assert fences == sorted(set(fences))


@pytest.mark.live
@pytest.mark.long
@pytest.mark.timing
def test_scripts_find_every_field_of_json(release: Path, running: Cluster) -> None:
    running.together()
    before, now = json.loads((release / "surface.json").read_text())["answers"], answers(running)
    missing = {command: sorted(set(known) - set(now[command])) for command, known in before.items()}
    assert not any(missing.values()), missing


@pytest.mark.parametrize(("options", "said"), [((), "locks.events"), (("--state",), "locks.table")])
def test_a_recorded_lock_table_is_replayed(
    release: Path, today: Package, options: tuple[str, ...], said: str
) -> None:
    """As the release itself did it: every row that it printed, with every cell."""
    if options and release.name in TABLE_AT:
        options += ("--until", TABLE_AT[release.name])
    done = today.run("dlm", "replay", release / "locks.record", *options)
    assert done.returncode == 0, done.stderr
    assert "as it was" in done.stderr
    wanted = cells((release / said).read_text())
    assert wanted
    assert [{title: row[title] for title in wanted[0]} for row in cells(done.stdout)] == wanted


def test_a_flight_recording_is_replayed_or_its_release_is_named(release: Path) -> None:
    """One of the last release is replayed. For an older one the user must at least be told which release can."""
    (file,) = (release / "a.state/flight").glob("*.rec")
    command = [sys.executable, "-m", "vsync", "record", "replay", file]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    if release == LAST or done.returncode == 0:  # an older one is replayed as long as the engine is the same
        assert "node a (1) of released" in done.stdout
        assert "VIEW" in done.stdout
        assert "every output as it was live; no rule is broken" in done.stdout
    else:
        assert (done.returncode, done.stderr) == (1, "")
        assert f"vsync {version_of(release)}" in done.stdout


def cells(table: str) -> list[dict[str, str]]:
    """The rows of a printed table, by title. Columns begin where their titles do."""
    head, *rows = table.splitlines()
    titles = [(match[0], match.start()) for match in re.finditer(r"\S+", head)]
    ends = [start for _, start in titles[1:]] + [None]
    return [
        {title: row[start:end].strip() for (title, start), end in zip(titles, ends, strict=True)} for row in rows
    ]


def test_a_flight_recording_of_a_roll_call_in_the_last_release_is_replayed() -> None:
    """Its simulator wrote it while a path was broken."""
    assert replay.replay_files([str(RECORDINGS / "roll-call.rec")], 60) == 0


def test_a_replay_that_differs_names_the_release_that_replays_the_file(monkeypatch, capsys) -> None:
    monkeypatch.setattr(flight_recorder, "digest", lambda outputs: 0)  # as if the engine had changed
    assert replay.replay_files([str(RECORDINGS / "roll-call.rec")], 60) == 1
    assert re.fullmatch(rf"DIVERGED .*; replay it with vsync {version_of(LAST)}\n", capsys.readouterr().out)
