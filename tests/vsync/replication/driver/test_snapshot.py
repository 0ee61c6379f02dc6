"""What a program sees of its snapshot file, on embedded nodes: bad files, a full disk, and a slow one."""

import asyncio
import contextlib
import errno
import logging
import os
import shutil
import subprocess
import threading

import pytest

import vsync
from tests.live.disks import fill
from tests.vsync.memory_nodes import WAIT, Nodes
from tests.waiting import until
from vsync import ReplicatedDict
from vsync.replication.driver import flows
from vsync.replication.driver.flows import Driver
from vsync.replication.driver.report import survey
from vsync.replication.snapshot.disk import Disk
from vsync.replication.snapshot.file import SnapshotFile


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Nodes(tmp_path_factory.mktemp("node"), 1) as running:
        yield running[1]


@pytest.fixture
def name(request):
    return request.node.name


@pytest.fixture
def path(tmp_path):
    return tmp_path / "snapshot"


def write(node, name, path, **entries):
    """Open the dictionary, write, close it, and return its generation."""
    with ReplicatedDict(node, name, snapshot=path) as shared:
        shared.update(entries)
        shared.copy(timeout=WAIT)
    return shared.generation


def verdicts(node, name):
    with vsync.Client(node.channel()) as client:
        return [row["snapshot"] for row in survey(client.channel, WAIT) if row["group"] == name]


def assert_lost(node, shared, name, verdict):
    with pytest.raises(vsync.StateLost):
        shared.get("k", timeout=WAIT)
    assert shared.peek("k") is None
    until(lambda: verdicts(node, name) == [verdict], "the verdict in the listing")


def test_the_file_continues_and_says_so(node, name, path, caplog):
    caplog.set_level(logging.INFO, "vsync")
    generation, changes = write(node, name, path, k=1), []
    with ReplicatedDict(node, name, snapshot=path, on_change=lambda *change: changes.append(change)) as shared:
        assert (shared["k"], shared.generation, changes) == (1, generation, [("k", vsync.MISSING, 1)])
        until(lambda: verdicts(node, name) == ["continued"], "the verdict in the listing")
    assert f"continues in generation {generation}" in caplog.text


@pytest.mark.parametrize(
    ("verdict", "resumed"),
    [("corrupt", {}), ("missing", {}), ("unproven", {"k": 1}), ("used", {"k": 2})],
)
def test_a_bad_file_continues_only_with_resume(node, name, path, verdict, resumed):
    generation = write(node, name, path, k=1)
    outdated = path.read_bytes()
    write(node, name, path, k=2)
    newest = path.read_bytes()
    path.unlink()
    contents = {"corrupt": newest[:-1], "unproven": outdated, "used": newest.replace(b"good", b"used", 1)}
    if verdict in contents:
        path.write_bytes(contents[verdict])
    for _ in range(2):  # restarting the program must not hide the loss
        with ReplicatedDict(node, name, snapshot=path) as shared:
            assert_lost(node, shared, name, verdict)
    with ReplicatedDict(node, name, snapshot=path) as shared:
        shared.resume(timeout=WAIT)
        assert shared.copy() == resumed
    assert write(node, name, path) == shared.generation != generation
    assert path.with_suffix(".rejected").exists() == (verdict == "corrupt")


def test_a_file_from_another_cluster_of_the_same_name_continues_only_with_resume(node, name, path, tmp_path):
    write(node, name, path, k="here")
    with Nodes(tmp_path, 2) as others:
        write(others[1], name, tmp_path / "other", k="there")
    shutil.copy(tmp_path / "other", path)
    with ReplicatedDict(node, name, snapshot=path) as shared:
        assert_lost(node, shared, name, "foreign")
        shared.resume(timeout=WAIT)
        assert shared["k"] == "there"


def test_a_late_member_gets_the_state_and_never_shows_its_file(node, name, path, tmp_path):
    changes = []
    with ReplicatedDict(node, name, snapshot=tmp_path / "other") as other:
        write(node, name, path, k=1)
        other["k"] = 2
        with ReplicatedDict(node, name, snapshot=path, on_change=lambda *change: changes.append(change)) as late:
            assert (late["k"], changes) == (2, [("k", vsync.MISSING, 2)])
            until(lambda: verdicts(node, name) == ["missing", "outdated"], "the verdicts in the listing")


