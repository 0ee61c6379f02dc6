"""``vsync recover`` at embedded nodes, and the procedures of ``docs/disasters.md`` as they are printed."""

import contextlib
import io
import json
import shutil
import sqlite3
import tempfile
from pathlib import Path
from types import SimpleNamespace

import pytest

import dlm
import vsync
from dlm.table.facts import installation
from tests.mutation import fails_with, reverted
from tests.timers import LiveCluster, timers
from tests.vsync.memory_nodes import WAIT
from tests.vsync.recovery.procedures import commands_of, printed
from tests.vsync.replicas.programs import Log, listed, wait_for_checkpoint
from tests.waiting import until
from vsync.backup import node_copy
from vsync.cli import run
from vsync.recovery import installing, sources
from vsync.replicas.importing import exported
from vsync.services.states import catalog, quotas, service
from vsync.transport.in_memory import MemoryHub
from vsync.types.node_list import Peer
from vsync.types.views import ClusterConfig


class Cluster:
    """Commands go to node 1. The files are in the working directory."""

    def __init__(self, capsys):
        self.count, self.nodes, self._hub, self._capsys = 1, {}, MemoryHub(), capsys

    def start(self, *numbers):
        peers = tuple(Peer(node, f"n{node}", (f"127.0.0.1:{node}",), 1) for node in range(1, self.count + 1))
        for number in numbers:
            config, here = ClusterConfig("test", number, peers, timers(keep=0)), Path.cwd()
            files = {"state_dir": here / str(number), "socket": here / f"{number}.sock"}
            self.nodes[number] = vsync.Node(config=config, transport=self._hub.transport(number), **files).start()

    def stop(self, *numbers):
        for number in numbers:
            self.nodes.pop(number).stop()

    def lose(self, *names):
        """Restart all nodes without these files."""
        self.stop(*(numbers := list(self.nodes)))
        for name in names:
            for path in [*Path().glob(f"{name}*"), *Path().glob("*/dlm.saved")]:
                path.unlink()
        self.start(*numbers)

    def run(self, *words, code=0):
        self._capsys.readouterr()
        found = run(list(words))
        out, err = self._capsys.readouterr()
        assert found == code, out + err
        return SimpleNamespace(out=out, err=err, json=json.loads(out) if "--json" in words else None)

    def recover(self, *words, code=0):
        return self.run("recover", "--yes", *words, code=code)

    def follow(self, heading):
        for words in commands_of(heading):
            for node in ("n2", "n3") if "NODE" in words else ("",):
                self.run(*(word.replace("NODE", node) for word in words))

    def write(self, data, name="prices", node=1):
        with Log().open(self.nodes[node], name) as replica:
            replica.write(data, WAIT)
            wait_for_checkpoint(replica)

    def text(self, name="prices"):
        with (log := Log()).open(self.nodes[1], name) as replica:
            replica.sync(WAIT)
        return log.text

    def count_on(self, amount=1, name="invoices", node=1, **options):
        with dlm.Client(self.nodes[node], **options) as locks:
            return locks.counter(name).add(amount, timeout=WAIT)

    def fill(self, count=1):
        """The backup has the state ``a`` and the counter 1. All disks have ``ab`` and 2."""
        self.count = count
        self.start(*range(1, count + 1))
        for data in (b"a", b"b"):
            self.write(data)
            self.count_on()
            self.run("backup", "cluster.backup" if data == b"a" else "later.backup")

        until(lambda: all(self._rows(number) == self._rows(1) for number in range(2, count + 1)), "equal disks")

    def _rows(self, number):
        with vsync.connect(self.nodes[number]) as client:
            return {name: store.rows for name, store in node_copy.own_stores(client).items()}


@pytest.fixture
def cluster(monkeypatch, capsys):
    with tempfile.TemporaryDirectory(prefix="vsync-") as path:
        monkeypatch.chdir(path)
        monkeypatch.setenv("VSYNC_URL", f"{path}/1.sock")
        monkeypatch.setattr("sys.stdin", io.StringIO("y\n" * 9))
        for module, name in ((sources, "WAIT_S"), (installing, "WAIT_S"), (node_copy, "QUORUM_S")):
            monkeypatch.setattr(module, name, WAIT)
        cluster = Cluster(capsys)
        try:
            yield cluster
        finally:
            cluster.stop(*list(cluster.nodes))


