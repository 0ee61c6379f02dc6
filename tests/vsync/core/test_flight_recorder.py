"""The flight recorder: what a node did is run again and is the same, to the last output."""

from __future__ import annotations

import inspect
import os
import signal
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any
from zlib import crc32

import pytest

import vsync
import vsync.cli
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.options import draw
from tests.lab.ring.simulator.run import run
from tests.timers import LiveCluster, timers
from tests.vsync.recorders import LARGE, Recorders, runs
from tests.waiting import until
from vsync.cli import run as cli
from vsync.core.commit_entry import decode_payload
from vsync.core.core import Core
from vsync.core.flight_recorder import (
    CHECKPOINT,
    INPUTS,
    MAGIC,
    OUT,
    RECEIVE,
    RecordedEngine,
    Recording,
    digest,
)
from vsync.errors import NotConnected, RecordingError
from vsync.ring import Engine
from vsync.ring import checkpoint as snapshot
from vsync.ring.outputs import Received
from vsync.runtime.storage.recordings import Recordings
from vsync.testing.observations import Delivered, Viewed
from vsync.testing.replay import Divergence, Rerun, check_rules, rerun
from vsync.transport.in_memory import MemoryHub
from vsync.types.views import ClusterConfig, Peer

pytestmark = pytest.mark.long


def faulty_run(recorders: Recorders) -> None:
    """Five nodes: messages of all kinds, a partition, a crash, a restart, a graceful leave."""
    with SimCluster(n=5, seed=3, core_factory=recorders) as cluster:
        cluster.settle()
        for round_ in range(20):
            for node in cluster.nodes.values():
                node.send(b"%d" % round_)
            cluster[1].send(size=150_000)
            cluster.advance(0.01)
        cluster.partition({1, 2}, {3, 4, 5})
        cluster.advance(3)
        cluster.crash(4)
        cluster.heal()
        cluster.advance(1)
        cluster.restart(4)
        cluster.settle()
        cluster[2].leave()
        cluster.advance(2)


@pytest.fixture(scope="module")
def recordings() -> list[Recording]:
    recorders = Recorders()
    faulty_run(recorders)
    return recorders.recordings()


# ---------------------------------------------------------------- the same again


def test_a_simulated_fault_replays_the_same(recordings: list[Recording]) -> None:
    assert len(recordings) == 6  # five nodes, one of them twice
    again = runs(recordings)
    assert all(r.inputs > 30 and not r.failure for r in again)
    views = [sum(isinstance(e, Viewed) and not e.view.transitional for e in r.events) for r in again]
    assert min(views) >= 1
    assert max(views) >= 4
    assert sum(isinstance(e, Delivered) for r in again for e in r.events) > 500
    assert check_rules(again) == []


@pytest.mark.parametrize("limit", [LARGE, 100_000])
def test_changes_of_the_set_of_nodes_replay(limit: int) -> None:
    """A node comes, one gets another vote, one goes; with a small limit the first checkpoint lies in between."""
    recorders = Recorders(limit)
    with SimCluster(n=3, seed=4, core_factory=recorders) as cluster:
        cluster.settle()
        new = Peer(4, "n4", ("127.0.0.1:7004",))
        cluster.enlist(new, (Peer(1, "n1", ("127.0.0.1:7001",)),)).start()
        for kind, what in (
            ("add", {"node": 4, "name": new.name, "addresses": list(new.addresses)}),
            ("set", {"node": 4, "votes": 2}),
            ("remove", {"node": 3}),
        ):
            cluster.disturbed()
            cluster[1].request(1, 5, "nodes", kind, what)
            for number in range(50):
                cluster[2].send(b"%d" % number)
                cluster.advance(0.05)
        assert cluster[4].view is not None
        assert cluster[4].view.nodes == (1, 2, 4)
    again = runs(recorders.recordings())
    assert len(again) == 4
    assert check_rules(again) == []
    assert any(run.ring.seq for run in again) == (limit < LARGE)