def test_a_file_whose_writes_were_given_up_is_reported_and_kept(node, name, path, tmp_path):
    write(node, name, path, k=1)
    path.rename(tmp_path / "mislaid")
    with ReplicatedDict(node, name, snapshot=path) as fresh:
        fresh.resume(timeout=WAIT)
        with ReplicatedDict(node, name, snapshot=tmp_path / "mislaid") as late:
            with pytest.raises(vsync.StateLost):
                late.copy(timeout=WAIT)
            assert late.copy() == {}
    assert (tmp_path / "mislaid.rejected").exists()


def test_a_member_without_a_file_waits_instead_of_starting_empty(node, name, path):
    write(node, name, path, k=1)
    with ReplicatedDict(node, name) as visitor:
        with pytest.raises(TimeoutError):
            visitor.get("k", timeout=1)
        with ReplicatedDict(node, name, snapshot=path) as owner:
            assert owner["k"] == visitor["k"] == 1
        visitor["k"] = 2
    with ReplicatedDict(node, name) as visitor:  # the last writer had no file, so the state has ended
        assert visitor.copy(timeout=WAIT) == {}


def test_a_wrong_use_of_a_path_fails_before_the_join(node, name, path):
    functions = {"apply": len, "save": bytes, "load": len, "snapshot": path}
    with vsync.Replica(node, name, version=2, **functions) as replica:
        replica.write(b"new kind", version=2)
        with pytest.raises(vsync.SnapshotError):
            ReplicatedDict(node, name, snapshot=path)
    saved = path.read_bytes()
    with pytest.raises(vsync.OutdatedMember):
        vsync.Replica(node, name, version=1, **functions)
    with pytest.raises(vsync.SnapshotError):
        vsync.Replica(node, "another", version=2, **functions)
    with pytest.raises(vsync.RequestFailed):
        vsync.Replica(node, name, version=2, permissions=1, **functions)
    assert path.read_bytes() == saved
    with vsync.Replica(node, name, version=2, **functions) as again:
        again.sync(WAIT)
    assert again.generation == replica.generation


def test_closing_the_client_first_also_saves(node, name, path):
    with vsync.Client(node.channel()) as client:
        shared = ReplicatedDict(client, name, snapshot=path)
        shared["k"] = 1
    shared.close()
    assert write(node, name, path) == shared.generation


def test_an_empty_file_that_has_had_no_owner_counts_as_missing(node, name, path):
    path.touch()
    with contextlib.closing(SnapshotFile(Disk(), str(path), name)) as file:
        file.open()  # a start that gets no further must not turn it into a truncated snapshot
    assert write(node, name, path, k=1) == write(node, name, path)


@contextlib.contextmanager
def hung_members(node, names):
    may_return = threading.Event()
    with contextlib.ExitStack() as stack:
        for name in names:
            stack.enter_context(ReplicatedDict(node, name, on_change=lambda *_: may_return.wait())).copy(
                timeout=WAIT
            )
        stack.callback(may_return.set)
        yield may_return


def test_all_closes_of_a_program_together_wait_only_briefly_for_hung_members(node, name, tmp_path, monkeypatch):
    waits, real_timeout = {}, Driver._hand_over_timeout

    def timeout(driver, with_file):
        waits[driver] = real_timeout(driver, with_file)
        return waits[driver]

    names = [f"{name}-{number}" for number in range(5)]
    with hung_members(node, names), monkeypatch.context() as patch:
        patch.setattr(flows, "ISOLATED_S", 0.1)
        patch.setattr(Driver, "_hand_over_timeout", timeout)
        healthy = [ReplicatedDict(node, each, snapshot=tmp_path) for each in names]
        for shared in healthy:
            shared.set("k", "confirmed", timeout=WAIT)
        for shared in healthy:
            shared.close()
        assert sum(waits.values()) < 2 * flows.ISOLATED_S
        assert [b"confirmed" in file.read_bytes() for file in tmp_path.glob("*.snapshot")] == [True] * 5


def test_a_long_timeout_still_waits_for_a_slow_member(node, name, path, monkeypatch):
    monkeypatch.setattr(flows, "ISOLATED_S", 0)
    with hung_members(node, [name]) as may_return:
        shared = ReplicatedDict(node, name, snapshot=path)
        shared.set("k", 1, timeout=WAIT)
        threading.Timer(0.2, may_return.set).start()
        shared.close(timeout=WAIT)
    assert shared.handed_over


