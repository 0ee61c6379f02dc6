"""``vsync backup`` at an embedded node, and the state directory that a restore writes from it."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from dataclasses import replace
from pathlib import Path

import pytest

import vsync
from tests.mutation import fails_with, reverted
from tests.released.cluster import EIGHTH
from tests.timers import timers
from tests.vsync.backup.files import read_backup
from tests.vsync.cli.nodes import CONFIG
from tests.vsync.memory_nodes import WAIT
from tests.vsync.replicas.programs import Log, listed, wait_for_checkpoint
from tests.waiting import until
from vsync.backup import file, node_copy, replacing
from vsync.backup.file import no_progress, open_backup
from vsync.backup.making import write_backup
from vsync.backup.node_copy import NodeCopy, own_stores
from vsync.cli import run
from vsync.cluster.setup.restore import write_past
from vsync.errors import ConfigError
from vsync.helpers.clock import first_ring_seq
from vsync.recovery import sources
from vsync.replicas import admin
from vsync.runtime.storage.state_directory import StateDirectory, delete_node
from vsync.services import status
from vsync.services.states import catalog, quotas
from vsync.services.states.catalog import Catalog
from vsync.transport.in_memory import MemoryHub
from vsync.types.settings import Settings

ALONE, HALF = CONFIG.peers[:1], (replace(CONFIG.peers[0], votes=1), CONFIG.peers[1])


@pytest.fixture(autouse=True)
def _folder(monkeypatch):
    """Each write becomes a block."""
    with tempfile.TemporaryDirectory(prefix="vsync-") as path:
        monkeypatch.chdir(path)
        monkeypatch.setenv("VSYNC_URL", f"{path}/socket")
        monkeypatch.setattr(catalog, "TAIL_BYTES", 1)
        monkeypatch.setattr(node_copy, "QUORUM_S", WAIT)
        yield


def started(peers=ALONE, **options):
    config, here = replace(CONFIG, peers=peers, timing=timers(keep=0)), Path.cwd()
    options = {"services": [], "socket": here / "socket", "state_dir": here / "state"} | options
    return vsync.Node(**{"config": config, "transport": MemoryHub().transport(1)} | options)


def write(node, name, *writes, **options):
    with Log(b"a").open(node, name, **options) as replica:
        replica.sync(WAIT)
        for data in writes:
            replica.write(data, WAIT)
            wait_for_checkpoint(replica)


def accept_loss(node):
    with vsync.connect(node) as client:
        admin.ask(client, "accept_loss", {}, WAIT)


def override(node):
    until(lambda: node.status()["view"], "a view")
    with vsync.connect(node) as client:
        assert client.bootstrap(override=True)


def restore(path, skips=False):
    shutil.rmtree("state")
    managed = replace(read_backup(EIGHTH / "cluster.backup"), settings=Settings(timing=timers(keep=0)))
    with (
        open_backup(path, skips=skips) as saved,
        contextlib.closing(StateDirectory(Path("state"), "prod", 1)) as directory,
    ):
        write_past(replace(managed, ring_seq=saved.ring), saved.stores, no_progress, directory)


def text_of(node, name):
    with (log := Log()).open(node, name) as replica:
        replica.sync(WAIT)
    return log.text


def restored_text(path, name):
    restore(path)
    with started() as node:
        accept_loss(node)
        return text_of(node, name)


def is_kept(path):
    before = Path(path).read_bytes()
    return run(["backup", path]) == 1 and Path(path).read_bytes() == before


def test_a_restore_has_the_states_with_their_owners_and_they_are_lost(capsys, monkeypatch):
    monkeypatch.setattr("vsync.cluster.setup.restore._BATCH_BYTES", 1)
    with started() as node:
        write(node, "log", b"b", permissions=0o640, version=0)
        assert run(["backup", "saved"]) == 0
        write(node, "log", b"c")
        write(node, "other")
        assert run(["states", "set", "log", "--owner", "12:34"]) == 0
        capsys.readouterr()
        assert run(["backup", "saved", "--json"]) == 0
        before = listed(node, "log")
    printed = json.loads(capsys.readouterr().out)
    assert (printed["cluster"], printed["states"], printed["own_copy"]) == ("prod", ["log", "other"], "")
    assert (Path("saved").stat().st_mode & 0o777, list(Path().glob(".*"))) == (0o600, [])
    assert run(["restore", "saved", "--dir", "new", "--yes"]) == 1
    assert "vsync recover --from" in capsys.readouterr().err
    restore("saved")
    with started() as node:
        assert listed(node, "log") == before | {"lost": "not_binding"}
        accept_loss(node)
        assert [text_of(node, name) for name in ("log", "other")] == [b"abc", b"a"]
        assert is_kept("saved")


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP], ids=lambda number: number.name)
def test_a_signal_leaves_no_unfinished_file(number):
    program = f"""