def test_recording_changes_nothing() -> None:
    def trace(factory: Recorders | None) -> str:
        more = {"core_factory": factory} if factory else {}
        with SimCluster(n=3, seed=8, **more) as cluster:
            cluster.settle()
            cluster[1].send(b"x")
            cluster.partition({1}, {2, 3})
            cluster.advance(3)
            return cluster.trace.hash

    assert trace(Recorders()) == trace(None)


def test_chaos_replays_from_the_middle(monkeypatch: pytest.MonkeyPatch) -> None:
    """With a small limit the beginning is gone: the replay starts at some checkpoint, in whatever state."""
    again: list[Rerun] = []
    for seed in range(1, 5):
        recorders = Recorders(limit=100_000)
        monkeypatch.setattr(sys.modules[run.__module__], "SimCluster", partial(SimCluster, core_factory=recorders))
        assert run(draw(seed, 4, 4_000_000)).violation is None
        there = runs(recorders.recordings())
        assert check_rules(there) == []
        again += there
    assert sum(r.checkpoints for r in again) > 4
    assert any(r.ring.seq for r in again), "no recording began in the middle"


def test_an_exception_is_raised_again(monkeypatch: pytest.MonkeyPatch) -> None:
    recorders = Recorders()
    with SimCluster(n=2, seed=1, core_factory=recorders) as cluster:
        cluster.settle()
        core = cluster[1].core
        assert isinstance(core, Core)
        monkeypatch.setattr("vsync.ring.ordering.token_visit.on_hold_cancel", fail)
        with pytest.raises(ZeroDivisionError):
            core.receive(cancel_frame(cluster), 10**12)
        again = rerun(recorders.recordings()[0], "here")
    assert again.failure == "ZeroDivisionError: on purpose"


def fail(*arguments: object) -> None:
    raise ZeroDivisionError("on purpose")


def cancel_frame(cluster: SimCluster) -> bytes:
    from vsync.wire.frames import FrameType, encode_hold_cancel

    engine = cluster[2].core.engine  # type: ignore[attr-defined]
    return encode_hold_cancel(engine.headers[FrameType.HOLD_CANCEL], engine.ring.id)


# ---------------------------------------------------------------- what is wrong is found


def changed(recording: Recording, kind: int, change: Callable[[list[Any]], object], which: int = 20) -> Recording:
    """The recording with its ``which``-th record of this kind changed."""
    records = [list(record) for record in recording.records]
    change([record for record in records if record[0] == kind][which])
    return Recording(recording.head, [tuple(record) for record in records])


def test_other_outputs_are_a_divergence(recordings: list[Recording]) -> None:
    def other(record: list[Any]) -> None:
        record[2] ^= 1

    with pytest.raises(Divergence, match=r"here: input \d+ at \d+ µs: \d outputs with digest"):
        rerun(changed(recordings[0], OUT, other), "here")


def test_a_lost_input_is_a_divergence(recordings: list[Recording]) -> None:
    inputs = [i for i, r in enumerate(recordings[0].records) if r[0] == RECEIVE]
    records = list(recordings[0].records)
    del records[inputs[40]]
    with pytest.raises(Divergence):
        rerun(Recording(recordings[0].head, records), "here")


def test_another_state_is_a_divergence() -> None:
    recorders = Recorders(limit=100_000)
    with SimCluster(n=2, seed=1, core_factory=recorders) as cluster:
        cluster.advance(5)
    recording = recorders.recordings()[0]
    state = [r for r in recording.records if r[0] == CHECKPOINT][1][1]
    pair = next(pair for pair in state[1] if pair[0] == "tokens")
    pair[1] += 1
    with pytest.raises(Divergence, match="another state than the checkpoint there: tokens"):
        rerun(recording, "here")


def test_different_messages_break_a_rule(recordings: list[Recording]) -> None:
    again = runs(recordings)
    event = next(e for e in again[2].events if isinstance(e, Delivered))
    event.digest ^= 1
    assert [v.rule for v in check_rules(again)] == ["EVS-E19"]


def test_a_left_out_message_breaks_a_rule(recordings: list[Recording]) -> None:
    again = runs(recordings)
    delivered = [i for i, e in enumerate(again[0].events) if isinstance(e, Delivered)]
    del again[0].events[delivered[5]]
    assert next(v.rule for v in check_rules(again)) in ("EVS-E13", "EVS-E16")


