"""What users of a release have stored: state directories, configurations, and recordings of locks and flights."""

from __future__ import annotations

import json
import re
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

import dlm
import vsync
import vsync.daemon
from dlm.table.copies.saved_table import SavedTable
from dlm.table.messages import key_of
from dlm.table.table import Table
from tests.lab.ring.simulator.cluster import SimCluster
from tests.released.cluster import (
    FIFTH,
    LIMIT_S,
    NAMES,
    RELEASES,
    SIXTH,
    Cluster,
    Package,
    for_releases,
    version_of,
)
from tests.released.contents import contents, differences
from tests.released.facts import facts
from tests.vsync.recorders import Recorders
from vsync.core import flight_recorder
from vsync.core.saved_state import stamp_and_content
from vsync.errors import RecordingError
from vsync.testing import replay

#: The position that ``locks.table`` shows, if the table is empty at the end. Two kept locks are parked there.
TABLE_AT = {"68a3f4d": "29"}
ROLL_CALL = Path(__file__).with_name("recordings") / "roll-call.rec"


def test_every_field_of_the_state_record_is_read(release: Path) -> None:
    """Fields may be added, none may be lost."""
    stored, read = json.loads((release / "facts.json").read_text()), facts(release)
    assert {node: {name: fields[name] for name in stored[node]} for node, fields in read.items()} == stored


@for_releases(*RELEASES[3:7])
def test_everything_in_the_binary_files_is_read(release: Path) -> None:
    """State records, key stores, replica records, the backup, records of periodic jobs, seeds and snapshots."""
    stored = json.loads((release / "contents.json").read_text())
    for directory in (each for path, each in stored.items() if path.endswith("state")):
        directory["replicas"] = names_of_states(directory["replicas"])
    for snapshot in (each for path, each in stored.items() if "/snapshots/" in path):
        del snapshot["id"]  # it named the file to the nodes, and is no part of the state
    assert list(differences(stored, contents(release))) == []


def names_of_states(replicas: dict | None) -> list[str]:
    """Of the file ``replicas``, nodes need only the names, so that none of these states begins empty unnoticed."""
    rows = [row for key in ("expected", "records", "files") for row in (replicas or {}).get(key, ())]
    return sorted({row["group"] if isinstance(row, dict) else row[0] for row in rows} - {""})


@for_releases(*RELEASES[3:7])
def test_a_state_directory_from_before_the_facts_is_an_empty_copy_and_not_a_lost_one(release: Path) -> None:
    found = [each["facts"] for path, each in contents(release).items() if path.endswith("state")]
    assert found
    assert all(each["stamp"]["position"] == 0 and not each["pins"] for each in found)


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
    running.calm_down()
    with vsync.connect(running.url("a")) as session:
        assert Path(session.record()["path"]).is_file()
    fences = []
    for name in NAMES:
        with dlm.connect(running.url(name)) as locks, locks.lock("inode/7", timeout=LIMIT_S) as held:
            fences.append(held.fence)
    assert fences == sorted(set(fences))


@pytest.mark.parametrize("second_key", ["next_key", "previous_key"])  # a file may have only one of them
def test_every_key_of_the_configuration_is_known(
    release: Path, tmp_path: Path, second_key: str, capsys: pytest.CaptureFixture[str]
) -> None:
    """Also those of services: a daemon refuses what it does not know."""
    config = tmp_path / "every-key.toml"
    config.write_text((release / config.name).read_text().replace("next_key", second_key))
    for key in (*release.glob("*.key"), *release.glob("*.keys")):
        Path(shutil.copy(key, tmp_path)).chmod(0o600)
    assert not vsync.daemon.main(["--check-config", "--config", str(config)])
    assert f"{config}: good" in capsys.readouterr().out


@for_releases(FIFTH)
def test_the_watermarks_of_a_saved_table_without_notes_cover_all_its_locks(release: Path) -> None:
    table = Table(1)
    _, content = stamp_and_content((release / "managed/p/state/dlm.saved").read_bytes())
    list(SavedTable(content).load(table))
    highest = max(lock.fence for lock in table.waits.kept)
    assert all(table.spaces.watermark(key_of(space, b"r")) >= highest for space in ("default", "vault"))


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


def test_a_flight_recording_opens_and_names_its_release(release: Path, today: Package) -> None:
    """A replay needs the same engine. If it fails, the user must be told which release has that."""
    (file,) = (release / "a.state/flight").glob("*.rec")
    recording = flight_recorder.Recording.read(file.read_bytes(), file.name)
    assert (recording.head["cluster"], recording.head["name"]) == ("released", "a")
    assert recording.writer == f"vsync {version_of(release)}"
    done = today.run("vsync", "record", "replay", file)
    said = done.stdout + done.stderr
    assert "Traceback" not in said
    assert (recording.writer if done.returncode else "every output as it was live") in said


def cells(table: str) -> list[dict[str, str]]:
    """The rows of a printed table, by title. Columns begin where their titles do."""
    head, *rows = table.splitlines()
    titles = [(match[0], match.start()) for match in re.finditer(r"\S+", head)]
    ends = [start for _, start in titles[1:]] + [None]
    return [
        {title: row[start:end].strip() for (title, start), end in zip(titles, ends, strict=True)} for row in rows
    ]


def test_a_recording_of_another_engine_names_the_release_that_replays_it() -> None:
    with pytest.raises(RecordingError, match=f"vsync {version_of(SIXTH)} can"):
        replay.replay_files([str(ROLL_CALL)], 60)


def test_a_replay_that_differs_names_the_release_that_replays_the_file(monkeypatch, capsys, tmp_path) -> None:
    recorders = Recorders()
    with SimCluster(n=2, seed=1, core_factory=recorders) as cluster:
        cluster.settle()
    (tmp_path / "former.rec").write_bytes(b"".join(recorders.made[0].take().chunks(version="0.0.7")))
    monkeypatch.setattr(flight_recorder, "digest", lambda outputs: 0)  # as if the engine had changed
    assert replay.replay_files([str(tmp_path / "former.rec")], 60) == 1
    assert re.fullmatch(r"DIVERGED .*; replay it with vsync 0\.0\.7\n", capsys.readouterr().out)