import pathlib, signal, vsync.backup.making
signal.signal({number}, signal.SIG_DFL)
with vsync.backup.making._new_file(pathlib.Path("saved")):
    signal.raise_signal({number})
"""
    assert subprocess.run([sys.executable, "-c", program], check=False).returncode == -number
    assert os.listdir() == []


def test_a_backup_replaces_only_a_backup_of_its_own_cluster():
    Path("notes").write_text("mine")
    Path("empty").touch()
    shutil.copy(EIGHTH / "cluster.backup", "foreign")
    os.mkfifo("pipe")
    with started() as node:
        write(node, "log")
        assert [is_kept("notes"), is_kept("foreign")] == [True, True]
        assert [run(["backup", path]) for path in ("pipe", "state", "missing/file", "empty")] == [1, 1, 1, 0]
        assert Path("pipe").is_fifo()
    shutil.rmtree("state")
    with open_backup("empty") as saved:
        until(lambda: first_ring_seq() > saved.ring, "a later second, which gives a new cluster another id")
    with started():
        assert is_kept("empty")


@pytest.mark.long
@fails_with(
    reverted(replacing._why_precious, "node.last_loss > earlier.ring", "False"),
    reverted(replacing._why_precious, "earlier.own_copy or ", ""),
    reverted(NodeCopy.store, "self._loss(name, saved)", "''"),
)
def test_no_file_is_replaced_during_a_loss_or_after_it():
    with started(HALF) as node:
        override(node)
        accept_loss(node)
        assert run(["backup", "before"]) == 0
    with started(HALF) as node:
        override(node)
        assert is_kept("before")
        assert run(["backup", "during"]) == 0
        accept_loss(node)
        assert [is_kept("before"), is_kept("during")] == [True, True]
        assert [run(["backup", "after"]) for _ in range(2)] == [0, 0]


@pytest.mark.long
@fails_with(reverted(replacing.Target.check, "if node.own_copy:", "if False:"))
def test_without_a_quorum_the_own_copy_is_saved_to_a_new_file(monkeypatch):
    with started(HALF) as node:
        override(node)
        accept_loss(node)
        write(node, "log", b"b")
        assert run(["backup", "earlier"]) == 0
    monkeypatch.setattr(node_copy, "QUORUM_S", 0)
    with started(HALF) as node, vsync.connect(node) as client:
        assert is_kept("earlier")
        assert run(["backup", "own"]) == 0
        store = own_stores(client)["states"]
        assert b"a" in map(store.read_block, Catalog(store.rows).block_keys())
    with open_backup("earlier") as earlier, open_backup("own") as own:
        assert (own.cluster, bool(own.own_copy), earlier.own_copy) == (earlier.cluster, True, "")
    assert restored_text("own", "log") == b"ab"


def test_a_state_is_saved_again_if_checkpoints_remove_its_blocks(monkeypatch):
    def overtake(done, total):
        if not overtaken:
            overtaken.append(done)
            monkeypatch.setattr(quotas, "LEAST_LOG", 1)
            write(node, "log", b"c" * 10, b"d" * 100, b"e" * 1000)

    overtaken = []
    with started() as node, vsync.connect(node) as client:
        write(node, "log", b"b")
        assert write_backup(client, "saved", progress=overtake).missing == []
    assert restored_text("saved", "log") == b"ab" + b"c" * 10 + b"d" * 100 + b"e" * 1000


def lose(monkeypatch, *lost):
    real = NodeCopy._block
    monkeypatch.setattr(NodeCopy, "_block", lambda node, key: None if (data := real(node, key)) in lost else data)


def test_the_older_checkpoint_stands_in_for_an_unreadable_one(monkeypatch):
    monkeypatch.setattr(quotas, "LEAST_LOG", 1)
    with started() as node:
        write(node, "log", b"b" * 10)
        assert listed(node, "log")["checkpoints"] == 2
        lose(monkeypatch, b"a" + b"b" * 10)
        assert run(["backup", "saved"]) == 0
    assert restored_text("saved", "log") == b"a" + b"b" * 10


@fails_with(reverted(replacing.Target.check, "if missing:", "if False:"))
def test_an_unreadable_state_fails_the_command_and_is_recorded(monkeypatch):
    with started() as node:
        write(node, "bad")
        with Log(b"good").open(node, "good") as replica:
            replica.sync(WAIT)
        assert run(["backup", "earlier"]) == 0
        lose(monkeypatch, b"a")
        assert is_kept("earlier")
        assert run(["backup", "rest"]) == 1
    with open_backup("rest") as saved:
        assert list(Catalog(saved.stores["states"].rows).states) == ["good"]
        assert "'bad'" in saved.stores["states"].gaps


def corrupted(path, number):
    """Return a copy in which the last letters of this portion are zeros."""
    portions = Path(path).read_bytes().split(b".\n")
    portions[number] = portions[number][:-9] + bytes(9)
    Path("corrupt").write_bytes(b".\n".join(portions))
    return "corrupt"


@fails_with(reverted(file._intact_part, "without_incomplete(rows, store.read_block)", "rows, ()"))
def test_a_corrupt_portion_costs_at_most_one_state():
    with started() as node:
        for name in ("first", "second"):
            write(node, name, b"b", b"c")
        assert run(["backup", "saved"]) == 0
    with open_backup("saved") as saved:
        whole = Catalog(saved.stores["states"].rows).states
    found = []
    for number in range(1, Path("saved").read_bytes().count(b".\n")):  # the comment has a full stop too
        with open_backup(corrupted("saved", number), skips=True) as saved:
            states = saved.stores["states"]
            intact = Catalog(states.rows)
            assert (saved.is_corrupt, bool(states.gaps), states.stamp) == (True, True, None)
            assert all(whole[name] == state for name, state in intact.states.items())
            assert all(map(states.read_block, intact.block_keys()))
            found.append((*intact.states, *(f"not {name}" for name in whole if repr(name) in states.gaps)))
    assert set(found) == {
        ("first", "second"),
        ("first",),
        ("second",),
        ("first", "not second"),
        ("second", "not first"),
    }


def test_the_intact_states_of_a_corrupt_backup_can_be_recovered_and_restored(capsys):
    with started() as node:
        for name in ("first", "second"):
            write(node, name, b"b")
        assert run(["backup", "saved"]) == 0
        write(node, "first", b"c")
        path = corrupted("saved", -4)  # a block of the last state
        assert is_kept(path)
        capsys.readouterr()
        assert run(["recover", "--from", path, "--state", "second", "--yes", "--skip-unreadable"]) == 1
        assert run(["recover", "--from", path, "--state", "first", "--yes"]) == 0
        assert ("'second'" in capsys.readouterr().out, text_of(node, "first")) == (True, b"ab")
    restore(path, skips=True)
    with started() as node:
        assert run(["recover", "--from", path, "--yes"]) == 1
        assert run(["recover", "--from", path, "--yes", "--skip-unreadable"]) == 0
        assert text_of(node, "first") == b"ab"


@fails_with(reverted(sources._Files.unread, "if FORMER in", "if False and FORMER in"))
def test_a_recovery_finds_the_data_of_a_previous_node_with_another_id(capsys):
    with started() as node:
        write(node, "log", b"b")
    delete_node(Path("state"), with_data=False)
    (kept,) = Path("state").glob("*.former")
    config = replace(CONFIG, node=2, peers=(replace(ALONE[0], node=2),), timing=timers(keep=0))
    with started(config=config, transport=MemoryHub().transport(2)) as node:
        until(lambda: node.status()["facts"][0].get("set_aside"), "the report")
        assert run(["recover", "--from", str(kept), "--all", "--yes", "--json"]) == 0
        assert (json.loads(capsys.readouterr().out)["unread"], text_of(node, "log")) == ([], b"ab")


def test_a_partial_backup_says_so_and_needs_a_new_path():
    with started(services=None) as node, vsync.connect(node) as client:
        for name in ("one", "two"):
            write(node, name)
        assert write_backup(client, "part", states=["two", "absent"], with_facts=False).states == ["two"]
        assert write_backup(client, "facts", states=[]).own_copy == ""
        with pytest.raises(ConfigError, match="exists"):
            write_backup(client, "part")
        assert is_kept("part")
    with open_backup("part") as part, open_backup("facts") as facts:
        assert (list(part.stores), sorted(facts.stores)) == (["states"], ["facts", "states"])
        assert list(Catalog(part.stores["states"].rows).states) == ["two"]
        assert "partial" in part.stores["states"].gaps


def test_a_daemon_of_0_7_0_supplies_only_the_facts_and_they_replace_no_states(monkeypatch, capsys):
    with started(services=None):
        assert run(["backup", "whole"]) == 0
        monkeypatch.setattr(status, "VERBS", tuple(set(status.VERBS) - {"snapshot", "block"}))
        assert is_kept("whole")
        assert [run(["backup", "facts"]) for _ in range(2)] == [0, 0]
    assert "no replicated states" in capsys.readouterr().err
    with open_backup("whole") as whole, open_backup("facts") as facts:
        assert (list(facts.stores), facts.cluster) == (["facts"], whole.cluster)
        assert facts.stores["facts"].rows == whole.stores["facts"].rows