def is_lost(cluster, name="prices"):
    with contextlib.suppress(vsync.StateLost):
        cluster.text(name)
        return False
    return True


def is_same_cluster(cluster):
    """Otherwise ``--use disks`` would leave undecided what only the backup has."""
    disks, backup = cluster.recover("--from", "cluster.backup", "--dry-run", "--json").json["sources"][:2]
    return disks["cluster"] == backup["cluster"]


# -- the procedures


@pytest.mark.long
def test_one_disk_is_lost(cluster):
    cluster.fill(3)
    cluster.stop(1)
    shutil.rmtree("1")
    cluster.start(1)
    cluster.follow("One disk is lost")
    assert (cluster.text(), cluster.count_on()) == (b"ab", 3)


@pytest.mark.long
def test_most_disks_are_lost(cluster):
    cluster.fill(3)
    cluster.stop(1, 2, 3)
    for name in "12":
        shutil.rmtree(name)
    Path("3/dlm.saved").unlink(missing_ok=True)
    cluster.start(1, 2, 3)
    assert is_lost(cluster)
    cluster.follow("Most disks are lost")
    assert is_same_cluster(cluster)
    assert (cluster.text(), cluster.count_on()) == (b"ab", 3)


@pytest.mark.long
def test_most_machines_are_lost(cluster):
    cluster.fill(3)
    cluster.stop(1, 2, 3)
    cluster.start(1)
    until(lambda: cluster.nodes[1].status()["view"], "a view")
    cluster.follow("Most machines are permanently lost")
    assert is_same_cluster(cluster)
    assert (cluster.text(), cluster.count_on()) == (b"ab", 3)


@pytest.mark.long
def test_all_disks_are_lost(cluster):
    cluster.fill()
    cluster.stop(1)
    shutil.rmtree("1")
    cluster.start(1)
    (warning,) = cluster.recover("--from", "cluster.backup", "--all", "--dry-run", "--json").json["warnings"]
    assert "--set-counter" in warning
    cluster.follow("All disks are lost")
    assert (cluster.text(), cluster.count_on()) == (b"a", 2)
    cluster.write(b"c")
    cluster.recover("--from", "cluster.backup", "--all", code=1)
    cluster.recover("--from", "cluster.backup", "--all", "--use", "disks")
    assert (cluster.text(), cluster.count_on()) == (b"ac", 3)


@pytest.mark.long
def test_a_corrupt_row_on_a_single_node_costs_only_its_own_newest_writes(cluster):
    cluster.fill()
    cluster.write(b"x", "other")
    cluster.stop(1)
    with contextlib.closing(sqlite3.connect("1/states.db")) as db, db:
        assert db.execute("UPDATE checked_rows SET value = x'00' WHERE key = ?", (b"sprices",)).rowcount == 1
    cluster.start(1)
    assert (is_lost(cluster), cluster.count_on()) == (True, 3)  # the intact store keeps serving
    cluster.follow("A file is corrupt on a single node")
    assert (cluster.text(), cluster.text("other"), cluster.count_on()) == (b"a", b"x", 4)


@pytest.mark.long
def test_a_corrupt_counter_on_a_single_node_costs_only_its_own_newest_numbers(cluster):
    heading = "A file is corrupt on a single node"
    cluster.fill()
    cluster.count_on(5, "other")
    cluster.run("backup", "cluster.backup")
    cluster.count_on()
    cluster.stop(1)
    Path("1/dlm.saved").unlink(missing_ok=True)
    with contextlib.closing(sqlite3.connect("1/facts.db")) as db, db:
        assert db.execute("UPDATE checked_rows SET value = x'00' WHERE instr(key, ?)", (b"other",)).rowcount == 1
    cluster.start(1)
    cluster.run(*printed(heading, "recover"), code=1)
    cluster.run(*printed(heading, "recover"), "--use", "facts.db.unusable")
    cluster.run(*printed(heading, "backup"))
    assert (cluster.text(), cluster.count_on(), cluster.count_on(name="other")) == (b"ab", 4, 6)