def test_a_forged_view_breaks_a_rule(recordings: list[Recording]) -> None:
    again = runs(recordings)
    views = [e for e in again[0].events if isinstance(e, Viewed)]
    again[0].events.append(views[0])
    assert [v.rule for v in check_rules(again)] == ["EVS-E7"]


@pytest.mark.parametrize(
    ("damage", "text"),
    [
        (lambda data: b"", "is not a flight recording"),
        (lambda data: b"PK" + data, "is not a flight recording"),
        (lambda data: MAGIC + b"\x00\x09" + data[10:], "is of format 9, this release reads 1"),
        (lambda data: data[: len(data) // 2], "is corrupt or was changed"),
        (lambda data: data[:5000] + bytes([data[5000] ^ 1]) + data[5001:], "is corrupt or was changed"),
    ],
)
def test_a_damaged_file_is_refused(
    damage: Callable[[bytes], bytes],
    text: str,
    recordings: list[Recording],
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
) -> None:
    path = tmp_path / "dump"
    path.write_bytes(damage(whole(recordings[0])))
    assert vsync.cli.run(["record", "replay", str(path)]) == 1
    assert capsys.readouterr().err.startswith(f"vsync: {path}: {text}")


def whole(recording: Recording) -> bytes:
    """The bytes of a file. (A recording that was read holds its checkpoints as plain data already.)"""
    records = [(r[0], snapshot.decode(r[1])) if r[0] == CHECKPOINT else r for r in recording.records]
    return b"".join(Recording(recording.head, records).chunks())


def test_a_missing_file(capsys: pytest.CaptureFixture[str]) -> None:
    assert vsync.cli.run(["record", "replay", "/nowhere/at/all"]) == 1
    why = "cannot be read: No such file or directory; specify a file from vsync record dump"
    assert capsys.readouterr().err == f"vsync: /nowhere/at/all: {why}\n"


def test_nothing_foreign_is_made_of_a_file() -> None:
    forged = ["o", "Ring", [["__class__", 1]]]
    for raw in (["o", "Popen", []], ["n", "Engine", []], ["e", "Ring", "x"], ["x", []], forged):
        with pytest.raises(ValueError, match="a checkpoint has"):
            snapshot.decode(raw)
    with pytest.raises(TypeError, match="a checkpoint cannot hold a"):
        snapshot.encode(Path("x"))


def test_several_files_tell_one_story(
    recordings: list[Recording], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    files = []
    for index, recording in enumerate(recordings):
        files.append(str(tmp_path / f"{index}.rec"))
        Path(files[-1]).write_bytes(whole(recording))
    assert vsync.cli.run(["record", "replay", *files]) == 0
    out = capsys.readouterr().out
    assert "node n1 (1) of sim" in out
    assert "view_change" in out
    assert out.endswith("every output as it was live; no rule is broken\n")


# ---------------------------------------------------------------- the recorder itself


def test_every_input_of_the_engine_is_recorded() -> None:
    inputs = {
        name
        for name, method in vars(Engine).items()
        if not name.startswith("_") and inspect.isfunction(method) and "now" in inspect.signature(method).parameters
    }
    assert inputs == set(INPUTS)
    for name in INPUTS:
        assert name in vars(RecordedEngine), name
        assert inspect.signature(getattr(RecordedEngine, name)) == inspect.signature(getattr(Engine, name))


def test_a_checkpoint_is_independent_and_complete() -> None:
    """An engine made of a checkpoint goes on exactly as the first one, whatever that one did in between."""
    with SimCluster(n=3, seed=5) as cluster:
        cluster.settle()
        cluster[2].send(size=200_000)
        cluster.advance(0.001)
        core = cluster[1].core
        assert isinstance(core, Core)
        state = snapshot.capture(core.engine)
        plain = snapshot.encode(state)
        cluster.partition({1}, {2, 3})
        cluster.advance(3)
        assert snapshot.encode(state) == plain
        assert snapshot.encode(snapshot.capture(core.engine)) != plain
        twin = snapshot.restore(snapshot.decode(plain), core.config, lambda *case: b"", decode_payload)
        assert snapshot.encode(snapshot.capture(twin)) == plain


def test_memory_is_bounded_and_the_newest_is_kept() -> None:
    recorders = Recorders(limit=1_000_000)
    with SimCluster(n=3, seed=5, core_factory=recorders) as cluster:
        cluster.settle()
        for _ in range(300):
            cluster[1].send(size=30_000)
            cluster.advance(0.02)
        written = b"".join(recorders.made[1].take().chunks())
        assert 300_000 < len(written) < 1_500_000
        again = rerun(Recording.read(written, "here"), "here")
    last = [e for e in again.events if isinstance(e, Delivered)][-1]
    assert last.origin.node == 1
    assert again.ring.seq  # not from the beginning


def test_the_digest_tells_outputs_apart(recordings: list[Recording]) -> None:
    from vsync.ring.outputs import LogEvent, Persist, Send, Stopped
    from vsync.ring.state_record import StateRecord

    one, other = (Persist(StateRecord(seq).encode()) for seq in (1, 2))
    lists: list[list[Any]] = [
        [], [Send((1,), b"a")], [Send((2,), b"a")], [Send((1,), b"b")], [Send((1,), b"a" * 300)],
        [one], [other], [LogEvent("a")], [LogEvent("a", {"x": 1})], [Stopped("a")],
        [Send((1,), b"a"), one],
        [one, Send((1,), b"a")],
    ]  # fmt: skip
    assert len({digest(outputs) for outputs in lists}) == len(lists)


def test_no_key_is_written(recordings: list[Recording]) -> None:
    config = recordings[0].config
    assert [p.node for p in config.peers] == [1, 2, 3, 4, 5]
    assert not any("key" in name for name in recordings[0].head["config"])


def test_a_file_of_another_release_is_refused(recordings: list[Recording]) -> None:
    records = [*recordings[0].records]
    records[0] = (CHECKPOINT, ["d", [["state", ["e", "Mood", "GOOD"]]]])
    with pytest.raises(RecordingError, match=r"cannot replay it, vsync 0\.0\.7 can: a checkpoint has a Mood"):
        rerun(Recording({**recordings[0].head, "version": "0.0.7"}, records), "here")


@pytest.mark.parametrize("where", ["the engine", "its ring"])
def test_a_file_of_an_engine_with_other_attributes_is_refused(recordings: list[Recording], where: str) -> None:
    """Else the replay would fail somewhere in the middle, and look like a fault of the node."""
    tag, attributes = recordings[0].records[0][1]
    ring = dict(map(tuple, attributes))["ring"]
    if where == "the engine":
        attributes = [*attributes, ["mood", 1]]
    else:
        other = [*ring[:2], [*ring[2], ["mood", 1]]]
        attributes = [[name, other if name == "ring" else value] for name, value in attributes]
    changed_state = (CHECKPOINT, [tag, attributes])
    head = {**recordings[0].head, "version": "0.0.7"}
    with pytest.raises(RecordingError, match=r"cannot replay it, vsync 0\.0\.7 can: a checkpoint has another"):
        rerun(Recording(head, [changed_state, *recordings[0].records[1:]]), "here")


def test_a_file_of_another_format_names_its_release(recordings: list[Recording]) -> None:
    data = b"".join(Recording(recordings[0].head, []).chunks(version="0.0.7"))
    with pytest.raises(RecordingError, match=r"is of format 9, this release reads 1: replay it with vsync 0\.0\.7"):
        Recording.read(MAGIC + b"\x00\x09" + data[len(MAGIC) + 2 :], "here")


def test_a_checkpoint_tells_classes_apart_by_their_names() -> None:
    names = [
        name
        for module in snapshot._MODULES
        for name, cls in vars(module).items()
        if isinstance(cls, type) and cls.__module__ == module.__name__
    ]
    assert len(names) == len(set(names))


# ---------------------------------------------------------------- files


def test_the_newest_dumps_are_kept(tmp_path: Path) -> None:
    recorders = Recorders()
    with SimCluster(n=1, seed=1, core_factory=recorders) as cluster:
        cluster.settle()
    dumps = Recordings(recorders.made[0], tmp_path / "flight")
    paths = [dumps.write(f"for no reason {number}") for number in range(10)]
    kept = sorted((tmp_path / "flight").iterdir())
    assert kept == paths[-8:]
    assert kept[-1].stat().st_mode & 0o777 == 0o600
    recording = Recording.read(kept[-1].read_bytes(), "here")
    assert recording.head["reason"] == "for no reason 9"
    assert kept[-1].name.endswith("Z-for-no-reason-9.rec")


def test_dumps_do_not_displace_those_of_crashes_and_alarms(tmp_path: Path) -> None:
    recorders = Recorders()
    with SimCluster(n=1, seed=1, core_factory=recorders) as cluster:
        cluster.settle()
    dumps = Recordings(recorders.made[0], tmp_path)
    evidence = [dumps.write("crash: KeyError(1)"), dumps.write("dlm.diverged")]
    asked = [dumps.write("asked") for _ in range(10)]
    assert sorted(tmp_path.iterdir()) == evidence + asked[-8:]


def test_a_dump_that_cannot_be_written_hides_nothing(tmp_path: Path) -> None:
    (tmp_path / "flight").write_text("a file")
    recorders = Recorders()
    with SimCluster(n=1, seed=1, core_factory=recorders) as cluster:
        cluster.settle()
    assert Recordings(recorders.made[0], tmp_path / "flight").write("x") is None


def test_a_core_that_fails_leaves_a_dump(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    peers = (Peer(1, "a", ("127.0.0.1:1",)),)
    with vsync.Node(
        config=ClusterConfig("x", 1, peers, timers(keep=0)),
        transport=MemoryHub().transport(1),
        state_dir=tmp_path,
        services=(),
    ) as node:
        group = node.join("g")
        monkeypatch.setattr("vsync.ring.ordering.token_visit.wake", fail)
        with pytest.raises(NotConnected):
            group.send(b"x", wait=True)
        assert node.wait(20)
        assert isinstance(node.failure, ZeroDivisionError)
    (dump,) = (tmp_path / "flight").iterdir()
    recording = Recording.read(dump.read_bytes(), "here")
    monkeypatch.undo()
    assert rerun(recording, "here").inputs > 2
    assert recording.head["reason"] == "crash: ZeroDivisionError('on purpose')"


@pytest.mark.timing
@pytest.mark.live
def test_a_live_fault_replays_the_same(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """Three daemons, a kill; dumps by the command and by SIGUSR2; the command line runs them again."""
    with LiveCluster(3) as cluster:
        with vsync.connect(cluster["a"].url) as client:
            group = client.join("g")
            for number in range(50):
                group.send(b"%d" % number)
            cluster.kill("c")
            cluster.wait_view(["a", "b"])
        assert cli(["record", "dump", "--url", cluster["a"].url, str(tmp_path / "a.rec")]) == 0
        assert capsys.readouterr().out.startswith(f"{tmp_path / 'a.rec'}  ")
        os.kill(cluster["b"].pid, signal.SIGUSR2)
        flight = cluster.folder / "b" / "flight"
        (dump,) = until(lambda: sorted(flight.glob("*-sigusr2.rec")), "the dump")
        assert vsync.cli.run(["record", "replay", str(tmp_path / "a.rec"), str(dump)]) == 0
        out = capsys.readouterr().out
        assert "node a (1) of local" in out
        assert "node b (2) of local" in out
        assert out.endswith("every output as it was live; no rule is broken\n")


@pytest.mark.live
def test_the_recorder_can_be_off(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    cluster = LiveCluster(1)
    config = cluster["a"].config
    config.write_text(config.read_text().replace("[daemon]", "[daemon]\nrecorder_mb = 0"))
    with cluster:
        assert cli(["record", "dump", "--url", cluster["a"].url]) == 1
        assert "the flight recorder is off: set [daemon] recorder_mb" in capsys.readouterr().err


def test_the_digest_of_receipts_is_that_of_existing_recordings() -> None:
    assert digest([Received(1 << 40)]) == crc32(repr(Received(1 << 40)).encode())
