"""Backups, losses and recoveries beside the nodes, libraries, commands and files of earlier releases."""

import json
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

import vsync
from tests.released import samples_of_0_7_0 as samples
from tests.released.cluster import EIGHTH, LIMIT_S, NAMES, RELEASES, SIXTH, Cluster
from tests.released.stored_hosts import unpack
from tests.vsync.replicas.programs import listed
from tests.waiting import until
from vsync.cli import run
from vsync.recovery import installing
from vsync.testing.local_cluster import die_with_parent

pytestmark = pytest.mark.live

LARGE = 100_000  #: bytes. Such a value becomes a block


@pytest.fixture
def cluster(monkeypatch):
    """Commands run in its folder, and go to node a."""
    with Cluster(SIXTH, states=False) as cluster:
        cluster.configure("[timing]\n", "[timing]\nkeep_ms = 0\n")
        monkeypatch.chdir(cluster.folder)
        monkeypatch.setenv("VSYNC_URL", cluster.url("a"))
        yield cluster
        assert "Traceback" not in logs_of(cluster), cluster.logs()


def logs_of(cluster):
    return "".join(log.read_text() for log in cluster.folder.glob("*.log"))


def start(cluster, *packages):
    for name, package in zip(NAMES, packages, strict=True):
        cluster.start(name, package)
    cluster.together()


def lose(cluster, store, *packages):
    """Restart all nodes without this store."""
    for name in NAMES:
        cluster.kill(name)
    for file in list(cluster.folder.glob(f"*.state/{store}.db*")):
        file.unlink()
    start(cluster, *packages)


@contextmanager
def program(cluster, package, node="a"):
    """Yield a function that calls one of ``storing.py``."""

    def call(*words):
        print(json.dumps(words), file=process.stdin, flush=True)
        return json.loads(process.stdout.readline())

    command = [sys.executable, Path(__file__).with_name("storing.py"), cluster.url(node)]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(command, env=package.env, preexec_fn=die_with_parent(), **pipes) as process:
        try:
            yield call
        finally:
            process.kill()


def succeeds(*words):
    assert run(list(words)) == 0


def fill(cluster, package):
    """The state has the key ``a`` and the owner 12, and the counter is 1. So has ``cluster.backup``."""
    with program(cluster, package) as call:
        assert (call("add", "a", LARGE), call("count")) == (None, 1)
    succeeds("states", "export", "prices", "export")
    succeeds("states", "delete", "prices")
    succeeds("states", "import", "export", "--owner", "12:34")
    succeeds("backup", "cluster.backup")


def test_the_last_release_continues_with_all_files_of_a_recovered_cluster(cluster, old, today):
    def set_aside():
        return {file: file.read_bytes() for file in Path().glob("*.state/*.db.*")}

    start(cluster, today, today, today)
    fill(cluster, today)
    for name in NAMES:
        cluster.leave(name)
    Path("a.state/states.db").write_bytes(b"no database")
    cluster.start("a", today)
    until(lambda: cluster.status("a").get("view"), "a view")
    succeeds("bootstrap", "--override", "--yes")
    succeeds("recover", "--from", "cluster.backup", "--use", "disks", "--set-counter", "invoices=10", "--yes")
    for names in ("ab", "abc"):
        cluster.start(names[-1], today)
        cluster.together(names)
        succeeds("status", "--ready", "--wait", str(LIMIT_S), "--url", cluster.url(names[-1]))
    succeeds("config", "set", "states.state_mb=7")
    succeeds("states", "set", "prices", "--mode", "640")
    wanted = "a.state/states.db.unusable", "c.state/states.db.diverged", "c.state/states.reserve"
    until(lambda: all(Path(name).exists() for name in wanted), "the files that only this release writes")

    files, keys = set_aside(), "a"
    for log in cluster.folder.glob("*.log"):
        log.write_text("")
    for count, (stop, package) in enumerate([(cluster.kill, old), (cluster.kill, today), (cluster.leave, old)], 11):
        for name in NAMES:
            stop(name)
        start(cluster, package, package, package)
        with program(cluster, package, "c") as call:
            assert (call("keys"), call("count")) == (keys, count)
            keys += chr(ord(keys[-1]) + 1)
            assert call("add", keys[-1], LARGE) is None
        row = listed(cluster.url("b"), "prices")
        assert (row["owner"], row["group"], row["permissions"]) == (12, 34, 0o640)
        assert set_aside() == files
    assert not [word for word in ("copy_lost", "state_repaired", "unusable") if word in logs_of(cluster)]