@pytest.mark.long
def test_a_mistake_is_undone_with_an_export_or_with_the_previous_checkpoint(cluster, monkeypatch):
    heading, names = "A state or a counter was destroyed by mistake", {"NAME": "prices", "FILE": "export"}
    cluster.fill()
    cluster.run(*printed("Make a backup", "states export", **names))
    cluster.write(b"mistake")
    cluster.run(*printed(heading, "states import", **names))
    assert cluster.text() == b"ab"
    monkeypatch.setattr(quotas, "LEAST_LOG", 100)
    with Log().open(cluster.nodes[1], "prices", save=lambda: b"faulty") as replica:
        replica.write(bytes(200), WAIT)
        wait_for_checkpoint(replica)
    assert cluster.text() == b"faulty"
    cluster.run(*printed(heading, "states discard", **names))
    assert cluster.text() == b"ab" + bytes(200)


def test_a_state_and_a_counter_that_were_destroyed_by_mistake(cluster):
    cluster.fill()
    cluster.write(b"x", "other")
    with (log := Log()).open(cluster.nodes[1], "prices") as running:
        running.sync(WAIT)
        cluster.follow("A state or a counter was destroyed by mistake")
        running.sync(WAIT)
    assert (log.text, cluster.text("other"), cluster.count_on()) == (b"a", b"x", 5001)
    state, counter = sorted(Path().glob("replaced-*"), key=lambda path: path.stat().st_mtime_ns)
    cluster.recover("--from", str(state), "--state", "prices")
    cluster.recover("--from", str(counter), "--counter", "invoices")
    assert (cluster.text(), cluster.count_on()) == (b"ab", 5002)


# -- during a loss


def test_empty_disks_do_not_beat_backups_and_the_owner_returns(cluster):
    cluster.fill()
    cluster.run("states", "set", "prices", "--owner", "12:34", "--mode", "640")
    cluster.run("backup", "later.backup")
    cluster.lose("1/states.db", "1/facts.db")
    report = cluster.recover("--from", "cluster.backup", "--from", "later.backup", "--json").json
    assert (set(report["losses"]), report["saved"], report["changed"]) == ({"states", "facts"}, None, True)
    earlier, later = report["states"][0]["copies"]
    assert (earlier["entries"] < later["entries"], later["permissions"]) == (True, 0o640)
    row = listed(cluster.nodes[1], "prices")
    assert (row["owner"], row["group"], row["permissions"]) == (12, 34, 0o640)
    assert (cluster.text(), cluster.text("new"), cluster.count_on()) == (b"ab", b"", 3)
    assert not cluster.recover("--from", "cluster.backup", "--json").json["changed"]


@pytest.mark.long
def test_a_state_returns_with_its_pieces_its_blocks_and_its_queued_writes(cluster, monkeypatch):
    monkeypatch.setattr(catalog, "TAIL_BYTES", 100)
    cluster.start(1)
    with monkeypatch.context() as patch:
        patch.setattr(quotas, "LEAST_LOG", 100)
        cluster.write(expected := bytes(600_000))
    for number in range(2):
        for data in (b"x" * 300_000, b"y"):
            cluster.write(data)
            expected += data
        cluster.run("backup", f"{number}.backup")
        cluster.lose("1/states.db")
        cluster.recover("--from", f"{number}.backup")
        assert cluster.text() == expected


@contextlib.contextmanager
def member_with_more(cluster):
    """The disks lack the state. ``owned.backup`` has ``ab`` and another owner, and the member has ``abc``."""
    cluster.fill()
    cluster.run("states", "set", "prices", "--owner", "12:34")
    cluster.run("backup", "owned.backup")
    with vsync.connect("1.sock") as client, (log := Log()).open(client, "prices") as member:
        member.write(b"c", WAIT)
        cluster.lose("1/states.db")
        until(lambda: "lost" in cluster.run("groups").out, "the member's return")
        yield member, log


@pytest.mark.long
def test_an_unchecked_member_must_be_chosen_and_its_copy_has_the_owner_from_the_start(cluster, monkeypatch):
    def repeat(self, verb, **args):
        assert verb != "set_access"
        real(self, verb, **args)

    real = installing.Import._repeat
    monkeypatch.setattr(installing.Import, "_repeat", repeat)
    with member_with_more(cluster) as (member, log):
        (row,) = cluster.recover("--from", "owned.backup", "--dry-run", "--json").json["states"]
        cluster.recover("--from", "owned.backup", "--use", row["copies"][-1]["source"])
        member.sync(WAIT)
    assert (log.text, listed(cluster.nodes[1], "prices")["owner"], row["action"]) == (b"abc", 12, "undecided")