def test_a_slow_save_for_a_joiner_does_not_count_as_a_member_that_hangs(node, name, path, monkeypatch):
    is_saving, may_return, loaded = threading.Event(), threading.Event(), []

    def save():
        is_saving.set()
        may_return.wait(WAIT)
        return b"state"

    monkeypatch.setattr(flows, "ISOLATED_S", 0.5)
    old = vsync.Replica(node, name, apply=len, save=save, load=len, snapshot=path)
    old.write(b"x", WAIT)
    with vsync.Replica(node, name, apply=len, save=bytes, load=loaded.append) as new:
        assert is_saving.wait(WAIT)
        threading.Timer(0.8, may_return.set).start()
        old.close()
        assert old.handed_over
        new.sync(WAIT)
    assert loaded == [b"state"]


def test_fewer_workers_continue_from_the_newest_file_of_their_directory(node, name, tmp_path):
    workers = [ReplicatedDict(node, name, snapshot=tmp_path) for _ in range(3)]
    for number in 0, 2, 1:
        workers[number].set("last", number, timeout=WAIT)
        workers[number].close(timeout=WAIT)
    with ReplicatedDict(node, name, snapshot=tmp_path) as shared:
        assert (shared.get("last", timeout=WAIT), shared.generation) == (1, workers[1].generation)


def test_a_worker_that_starts_while_its_predecessor_saves_changes_to_that_file(node, name, tmp_path, monkeypatch):
    is_saving, may_save, real_save = threading.Event(), threading.Event(), SnapshotFile.save
    monkeypatch.setattr(
        SnapshotFile, "save", lambda *args: (is_saving.set(), may_save.wait(WAIT), real_save(*args))
    )
    old = ReplicatedDict(node, name, snapshot=tmp_path)
    old.set("k", 1, timeout=WAIT)
    threading.Thread(target=old.close).start()
    assert is_saving.wait(WAIT)
    with ReplicatedDict(node, name, snapshot=tmp_path) as new:
        until(lambda: new._replica._calls.member.lost, "the wait for the file")
        may_save.set()
        assert (new.get("k", timeout=WAIT), new.generation) == (1, old.generation)


def test_a_worker_does_not_start_empty_beside_a_locked_file_of_which_the_nodes_know_nothing(node, name, tmp_path):
    (directory := tmp_path / "snapshots").mkdir()
    with Nodes(tmp_path, 1) as others:
        write(others[1], name, directory, k=1)
    (file,) = directory.glob("*.snapshot")
    with contextlib.closing(SnapshotFile(Disk(), str(file), name)) as starting:
        starting.open()
        with ReplicatedDict(node, name, snapshot=directory) as shared, pytest.raises(vsync.StateLost):
            shared.get("k", timeout=WAIT)


@pytest.fixture
def small(tmp_path):
    """A file system of 256 KiB."""
    mount = ["mount", "-t", "tmpfs", "-o", "size=256k", "tmpfs", tmp_path]
    if subprocess.run(mount, capture_output=True, check=False).returncode:
        pytest.skip("no file system can be mounted: that takes root")
    yield tmp_path
    subprocess.run(["umount", "--lazy", tmp_path], check=True)


@pytest.mark.long
def test_a_full_disk_stops_no_write_and_leaves_the_previous_file(node, name, small, caplog):
    path = small / "snapshot"
    write(node, name, path, k=1)
    fill(small)
    with ReplicatedDict(node, f"{name}-new", snapshot=small / "new") as new:
        new["k"] = 1
    write(node, name, path, k=2)
    assert sum(record.levelno == logging.ERROR for record in caplog.records) == 2
    assert sorted(os.listdir(small)) == ["fill", "new.lock", "snapshot", "snapshot.lock"]
    with ReplicatedDict(node, name, snapshot=path) as shared:
        assert_lost(node, shared, name, "used")
        shared.resume(timeout=WAIT)
        assert shared["k"] == 1


def test_a_file_that_cannot_be_marked_is_reported_and_stops_no_write(node, name, path, caplog, monkeypatch):
    real_open, error = Disk.open, OSError(errno.EACCES, "the file is read-only")

    def open_unless_for_update(disk, file, flags):
        if flags == os.O_RDWR:
            raise error
        return real_open(disk, file, flags)

    write(node, name, path, k=1)
    monkeypatch.setattr(Disk, "open", open_unless_for_update)
    with ReplicatedDict(node, name, snapshot=path) as shared:
        shared["k"] = 2
        assert shared.copy(timeout=WAIT) == {"k": 2}
    warnings = [record.getMessage() for record in caplog.records if record.levelno == logging.WARNING]
    assert sum(str(path) in text and str(error) in text for text in warnings) == 1


