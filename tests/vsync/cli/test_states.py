"""``vsync states`` at an embedded node."""

import contextlib
import json
import os
import shutil
import tempfile
import threading
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

import vsync
from tests.live.strangers import NOBODY, as_nobody
from tests.released.cluster import SEVENTH
from tests.timers import LiveCluster, timers
from tests.vsync.cli.nodes import CONFIG
from tests.vsync.memory_nodes import WAIT
from tests.vsync.replicas.programs import Log, wait_for_checkpoint
from tests.waiting import until
from vsync.cli import run, states
from vsync.replicas import admin
from vsync.replicas.importing import exported, read
from vsync.services.states import quotas
from vsync.services.states.former_states import Former
from vsync.transport.in_memory import MemoryHub


def started(folder, peers):
    config = replace(CONFIG, peers=peers, timing=timers(keep=0))
    options = {"services": [], "socket": folder / "socket", "state_dir": folder / "state"}
    return vsync.Node(config=config, transport=MemoryHub().transport(1), **options)


@pytest.fixture
def folder(monkeypatch):
    """The working directory, which every user may write to."""
    with tempfile.TemporaryDirectory(prefix="vsync-") as path:
        Path(path).chmod(0o777)
        monkeypatch.chdir(path)
        monkeypatch.setenv("VSYNC_URL", f"{path}/socket")
        yield Path(path)


@pytest.fixture
def node(folder):
    """It has the state ``log``, with the checkpoint ``a`` and the write ``b`` of version 2."""
    with started(folder, CONFIG.peers[:1]) as node:
        with Log(b"a").open(node, "log", version=2) as replica:
            replica.write(b"b", WAIT, version=2)
        yield node


@pytest.fixture
def command(capsys):
    def command(*words, code=0):
        found = run(["states", *map(str, words)])
        out, err = capsys.readouterr()
        assert found == code, err
        fields = json.loads(out) if "--json" in words else {"v": 2}
        assert fields.pop("v") == 2
        return SimpleNamespace(out=out, err=err, json=fields)

    return command


def text_of(node, name):
    log = Log()
    with log.open(node, name, version=2) as replica:
        replica.sync(WAIT)
    return log.text


def test_an_export_is_imported_with_its_log_and_its_version(node, command):
    assert command("export", "log", "file", "--json").json["bytes"] == Path("file").stat().st_size
    assert Path("file").stat().st_mode & 0o777 == 0o600
    assert command("import", "file", "--name", "copy", "--mode", "640", "--json").json["name"] == "copy"
    rows = command("ls", "--json").json["states"]
    assert [(row["name"], row["permissions"], row["version"]) for row in rows] == [
        ("copy", 0o640, 2),
        ("log", 0o660, 2),
    ]
    assert text_of(node, "copy") == b"ab"

    assert "Wrote again" in command("export", "copy", "again").out  # its checkpoint has a queued write
    assert [command("delete", "copy", "--json").json["existed"] for _ in range(2)] == [True, False]
    assert command("import", "again").out == "Imported 'copy'.\n"
    assert text_of(node, "copy") == b"ab"


def test_an_export_has_all_blocks_and_pieces_and_the_writes_that_raised(node, command):
    log = Log(bytes(600_000))
    with log.open(node, "large") as replica:
        for number in range(5):
            replica.write(bytes([number]) * 200_000, WAIT)
            with pytest.raises(ValueError, match="nothing"):
                replica.write(b"", WAIT)
    command("export", "large", "file")
    command("import", "file", "--name", "copy")
    assert text_of(node, "copy") == log.text


def access_of(command, name):
    (row,) = [row for row in command("ls", "--json").json["states"] if row["name"] == name]
    return row["owner"], row["group"], row["permissions"]


@pytest.mark.parametrize("replaces", [False, True])
def test_a_state_returns_with_its_owner_and_its_permissions(node, command, replaces):
    command("set", "log", "--owner", "1234:56", "--mode", "600")
    command("export", "log", "file")
    command("set", "log", "--owner", "7:8", "--mode", "666") if replaces else command("delete", "log")
    command("import", "file", "--replace")
    assert access_of(command, "log") == (1234, 56, 0o600)
    command("import", "file", "--name", "other", "--owner", "7:8")
    assert access_of(command, "other") == (7, 8, 0o600)