@pytest.mark.long
def test_a_member_keeps_a_copy_that_the_operator_rejects(cluster):
    with member_with_more(cluster) as (member, log):
        cluster.recover("--from", "owned.backup", "--use", "prices=owned.backup")
        with pytest.raises(vsync.StateLost):
            member.sync(WAIT)
    assert (log.text, cluster.text()) == (b"abc", b"ab")


@pytest.mark.long
def test_an_export_without_an_owner_gets_that_of_another_source(cluster):
    cluster.fill()
    cluster.run("states", "set", "prices", "--owner", "12:34")
    cluster.run("backup", "owned.backup")
    Path("export").write_bytes(b"".join(exported("prices", "", (1, 1, 1), 0, [b"x"], [])))
    cluster.lose("1/states.db")
    cluster.recover("--from", "owned.backup", "--from", "export", "--use", "export")
    assert (cluster.text(), listed(cluster.nodes[1], "prices")["owner"]) == (b"x", 12)


@pytest.mark.long
def test_the_limits_of_a_backup_return_with_its_states(cluster, monkeypatch):
    monkeypatch.setitem(quotas.STATE_SETTINGS, "user_states", 1)
    cluster.fill()
    cluster.run("config", "set", "states.user_states=2")
    cluster.write(b"x", "other")
    cluster.run("backup", "cluster.backup")
    cluster.lose("1/states.db")
    cluster.recover("--from", "cluster.backup")
    assert (cluster.text(), cluster.text("other")) == (b"ab", b"x")


@pytest.mark.long
def test_a_backup_or_an_export_that_is_named_like_a_database_is_not_read_as_an_empty_one(cluster):
    cluster.fill()
    cluster.run("backup", "states.db.backup")
    cluster.run("states", "export", "prices", "states.db.export")
    cluster.lose("1/states.db")
    assert "will begin empty" in cluster.recover("--dry-run").out
    report = cluster.recover("--from", "states.db.backup", "--from", "states.db.export", "--dry-run", "--json").json
    assert [(row["kind"], row["states"]) for row in report["sources"][1:]] == [("backup", 1), ("export", 1)]


@pytest.mark.long
def test_different_generations_wait_for_the_operator(cluster):
    cluster.fill()
    cluster.run("states", "delete", "prices")
    cluster.write(b"new")
    cluster.run("states", "export", "prices", "export")
    cluster.lose("1/states.db")
    files = "--from", "cluster.backup", "--from", "export"
    assert cluster.recover(*files, "--json", code=1).json["states"][0]["action"] == "undecided"
    assert "UNDECIDED" in cluster.recover(*files, "--dry-run").out
    assert is_lost(cluster)
    cluster.recover(*files, "--use", "export")
    assert cluster.text() == b"new"


@pytest.mark.long
def test_a_failure_leaves_the_loss_in_force_and_a_repetition_continues(cluster, monkeypatch):
    def fail_at_second(self, copy, label):
        if self._name == "second":
            raise KeyboardInterrupt
        real(self, copy, label)

    cluster.fill()
    cluster.write(b"x", "second")
    cluster.run("backup", "cluster.backup")
    cluster.lose("1/states.db", "1/facts.db")
    words, real = ("--from", "cluster.backup", "--set-counter", "invoices=70"), installing.StateImport.install
    with monkeypatch.context() as patch:
        patch.setattr(installing.StateImport, "install", fail_at_second)
        assert cluster.recover(*words, "--json", code=130).json["changed"]
    with pytest.raises(dlm.InvalidRequest):
        cluster.count_on()
    assert is_lost(cluster, "second")
    cluster.write(b"c")
    cluster.recover(*words, "--use", "prices=cluster.backup")
    assert (cluster.text(), cluster.text("second"), cluster.count_on()) == (b"abc", b"x", 71)


@pytest.mark.long
def test_a_state_that_a_program_resumes_during_the_question_is_left_alone(cluster, monkeypatch):
    def resume(*_, **__):
        with Log().open(cluster.nodes[1], "prices") as replica:
            replica.resume(WAIT)
            replica.write(b"new", WAIT)

    cluster.fill()
    cluster.lose("1/states.db")
    monkeypatch.setattr("click.confirm", resume)
    cluster.run("recover", "--from", "cluster.backup", code=1)
    assert (cluster.text(), is_lost(cluster, "other")) == (b"new", True)


