"""Replicated states in an upgrade from 0.6.0, which has them in its programs, and on the way back."""

import contextlib
import json
import threading

import pytest

import vsync
from tests.live.disks import small_disk
from tests.released.cluster import NAMES
from tests.released.obstacles import waits
from tests.released.old_program import Raised, old_program
from tests.vsync.replicas.programs import Log
from tests.waiting import until
from vsync.replicas.importing import Source, read

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timing, pytest.mark.timeout(300)]

WAIT_S = 30
PRELUDE = f"""
import sys, vsync
T, opened = {WAIT_S}, {{}}
def at(node, name, file=None):
    if (node, name) not in opened:
        client = vsync.connect(f"{{sys.argv[1]}}/{{node}}.sock")
        opened[node, name] = vsync.ReplicatedDict(client, name, snapshot=file and f"{{sys.argv[1]}}/{{file}}")
    return opened[node, name]
def close(*keys):
    for key in keys or list(opened):
        opened.pop(key).close()
"""


@pytest.fixture
def former(fresh, old):
    """A program of 0.6.0, in which ``at`` returns a dictionary at a node, and ``close`` closes them."""
    with old_program(old, PRELUDE, fresh.folder) as evaluate:
        yield evaluate


@contextlib.contextmanager
def opened(cluster, node, name, file=None):
    with (
        vsync.connect(cluster.url(node)) as client,
        vsync.ReplicatedDict(client, name, snapshot=file and cluster.folder / file) as shared,
    ):
        yield shared


def content(cluster, node, name, file=None, resumes=False):
    with opened(cluster, node, name, file) as shared:
        if resumes:
            with pytest.raises(vsync.StateLost):
                shared.copy(timeout=WAIT_S)
            shared.resume(timeout=WAIT_S)
        return shared.copy(timeout=WAIT_S)


def start(cluster, package, nodes=NAMES):
    for node in nodes:
        cluster.start(node, package)
    cluster.together(nodes)


def roll(cluster, package, nodes=NAMES):
    for node in nodes:
        cluster.leave(node)
        cluster.start(node, package)
        cluster.together()


def stop(cluster):
    for node in NAMES:
        cluster.leave(node)


def states(cluster, today, *words):
    done = today.run("vsync", "states", *words, "--json", "--url", cluster.url("a"))
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def test_the_steps_of_the_upgrade_import_the_newest_file_once(fresh, old, today, former):
    start(fresh, old)
    former("at('a', 's', 'older').update({'x': 1, 'y': 2}, timeout=T)")
    former("at('b', 's', 'newer').set('x', 2, timeout=T), close(('a', 's'))")
    former("at('b', 's').set('x', 3, timeout=T), close()")
    files = {path: path.read_bytes() for path in fresh.folder.glob("*er*") if path.stem in ("older", "newer")}
    assert len(files) == 4
    roll(fresh, today)

    with pytest.raises(vsync.StateLost):
        content(fresh, "c", "s")
    with opened(fresh, "a", "s", "older") as older:
        for call in (older.copy, older.resume):
            waits(call, "the newest snapshot file, last seen at node b")
        with opened(fresh, "c", "s", "newer") as newer:
            assert older.copy(timeout=WAIT_S) == newer.copy(timeout=WAIT_S) == {"x": 3, "y": 2}
            older.set("x", 4, timeout=WAIT_S)
    with pytest.raises(Raised, match=r"RequestFailed.*upgrade this program"):
        former("at('a', 's').copy(timeout=T)")
    for _ in range(2):
        for file in ("newer", "older", None):
            assert content(fresh, "b", "s", file) == {"x": 4, "y": 2}
        fresh.crash()
        start(fresh, today)
    assert {path: path.read_bytes() for path in files} == files

    roll(fresh, old)  # the file has lost its proof
    with pytest.raises(Raised, match="StateLost"):
        former("at('b', 's', 'newer').copy(timeout=T)")
    former("close()")
    roll(fresh, today)
    assert content(fresh, "b", "s", "newer") == {"x": 4, "y": 2}
    assert states(fresh, today, "delete", "s")["existed"]
    assert content(fresh, "b", "s", "newer") == {}