def test_set_changes_only_what_it_names(node, command):
    command("set", "log", "--owner", "1234:56")
    assert access_of(command, "log") == (1234, 56, 0o660)
    command("set", "log", "--mode", "640")
    assert (access_of(command, "log"), text_of(node, "log")) == ((1234, 56, 0o640), b"ab")


def test_a_replacement_saves_the_state_and_running_members_follow(node, command):
    command("export", "log", "file")
    log = Log()
    with log.open(node, "log", version=2) as replica:
        for file, write in (("file.replaced", b"c"), ("file.replaced2", b"d")):
            replica.write(write, WAIT)
            assert command("import", "file", "--replace", "--json").json["replaced"] == str(Path(file).absolute())
            replica.sync(WAIT)
            assert log.text == b"ab"
    for file, text in (("file.replaced", b"abc"), ("file.replaced2", b"abd")):
        command("import", file, "--name", file)
        assert text_of(node, file) == text


def test_a_replacement_that_a_write_overtakes_changes_neither_the_data_nor_the_owner(node, command, monkeypatch):
    def save_and_write(*args):
        real(*args)
        with Log().open(node, "log", version=2) as replica:
            replica.write(b"c", WAIT)

    command("export", "log", "file")
    command("set", "log", "--owner", "7:8")
    real = states.replace_file
    monkeypatch.setattr(states, "replace_file", save_and_write)
    monkeypatch.setattr("vsync.services.states.service.REPLACING", b"nothing delays writes")
    command("import", "file", "--replace", code=1)
    assert (text_of(node, "log"), access_of(command, "log")) == (b"abc", (7, 8, 0o660))


def test_a_state_in_use_is_not_replaced_beside_a_node_of_the_last_release(node, command, monkeypatch):
    command("export", "log", "file")
    before = command("ls", "--json").json
    monkeypatch.setattr("vsync.services.states.service.older_members", lambda *_: [1])
    assert "upgrade" in command("import", "file", "--replace", code=1).err
    assert command("ls", "--json").json == before


def test_a_state_that_cannot_be_saved_is_not_replaced(node, command, monkeypatch):
    def disk_is_full(*_):
        raise OSError(28, "No space left on device")

    Path("file").write_bytes(b"".join(exported("log", "", (1, 1, 1), 0, [b"other"], [])))
    monkeypatch.setattr(states, "replace_file", disk_is_full)
    assert "No space" in command("import", "file", "--replace", code=1).err
    assert text_of(node, "log") == b"ab"


def test_a_state_that_no_node_supplies_is_replaced_only_after_its_deletion(node, command, monkeypatch):
    def ask(client, verb, args, timeout, *delays):
        return patient(client, verb, args, 0 if verb == "block" else timeout, *delays)

    command("export", "log", "file")
    patient = admin.ask
    with monkeypatch.context() as patch:
        patch.setattr(admin, "ask", ask)
        patch.setattr("vsync.services.states.log.Log.read_block", lambda log, key, done: done(None))
        assert "vsync states delete" in command("import", "file", "--replace", code=1).err
    assert text_of(node, "log") == b"ab"
    command("delete", "log")
    command("import", "file", "--replace")


def test_an_export_replaces_no_pipe(node, command):
    os.mkfifo("pipe")
    command("export", "log", "pipe", code=1)
    assert Path("pipe").is_fifo()


def test_neither_an_export_nor_a_backup_takes_a_dash_for_a_file(node, command):
    command("export", "log", "-", code=2)
    assert run(["backup", "-"]) == 2
    assert not Path("-").exists()


def test_the_listing(node, command):
    head, row = map(str.split, command("ls").out.splitlines())
    assert head == ["NAME", "KIND", "OWNER", "MODE", "SIZE", "LOG", "VERSION", "STATE"]
    assert (*row[:2], row[3], *row[-2:]) == ("log", "replica", "0660", "2", "ok")
    command("delete", "log")
    assert command("ls").out == "No replicated states.\n"