@pytest.mark.long
def test_a_recovery_that_another_one_overtakes_during_the_question_lowers_no_counter(cluster, monkeypatch):
    def recover_and_count(*_, **__):
        cluster.recover("--from", "later.backup")
        assert cluster.count_on() == 3

    cluster.fill()
    cluster.lose("1/facts.db")
    monkeypatch.setattr("click.confirm", recover_and_count)
    cluster.run("recover", "--from", "later.backup", code=1)
    assert cluster.count_on() == 4


@pytest.mark.long
def test_an_outdated_row_of_a_corrupt_file_does_not_beat_the_backup(cluster):
    """A disk that drops a write leaves the previous row, whose own checksum is right."""
    cluster.start(1)
    cluster.write(b"a")
    cluster.stop(1)
    shutil.copy("1/states.db", "earlier.db")
    cluster.start(1)
    cluster.write(b"b")
    cluster.run("backup", "cluster.backup")
    cluster.write(b"x", "other")
    cluster.stop(1)
    with contextlib.closing(sqlite3.connect("1/states.db")) as db, db:
        db.execute("ATTACH 'earlier.db' AS earlier")
        db.execute("REPLACE INTO checked_rows SELECT * FROM earlier.checked_rows WHERE key = ?", (b"sprices",))
    cluster.start(1)
    assert "UNDECIDED" in cluster.recover("--from", "cluster.backup", code=1).out
    cluster.recover("--from", "cluster.backup", "--use", "cluster.backup")
    assert (cluster.text(), cluster.text("other")) == (b"ab", b"x")


@pytest.mark.long
def test_a_disk_that_was_absent_does_not_bring_back_revoked_permissions(cluster):
    cluster.fill(3)
    cluster.stop(3)
    cluster.run("states", "set", "prices", "--mode", "600")
    cluster.run("backup", "cluster.backup")
    cluster.stop(1, 2)
    for name in "12":
        shutil.rmtree(name)
    cluster.start(1, 2, 3)
    assert is_lost(cluster)
    out = cluster.recover("--from", "cluster.backup", "--use", "cluster.backup").out
    assert listed(cluster.nodes[1], "prices")["permissions"] == 0o600
    assert {"0660", "0600"} <= set(out.split())


@pytest.mark.live
@pytest.mark.long
def test_a_file_that_another_node_has_set_aside_must_be_supplied(cluster, monkeypatch):
    """Only daemons tell each other about their files."""
    with LiveCluster(2, timing={"keep_ms": 0}) as daemons:
        monkeypatch.setenv("VSYNC_URL", daemons["a"].url)
        with vsync.connect() as client, Log().open(client, "prices") as replica:
            replica.write(b"a", WAIT)
        for name in "ab":
            daemons.kill(name)
        for suffix in ("", "-wal"):
            (daemons.folder / f"a/states.db{suffix}").unlink(missing_ok=True)
            with contextlib.suppress(FileNotFoundError):
                (daemons.folder / f"b/states.db{suffix}").rename(daemons.folder / f"b/states.db.unusable{suffix}")
                shutil.copy(daemons.folder / f"b/states.db.unusable{suffix}", f"states.db.of-b{suffix}")
        for name in "ab":
            daemons.restart(name)
        cluster.run("status", "--wait", str(WAIT))
        until(lambda: any(row.get("set_aside") for row in daemons.status("a")["facts"]), "the report of the file")
        cluster.recover(code=1)
        cluster.recover("--from", "states.db.of-b")
        with vsync.connect() as client, (log := Log()).open(client, "prices") as replica:
            replica.sync(WAIT)
        assert log.text == b"a"


# -- without a loss


@pytest.mark.long
def test_a_repetition_undoes_nothing_that_programs_have_done_since(cluster):
    cluster.fill()
    words = "--from", "cluster.backup", "--state", "prices", "--set-counter", "invoices=50"
    cluster.recover(*words)
    cluster.write(b"c")
    assert cluster.count_on() == 51
    assert "--use" in cluster.recover(*words, "--dry-run").out
    cluster.recover(*words, code=1)
    assert not cluster.recover(*words, "--use", "disks", "--json").json["changed"]
    assert (cluster.text(), cluster.count_on()) == (b"ac", 52)


def after_saving(monkeypatch, action):
    def save_replaced(*args):
        missing = real(*args)
        action()
        return missing

    real = installing.save_replaced
    monkeypatch.setattr(installing, "save_replaced", save_replaced)