def test_a_proven_import_keeps_the_generation_until_a_resume(fresh, old, today, former):
    """A program may take another generation for a loss of writes."""
    start(fresh, old)
    former("at('a', 's', 'file').set('x', 1, timeout=T)")
    generation = former("at('a', 's').generation")
    former("close()")
    roll(fresh, today)
    for file in ("file", None):
        with opened(fresh, "a", "s", file) as state:
            assert (state.copy(timeout=WAIT_S), state.generation) == ({"x": 1}, generation)
        fresh.crash()
        start(fresh, today)
    assert [row["generation"] for row in states(fresh, today, "ls")["states"]] == [generation]

    roll(fresh, old)  # a use by the last release makes the stored state doubtful
    former("at('a', 's', 'other').set('x', 2, timeout=T), close()")
    roll(fresh, today)
    with opened(fresh, "a", "s") as state:
        with pytest.raises(vsync.StateLost):
            state.copy(timeout=WAIT_S)
        state.resume(timeout=WAIT_S)
        assert state.copy(timeout=WAIT_S) == {"x": 1}
        assert state.generation not in ("", generation)


@pytest.fixture
def overtaken(fresh, old, today, former, monkeypatch):
    """A member has a proof, but is still reading its file. Another one has imported the state, and has written."""
    start(fresh, old)
    former("at('a', 's', 'slow').set('x', 1, timeout=T), at('b', 's', 'fast').copy(timeout=T), close()")
    roll(fresh, today)
    has_proof, may_continue, proven = threading.Event(), threading.Event(), Source.proven

    def read_slowly(source, answer):
        file = proven(source, answer)
        if file is not None and file.path.endswith("slow"):
            has_proof.set()
            may_continue.wait(4 * WAIT_S)
        return file

    monkeypatch.setattr(Source, "proven", read_slowly)
    with opened(fresh, "a", "s", "slow") as slow:
        assert has_proof.wait(WAIT_S)
        with opened(fresh, "b", "s", "fast") as fast:
            fast.set("x", 2, timeout=WAIT_S)
        yield slow, may_continue.set, fast.generation


def test_a_slow_importer_does_not_bring_a_deleted_state_back(fresh, today, overtaken):
    slow, finish_reading, generation = overtaken
    assert states(fresh, today, "delete", "s")["existed"]
    finish_reading()
    assert slow.copy(timeout=WAIT_S) == {}
    assert slow.generation != generation


def test_a_slow_importer_does_not_hide_the_loss_of_the_stored_state(fresh, today, overtaken):
    slow, finish_reading, generation = overtaken
    fresh.crash()
    for file in fresh.folder.glob("*.state/states.db*"):
        file.unlink()
    start(fresh, today)
    finish_reading()
    with pytest.raises(vsync.StateLost):
        slow.copy(timeout=WAIT_S)
    slow.resume(timeout=WAIT_S)
    assert slow.copy(timeout=WAIT_S) == {"x": 1}
    assert slow.generation != generation


def test_an_old_program_keeps_its_state_while_new_calls_wait_and_name_the_obstacle(fresh, old, today, former):
    start(fresh, old)
    former("at('a', 's', 'file').set('', 0, timeout=T), at('a', 'marked').set('', 0, timeout=T)")
    generation = former("at('a', 's').generation")
    with opened(fresh, "c", "new") as new:
        waits(new.copy, "its daemon runs release 0.6.0")
    roll(fresh, today, "a")
    with opened(fresh, "a", "new") as new:
        waits(new.copy, "0.6.0 runs on b, c")
        former("at('a', 's').set('a', 1, timeout=T)")
        roll(fresh, today, "b")
        fresh.leave("c")
        waits(new.copy, "start or remove c")
        former("at('a', 's').set('b', 2, timeout=T)")
        fresh.start("c", today)
        new.set("x", 1, timeout=WAIT_S)

    with opened(fresh, "b", "s", "file") as successor:
        waits(successor.copy, "on node a has it open with the library of 0.6.0")
        former("at('a', 's').set('c', 3, timeout=T), at('a', 'marked').copy(timeout=T)")
        assert former("at('a', 's').generation") == generation
        former("close()")
        assert successor.copy(timeout=WAIT_S) == {"": 0, "a": 1, "b": 2, "c": 3}

    fresh.crash()  # the record of the state without a file has ended, so only the mark is left
    start(fresh, today)
    rows = states(fresh, today, "ls")["states"]
    assert {row["name"]: row["lost"] for row in rows} == {"marked": "used", "new": "", "s": ""}
    assert content(fresh, "a", "marked", resumes=True) == {}
    assert content(fresh, "a", "new") == {"x": 1}