def test_a_mixed_cluster_recovers_its_states_and_leaves_its_facts_lost_until_the_upgrade(cluster, old, today):
    recover = ["recover", "--from", "cluster.backup", "--yes"]
    start(cluster, today, today, old)
    fill(cluster, old)
    lose(cluster, "states", today, today, old)
    assert run([*recover, "--url", cluster.url("c")]) == 1
    with program(cluster, old, "c") as call:
        assert call("keys") == "StateLost"
        succeeds(*recover)
        assert (call("keys"), call("add", "b"), call("count")) == ("a", None, 2)
    assert listed(cluster.url("c"), "prices")["owner"] == 12
    assert run(["backup", "cluster.backup"]) == 1
    succeeds("backup", "later.backup")

    recover[2] = "later.backup"
    lose(cluster, "facts", today, today, old)
    assert run(recover) == 1
    with program(cluster, old) as call:
        assert (call("keys"), call("count")) == ("ab", "InvalidRequest")
        cluster.leave("c")
        cluster.start("c", today)
        cluster.together()
        succeeds(*recover)
        assert call("count") == 3


def test_the_last_library_follows_replacements_and_keeps_the_best_copy(cluster, old, today, monkeypatch):
    start(cluster, today, today, today)
    fill(cluster, old)
    with program(cluster, old, "b") as call:
        recover = "recover --from cluster.backup --state prices --use cluster.backup --yes"
        for words in "states import export --replace", recover:
            assert (call("add", "b"), call("keys")) == (None, "ab")
            succeeds(*words.split())
            assert call("keys") == "a"
        succeeds("backup", "cluster.backup")
        assert call("add", "c") is None
        lose(cluster, "states", today, today, today)
        assert call("keys") == "StateLost"
        monkeypatch.setattr(installing, "MEMBER_S", 1)  # that library never answers the request to store its copy
        assert run(["recover", "--from", "cluster.backup", "--yes"]) == run(["recover", "--yes"]) == 1
        assert (call("keys"), call("has", "c")) == ("StateLost", True)
        call("resume")
        succeeds("recover", "--from", "cluster.backup", "--yes")
        assert call("keys") == "ac"

        lose(cluster, "states", today, today, today)
        assert call("keys") == "StateLost"
        succeeds("recover", "--from", "cluster.backup", "--use", "prices=cluster.backup", "--yes")
        assert (call("add", "d"), call("keys")) == (None, "ad")


def test_the_last_commands_import_an_export_end_a_loss_and_leave_a_backup_alone(cluster, old, today):
    def code_of(command):
        return old.run(*command.split(), "--url", cluster.url("a")).returncode

    start(cluster, today, today, today)
    fill(cluster, today)
    backup = Path("cluster.backup").read_bytes()
    assert (code_of("vsync backup cluster.backup"), Path("cluster.backup").read_bytes()) == (1, backup)
    lose(cluster, "*", today, today, today)
    for command in "vsync states import export", "vsync states accept-loss", "dlm accept-loss":
        assert code_of(command) == 0
    with program(cluster, today) as call:
        assert (call("keys"), call("count")) == ("a", 1)


def test_a_recovery_reads_the_backups_and_the_exports_of_all_releases(cluster, today, capsys):
    start(cluster, today, today, today)
    backups = [file for release in RELEASES[:-1] for file in release.glob("managed/cluster.backup")]
    assert len(backups) == 4
    for file in backups:  # they have only keys and settings
        succeeds("recover", "--from", str(file), "--all", "--yes")
    unpack(EIGHTH, "exports", folder := cluster.folder / "samples")
    files = [folder / "cluster.backup", *(folder / "exports").iterdir()]
    succeeds("recover", *(f"--from={file}" for file in files), "--all", "--yes")
    with vsync.connect() as client:
        samples.check_dictionary_and_journal(client, samples.BACKUP)
    capsys.readouterr()
    succeeds("recover", "--set-counter", "sample/pages=50", "--dry-run", "--json")
    (row,) = json.loads(capsys.readouterr().out)["facts"]
    assert row["copies"] == [{"source": "disks", "value": "41", "owner": samples.OWNER}]