def test_an_export_overwrites_only_a_snapshot_of_its_own_state(node, command):
    Path("notes").write_text("mine")
    Path("empty").touch()
    Path("directory").mkdir()
    shutil.copy(SEVENTH / "managed/snapshots/dict-p", "other")
    for file in ("notes", "other", "directory", "missing/file"):
        assert file in command("export", "log", file, code=1).err
    assert (Path("notes").read_text(), read("other", with_state=True).name) == ("mine", "sample/dict")
    for _ in range(2):
        command("export", "log", "empty")
    assert read("empty", with_state=True).name == "log"


def test_an_export_keeps_the_file_of_a_cluster_that_has_lost_all_disks(folder, command):
    for text, code in ((b"the only copy", 0), (b"", 1)):
        with started(folder, CONFIG.peers[:1]) as node:
            with Log(text).open(node, "log") as replica:
                replica.sync(WAIT)
            command("export", "log", "file", code=code)
        shutil.rmtree("state")
    assert read("file", with_state=True).state == b"the only copy"


def test_an_export_keeps_the_file_of_a_state_that_was_deleted_and_created_again(node, command):
    command("export", "log", "file")
    before = Path("file").read_bytes()
    command("delete", "log")
    assert text_of(node, "log") == b""
    command("export", "log", "file", code=1)
    assert Path("file").read_bytes() == before


def test_an_export_replaces_its_file_after_a_restart(folder, command):
    for text in (b"a", b"aa"):
        with started(folder, CONFIG.peers[:1]) as node:
            with Log().open(node, "log") as replica:
                replica.write(b"a", WAIT)
            command("export", "log", "file")
            command("import", "file", "--name", text.decode())
            assert text_of(node, text.decode()) == text


@pytest.mark.parametrize(("rings_earlier", "code"), [(0, 0), (1, 1)])
def test_a_file_that_names_no_generation_is_kept_if_it_predates_the_state(node, command, rings_earlier, code):
    """An export of 0.7.0 has only the ring in which it was written."""
    command("export", "log", "file")
    cluster, (seq, representative, _), *_ = read("file", with_state=False).rank
    place = seq - rings_earlier, representative, 1
    Path("file").write_bytes(b"".join(exported("log", cluster, place, 0, [b"earlier"], [])))
    command("export", "log", "file", code=code)
    assert (read("file", with_state=True).state == b"earlier") == bool(code)


def test_bad_input_changes_nothing(node, command):
    command("export", "log", "file")
    Path("truncated").write_bytes(Path("file").read_bytes()[:-1])
    refused = [
        ["export", "unknown", "new"], ["export", "", "new"], ["delete", ""], ["delete", "n" * 129],
        ["discard", "unknown"], ["discard", "log"], ["import", "file"], ["import", "truncated", "--name", "new"],
    ]  # fmt: skip
    refused += [["set", "unknown", "--mode", "600"], ["set", "log", "--owner", "no such user"]]
    wrong = [["set", "log"], ["import", "missing"], ["import", "."], ["delete", "\udcff"]]
    wrong += [["import", "file", "--name", "new", "--mode", mode] for mode in ("400", "6x0", "")]
    before = command("ls", "--json").json
    for code, commands in ((1, refused), (2, wrong)):
        for words in commands:
            done = command(*words, code=code)
            assert (done.out, bool(done.err)) == ("", True), words
    assert (command("ls", "--json").json, Path("new").exists()) == (before, False)
    command("delete", "log")
    command("import", "file", "--name", "", code=1)


@pytest.fixture
def daemon(folder, monkeypatch):
    """An embedded node would change its user together with the command."""
    with LiveCluster(1) as cluster, vsync.connect(cluster["a"].url) as client:
        cluster.folder.chmod(0o755)
        monkeypatch.setenv("VSYNC_URL", cluster["a"].url)
        for name, permissions in (("log", 0o600), ("open", 0o666)):  # the other user keeps the group
            with Log(b"ab").open(client, name, permissions=permissions) as replica:
                replica.sync(WAIT)
        yield client