def test_a_save_that_raises_leaves_the_previous_file(node, name, path, caplog):
    functions = {"apply": len, "load": len, "snapshot": path}
    with vsync.Replica(node, name, save=lambda: b"state", **functions) as replica:
        replica.sync(WAIT)
    used = path.read_bytes().replace(b"good", b"used", 1)
    for save in lambda: 1 / 0, lambda: "text", lambda: (b"x" * (1 // n) for n in (1, 0)):
        with vsync.Replica(node, name, save=save, **functions) as replica:
            replica.resume(WAIT)
        assert path.read_bytes() == used
    assert sum(record.levelno == logging.ERROR for record in caplog.records) == 3


def test_an_event_loop_never_uses_the_disk_and_saves_when_its_tasks_are_cancelled(node, name, path, monkeypatch):
    threads, real_open = set(), Disk.open
    monkeypatch.setattr(Disk, "open", lambda *args: threads.add(threading.get_ident()) or real_open(*args))

    async def count():
        shared = await vsync.AsyncReplicatedDict(node, name, snapshot=path).open()
        await shared.set("k", await shared.get("k", 0, timeout=WAIT) + 1)
        return shared.peek("k")

    assert [asyncio.run(count()) for _ in range(3)] == [1, 2, 3]
    assert threads
    assert threading.get_ident() not in threads


def test_a_member_whose_file_does_not_continue_has_neither_a_generation_nor_entries(node, name, path):
    write(node, name, path, k=1)
    path.write_bytes(path.read_bytes().replace(b"good", b"used", 1))
    with ReplicatedDict(node, name, snapshot=path) as shared:
        assert_lost(node, shared, name, "used")
    with pytest.raises(vsync.NotMember):  # the program would store an empty result as the last copy
        shared.copy()
    assert shared.generation == ""

    async def generation():
        async with vsync.AsyncReplicatedDict(node, name, snapshot=path) as shared:
            return shared.generation

    assert asyncio.run(generation()) == ""


@pytest.mark.timing
@pytest.mark.parametrize("had_record", [False, True])
def test_nodes_that_were_put_back_from_a_backup_prove_nothing_about_a_later_file(name, path, tmp_path, had_record):
    @contextlib.contextmanager
    def started():
        with Nodes(tmp_path, 1) as nodes:
            yield nodes[1]
            nodes.running.pop(1).stop()

    with started() as node:
        write(node, name if had_record else "another", path if had_record else tmp_path / "another", k=1)
    shutil.copytree(tmp_path / "1", tmp_path / "backup")
    with started() as node, ReplicatedDict(node, name, snapshot=path) as first:
        first["k"] = 2
        with ReplicatedDict(node, name, snapshot=tmp_path / "newest") as last:
            last.copy(timeout=WAIT)
            first.close()
            last["k"] = 3
    shutil.rmtree(tmp_path / "1")
    (tmp_path / "backup").rename(tmp_path / "1")
    with started() as node, ReplicatedDict(node, name, snapshot=path) as first:
        assert_lost(node, first, name, "unproven")
        with ReplicatedDict(node, name, snapshot=tmp_path / "newest") as last:
            last.resume(timeout=WAIT)
            assert first["k"] == 3


def test_a_close_that_gives_up_on_a_callback_reports_the_unsaved_file(node, name, path, caplog, monkeypatch):
    may_return = threading.Event()
    slow = ReplicatedDict(node, name, snapshot=path, on_change=lambda *_: may_return.wait(WAIT))
    slow.submit("k", 1)
    until(lambda: slow.peek("k") == 1, "the callback")
    with monkeypatch.context() as patch, contextlib.suppress(TimeoutError):
        patch.setattr("vsync.replication.driver.flows.FINISH_S", 0.05)
        patch.setattr("vsync.replication.driver.flows.ISOLATED_S", 0.05)
        slow.close(timeout=0)
    errors = [record for record in caplog.records if record.levelno == logging.ERROR]
    may_return.set()
    with contextlib.suppress(vsync.NotMember):  # for the read that the first close has left behind
        slow.close()
    assert len(errors) == 1
    assert write(node, name, path) == slow.generation