@pytest.mark.long
@fails_with(reverted(installation.on_install, "elif install.expected and", "elif False and"))
def test_a_counter_that_passes_the_new_value_after_the_saving_is_not_lowered(cluster, monkeypatch):
    cluster.fill()
    after_saving(monkeypatch, lambda: cluster.count_on(100))
    cluster.recover("--set-counter", "invoices=50", code=1)
    assert cluster.count_on() == 103


@pytest.mark.long
@fails_with(reverted(catalog.Catalog._replace, " or last_batch > saved[1]", ""))
def test_a_state_with_a_write_after_the_saving_keeps_its_data_and_its_owner(cluster, monkeypatch):
    cluster.fill()
    cluster.run("states", "set", "prices", "--owner", "12:34")
    monkeypatch.setattr(service, "REPLACING", b"nothing delays writes")
    after_saving(monkeypatch, lambda: cluster.write(b"c"))
    cluster.recover("--from", "cluster.backup", "--state", "prices", code=1)
    assert (cluster.text(), listed(cluster.nodes[1], "prices")["owner"]) == (b"abc", 12)


@pytest.mark.long
def test_writes_wait_while_their_state_is_saved_and_replaced(cluster, monkeypatch):
    def write():
        with pytest.raises(TimeoutError):
            running.write(b"c", 0.2)

    cluster.fill()
    after_saving(monkeypatch, write)
    with (log := Log()).open(cluster.nodes[1], "prices") as running:
        running.sync(WAIT)
        cluster.recover("--from", "cluster.backup", "--state", "prices")
        running.sync(WAIT)
        running.write(b"d", WAIT)
    assert log.text == b"ad"


def test_nothing_changes_without_a_name_a_confirmation_or_valid_input(cluster, monkeypatch):
    cluster.fill()
    backup, state = ("--from", "cluster.backup"), ("--from", "cluster.backup", "--state", "prices")
    Path("notes").write_text("mine")
    for words in ((), backup, (*state, "--dry-run")):
        cluster.recover(*words)
    refused = [
        ("--from", "missing"), ("--from", "notes"), ("--from", "."), ("--state", "prices"), ("--use", "nothing"),
        (*backup, "--state", "other"), (*backup, "--counter", "other"), (*backup, "--job", ""),
        (*backup, "--use", "prices=cluster.backup"), ("--set-counter", "new=1"), (*state, "--save", "notes"),
        (*state, "--save", "missing/file"),
    ]  # fmt: skip
    wrong = [("--all",), (*backup, "--as-is"), ("--owner", "0")]
    wrong += [("--set-counter", text) for text in ("invoices", "=1", "invoices=x", f"invoices={1 << 63}")]
    for code, lines in ((1, refused), (2, wrong)):
        for words in lines:
            assert cluster.recover(*words, code=code).err, words
    monkeypatch.setattr("sys.stdin", io.StringIO("n\n"))
    cluster.run("recover", *state, code=130)
    assert (cluster.text(), cluster.count_on(), Path("notes").read_text()) == (b"ab", 3, "mine")


@pytest.mark.long
def test_the_choice_warns_of_counters_that_may_repeat_numbers(cluster):
    def warnings(*words):
        return cluster.recover(*words, "--dry-run", "--json").json["warnings"]

    cluster.fill()
    assert warnings("--from", "cluster.backup") == warnings("--set-counter", "invoices=2") == []
    assert warnings("--set-counter", "invoices=1") == warnings("--from", "cluster.backup", "--all") == []
    cluster.lose("1/facts.db")
    (text,) = warnings("--from", "later.backup")
    assert "--set-counter" in text
    files = "--from", "cluster.backup", "--from", "later.backup"
    assert warnings(*files, "--set-counter", "invoices=1") == [text]


@pytest.mark.long
def test_a_counter_returns_with_its_lockspace_and_a_new_one_gets_its_owner(cluster):
    cluster.start(1)
    cluster.count_on(7, space="shop")
    cluster.run("backup", "cluster.backup")
    cluster.lose("1/facts.db")
    cluster.recover("--as-is")
    cluster.recover("--from", "cluster.backup", "--counter", "invoices", "--space", "shop")
    assert cluster.count_on(space="shop", create=False) == 8
    cluster.recover("--set-counter", "new=5", "--owner", "1234")
    (row,) = cluster.recover("--set-counter", "new=6", "--dry-run", "--json").json["facts"]
    assert row["copies"] == [{"source": "disks", "value": "5", "owner": 1234}]