def test_files_without_a_proof_do_not_wait_for_each_other_and_resume_takes_the_newer(fresh, old, today, former):
    start(fresh, old)
    former("at('a', 's', 'older').set('x', 1, timeout=T), at('b', 's', 'newer').copy(timeout=T), close(('a', 's'))")
    former("at('b', 's').set('x', 2, timeout=T), at('c', 's', 'equal').copy(timeout=T), close()")
    stop(fresh)
    start(fresh, old)
    fresh.crash()  # the nodes keep the places of the files, but cannot know whether the state was written
    start(fresh, today)
    with (
        opened(fresh, "a", "s", "older") as older,
        opened(fresh, "b", "s", "newer"),
        opened(fresh, "c", "s", "equal"),
    ):
        with pytest.raises(vsync.StateLost):
            older.copy(timeout=WAIT_S)
        older.resume(timeout=WAIT_S)
        assert older.copy(timeout=WAIT_S) == {"x": 2}


@pytest.fixture
def exported(fresh, today):
    """All nodes have stopped. The file ``export`` has a checkpoint and a log."""
    start(fresh, today)
    for name in ("s", "unused"):
        with opened(fresh, "a", name) as shared:
            shared.update({"x": 1, "y": 1}, timeout=WAIT_S)
            shared.set("y", 2, timeout=WAIT_S)
    states(fresh, today, "export", "s", fresh.folder / "export")
    stop(fresh)
    return fresh


def write_after_going_back(former, value):
    with pytest.raises(Raised, match="StateLost"):
        former("at('a', 's', 'export').copy(timeout=T)")
    assert former("at('a', 's').resume(timeout=T), at('a', 's').copy(timeout=T)")[1] == {"x": value - 1, "y": 2}
    former(f"at('a', 's').set('x', {value}, timeout=T)")


def test_up_down_write_and_up_again_loses_the_state_until_resume_takes_the_newer_file(exported, old, today, former):
    cluster = exported
    for value in (2, 3):  # the second time, the state has been imported before
        start(cluster, old)
        write_after_going_back(former, value)
        former("close()")
        roll(cluster, today)
        with pytest.raises(vsync.StateLost):
            content(cluster, "b", "s")
        assert content(cluster, "b", "s", "export", resumes=True) == {"x": value, "y": 2}
        assert content(cluster, "b", "unused") == {"x": 1, "y": 2}
        states(cluster, today, "export", "s", cluster.folder / "export")
        stop(cluster)


def test_a_use_after_going_back_is_noticed_even_if_a_power_cut_has_ended_it(exported, old, today):
    cluster = exported
    for _ in range(2):
        start(cluster, old)
        with old_program(old, PRELUDE, cluster.folder) as former:
            write_after_going_back(former, 2)
            until(lambda: b"\xa1s" in (cluster.folder / "a.state/replicas").read_bytes(), "the stored place")
            cluster.crash()
        start(cluster, today)
        assert content(cluster, "b", "s", "export", resumes=True) == {"x": 1, "y": 2}  # 0.6.0 has saved nothing
        assert content(cluster, "b", "unused") == {"x": 1, "y": 2}
        stop(cluster)