@pytest.mark.live
@pytest.mark.long
def test_another_user_has_only_the_states_that_it_may_use(daemon, command):
    for file in ("private", "public"):
        command("export", "log", file)
    Path("public").chmod(0o644)
    with as_nobody():
        for words in (["export", "log", "new"], ["delete", "log"], ["discard", "open"]):
            assert command(*words, code=1).err
        for words in (["set", "open", "--mode", "600"], ["import", "public", "--name", "own", "--owner", "0"]):
            assert command(*words, code=1).err
        assert run(["recover", "--yes"]) == 1
        assert "Permission denied" in command("import", "private", "--name", "own", code=1).err
        command("import", "public", code=1)
        command("import", "public", "--name", "own")
        rows = command("ls", "--json").json["states"]
        assert [(row["name"], row["owner"]) for row in rows] == [("open", 0), ("own", NOBODY)]
        command("delete", "own")
    assert text_of(daemon, "log") == b"ab"


def test_discarding_a_faulty_checkpoint_restores_the_state(node, command, monkeypatch):
    with monkeypatch.context() as patch, Log().open(node, "log", version=2, save=lambda: b"wrong") as faulty:
        patch.setattr(quotas, "LEAST_LOG", 100)
        faulty.write(b"c" * 100, WAIT)
        wait_for_checkpoint(faulty)
    assert text_of(node, "log") == b"wrong"
    assert command("discard", "log", "--json").json == {"name": "log"}
    assert text_of(node, "log") == b"ab" + b"c" * 100


def override(node):
    until(lambda: node.status()["view"], "a view")
    with vsync.connect(node) as client:
        assert client.bootstrap(override=True)


def test_after_an_override_an_export_warns_and_a_recovery_resumes_all(folder, command):
    peers = (replace(CONFIG.peers[0], votes=1), CONFIG.peers[1])
    with started(folder, peers) as node:
        override(node)
        assert run(["recover", "--yes"]) == 0
        with Log(b"a").open(node, "log") as replica:
            replica.sync(WAIT)
        command("export", "log", "earlier")
    with started(folder, peers) as node:
        override(node)
        listed = command("ls", "--json").json
        assert (listed["doubt"], listed["states"][0]["lost"]) == ("overridden", "overridden")
        assert "vsync recover" in command("ls").out
        assert "may have writes" in command("export", "log", "earlier", code=1).err
        assert command("export", "log", "file", "--json").json["lost"] == "overridden"
        command("import", "earlier", "--name", "imported")
        assert text_of(node, "imported") == b"a"
        for name in ("log", "new"):
            with pytest.raises(vsync.StateLost):
                text_of(node, name)
        assert run(["recover", "--yes"]) == 0
        assert (text_of(node, "log"), text_of(node, "new")) == (b"a", b"")


def test_a_restarting_program_is_served_nothing_but_the_import_that_replaces_a_lost_state(folder, command):
    def restart_until_served():
        while not served:
            with contextlib.suppress(vsync.StateLost):
                served.append(text_of(node, "log"))

    peers = (replace(CONFIG.peers[0], votes=1), CONFIG.peers[1])
    Path("file").write_bytes(b"".join(exported("log", "", (1, 1, 1), 0, [b"exported"], [])))
    with started(folder, peers) as node, Log(b"old").open(node, "log") as replica:
        override(node)
        replica.resume(WAIT)
    with started(folder, peers) as node:
        override(node)
        assert "--replace" in command("import", "file", code=1).err
        served, program = [], threading.Thread(target=restart_until_served, daemon=True)
        program.start()
        command("import", "file", "--replace")
        program.join(WAIT)
    assert served == [b"exported"]


def test_a_command_that_times_out_names_the_obstacle(node, command, monkeypatch):
    command("export", "log", "file")
    monkeypatch.setattr(Former, "obstacle", lambda former, name: "the members are comparing")
    monkeypatch.setattr(states, "WAIT_S", 0.3)
    monkeypatch.setattr(admin, "LONGEST_PAUSE_S", 0.3)
    for words in (["delete", "old"], ["import", "file", "--name", "old"]):
        assert "the members are comparing" in command(*words, code=1).err


def test_without_a_daemon(folder, command):
    for words in (["ls"], ["export", "log", "file"], ["delete", "log"], ["discard", "log"]):
        assert command(*words, code=4).err