def test_an_old_member_that_is_not_stopped_for_the_second_upgrade_loses_no_write(fresh, old, today, former):
    """The export has a version, and a write that has raised."""
    start(fresh, today)
    file, log = fresh.folder / "export", Log(b"a")
    with vsync.connect(fresh.url("a")) as client, log.open(client, "s", version=2) as replica:
        with pytest.raises(ValueError, match="nothing"):
            replica.write(b"", WAIT_S)
        replica.write(b"b", WAIT_S, version=2)
    states(fresh, today, "export", "s", file)
    stop(fresh)
    start(fresh, old)
    functions = "apply=lambda data: text.append(data[0]), save=lambda: bytes(text), load=text.extend"
    former(f"(text := bytearray(), client := vsync.connect({fresh.url('a')!r}))")
    with pytest.raises(Raised, match="OutdatedMember"):
        former(f"vsync.Replica(client, 's', {functions}, snapshot={str(file)!r}).resume(T)")
    former(f"(log := vsync.Replica(client, 's', {functions}, snapshot={str(file)!r}, version=2)).resume(T)")
    assert former("log.write(b'c', T), text.decode()")[1] == "abc"
    roll(fresh, today)
    with pytest.raises(Raised, match="upgrade this program"):
        former("log.sync(T)")
    former("log.close()")
    with vsync.connect(fresh.url("b")) as client, log.open(client, "s", version=2, snapshot=file) as replica:
        with pytest.raises(vsync.StateLost):
            replica.sync(WAIT_S)
        replica.resume(WAIT_S)
    assert log.text == b"abc"


def test_a_rolling_downgrade_without_a_use_keeps_the_states(fresh, old, today):
    start(fresh, today)
    with opened(fresh, "c", "s") as shared:
        shared.set("x", 1, timeout=WAIT_S)
        roll(fresh, old, "a")
        waits(shared.copy, "0.6.0 runs on a")
        roll(fresh, old, "bc")
        roll(fresh, today)
        assert shared.copy(timeout=WAIT_S) == {"x": 1}


def test_an_import_that_lacks_room_keeps_its_proof_and_then_raises_the_limit(fresh, old, today, former):
    with contextlib.ExitStack() as mounts:
        disks = [mounts.enter_context(small_disk(fresh.folder / f"{node}.state", 128 << 10)) for node in NAMES]
        start(fresh, old)
        former("[at('a', 's', 'file').set(key, bytes(1 << 19), timeout=T) for key in range(6)], close()")
        stop(fresh)
        fresh.configure("[daemon]", "[states]\nstate_mb = 1\n[daemon]")
        for disk in disks:
            (disk / "fill").write_bytes(bytes(40 << 20))
        start(fresh, today)
        with pytest.raises(vsync.RequestFailed) as refused:
            content(fresh, "a", "s", "file")
        assert refused.value.code == "no_space"
        stop(fresh)
        for disk in disks:
            (disk / "fill").unlink()
        start(fresh, today)
        with opened(fresh, "a", "s", "file") as shared:
            shared.set(6, bytes(1 << 19), timeout=WAIT_S)
            assert shared.copy(timeout=WAIT_S) == dict.fromkeys(range(7), bytes(1 << 19))
        (row,) = states(fresh, today, "ls")["states"]
        assert row["limit"] == 2 * len(read(str(fresh.folder / "file"), with_state=True).state)
        stop(fresh)


EMBEDDED = f"""
import sys, threading, vsync
def start(name):
    node = vsync.Node(config=sys.argv[1] + "/cluster.toml", name=name, state_dir=f"{{sys.argv[1]}}/{{name}}.state")
    node.start()
    return node, vsync.ReplicatedDict(node, "s", snapshot=f"{{sys.argv[1]}}/{{name}}.snapshot")
def stop(node, shared):
    shared.close()
    node.stop()
T = {WAIT_S}
"""


def test_embedded_instances_that_all_stop_and_then_all_start_keep_their_state(fresh, old):
    with old_program(old, EMBEDDED, fresh.folder) as former:
        former("(instances := [start(name) for name in 'abc'])")
        former("[shared.set(node.name, 1, timeout=T) for node, shared in instances]")
        former("[stop(*each) for each in instances]")
    for count in (2, 3):
        with contextlib.ExitStack() as stack:
            copies = {}
            for name in NAMES:
                node = stack.enter_context(vsync.Node(config=fresh.folder / "cluster.toml", name=name))
                file = fresh.folder / f"{name}.snapshot"
                copies[name] = stack.enter_context(vsync.ReplicatedDict(node, "s", snapshot=file))
            assert all(shared.copy(timeout=WAIT_S) == dict.fromkeys(NAMES, count - 1) for shared in copies.values())
            for name, shared in copies.items():
                shared.set(name, count, timeout=WAIT_S)
