"""``vsync dict`` at an embedded node."""

import json
import math
import subprocess
import sys
import tempfile
from dataclasses import replace
from pathlib import Path

import msgpack
import pytest

import vsync
from tests.timers import timers
from tests.vsync.cli.nodes import CONFIG
from tests.vsync.memory_nodes import WAIT
from tests.vsync.replicas.programs import Log
from tests.waiting import until
from vsync.cli import dictionary, run
from vsync.replicas import member
from vsync.transport.in_memory import MemoryHub


@pytest.fixture(scope="module")
def running():
    with tempfile.TemporaryDirectory(prefix="vsync-") as path:
        config = replace(CONFIG, peers=CONFIG.peers[:1], timing=timers(keep=0))
        options = {"services": [], "socket": Path(path, "socket"), "state_dir": Path(path, "state")}
        with vsync.Node(config=config, transport=MemoryHub().transport(1), **options) as node:
            yield node, f"{path}/socket"


@pytest.fixture
def node(running, monkeypatch):
    monkeypatch.setenv("VSYNC_URL", running[1])
    yield running[0]
    for name in "shop", "other":
        vsync.delete_state(running[0], name)


@pytest.fixture
def shop(node):
    with vsync.ReplicatedDict(node, "shop") as opened:
        opened.update({"db/host": "db7", "db/port": 5432, "tea": None})
        yield opened


@pytest.fixture
def command(capsys):
    def call(*words):
        return run(words), *capsys.readouterr()

    return call


def names(command):
    return {row["name"]: row["kind"] for row in json.loads(command("states", "ls", "--json")[1])["states"]}


def test_get_ls_set_and_delete(shop, command):
    assert command("dict", "get", "shop", "db/host") == (0, '"db7"\n', "")
    assert command("dict", "get", "shop", "tea") == (0, "null\n", "")
    assert command("dict", "set", "shop", "db/a", '{"fence": -5, "café": [1.5]}') == (0, "", "")
    assert command("dict", "set", "shop", "debt", "-5.5")[0] == 0
    assert command("dict", "ls", "shop", "db/")[1].splitlines() == [
        '"db/a" {"fence": -5, "café": [1.5]}', '"db/host" "db7"', '"db/port" 5432'
    ]  # fmt: skip
    assert json.loads(command("dict", "get", "shop", "db/a", "--json")[1])["value"] == shop["db/a"]
    assert (
        command("dict", "delete", "shop", "--prefix", "db/")[0] == command("dict", "delete", "shop", "tea")[0] == 0
    )
    assert shop.copy() == {"debt": -5.5}
    assert command("dict", "delete", "shop", "tea", "--json")[:2] == (0, '{"v": 2, "applied": false}\n')
    code, out, error = command("dict", "get", "shop", "tea")
    assert (code, out, 'has no key "tea"' in error) == (1, "", True)


def test_conditions(shop, command):
    before = shop.copy()
    assert command("dict", "set", "shop", "db/port", "1", "--expect", "2")[0] == 1
    assert command("dict", "set", "shop", "tea", "1", "--if-absent")[0] == 1
    assert command("dict", "set", "shop", "new", "1", "--expect", "null")[0] == 1
    assert command("dict", "delete", "shop", "db/port", "--expect", '"5432"')[0] == 1
    assert shop.copy() == before
    assert command("dict", "set", "shop", "tea", "1", "--expect", "null")[0] == 0
    assert command("dict", "set", "shop", "new", "2", "--if-absent")[0] == 0
    assert command("dict", "delete", "shop", "db/port", "--expect", "5432")[0] == 0
    assert shop.copy() == {"db/host": "db7", "tea": 1, "new": 2}


def test_what_is_printed_is_unambiguous_and_can_be_given_back(shop, command):
    odd = [b"\0\xff", {1: b"a"}, {"$bytes": "00"}, math.inf, msgpack.Timestamp(5), "\x1b\u2028\x9b", 2**63]
    shop.clear()
    shop.update({"7": odd, 7: "integer", b"7": "bytes", -1: "negative"})
    lines = command("dict", "ls", "shop")[1].splitlines()
    assert [line.rpartition(' "')[0] for line in (lines[0], lines[1], lines[3])] == ["-1", "7", '{"$bytes": "37"}']
    assert all(map(str.isprintable, lines))
    for row in json.loads(command("dict", "ls", "shop", "--json")[1])["entries"]:
        printed = command("dict", "get", "shop", "--json-key", json.dumps(row["key"]))[1]
        assert json.loads(printed) == row["value"]
        assert command("dict", "set", "other", "--create", "--json-key", json.dumps(row["key"]), printed)[0] == 0
    assert command("dict", "ls", "other")[1].splitlines() == lines


def test_a_listing_can_be_loaded(shop, command, tmp_path):
    shop.update({7: b"a", b"7": {1: 2}})
    (tmp_path / "f").write_text(command("dict", "ls", "shop", "--json")[1])
    assert command("dict", "set", "other", "--create", "--file", str(tmp_path / "f"))[0] == 0
    assert command("dict", "ls", "other")[1] == command("dict", "ls", "shop")[1]


def test_an_import_does_not_replace_a_dictionary_by_a_replica(node, shop, command, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with Log().open(node, "other") as replica:
        replica.write(b"a")
    assert command("states", "export", "other", "f")[0] == 0
    code, _, error = command("states", "import", "f", "--name", "shop", "--replace")
    assert (code, "is a dictionary" in error, shop["db/port"]) == (1, True, 5432)


def test_without_a_quorum_the_exit_code_is_3(command, monkeypatch):
    monkeypatch.setattr(dictionary, "WAIT_S", 0.01)
    with tempfile.TemporaryDirectory(prefix="vsync-") as path:
        options = {"services": [], "socket": Path(path, "socket")}
        with vsync.Node(
            config=replace(CONFIG, timing=timers(keep=0)), transport=MemoryHub().transport(1), **options
        ):
            until(lambda: command("dict", "ls", "shop", "--url", f"{path}/socket")[0] == 3, "the exit code", WAIT)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_file_as_editors_save_it(shop, command, tmp_path, encoding):
    (file := tmp_path / "a b.json").write_bytes('{\r\n"db/host": "é",\r\n"x": {"a": 1}}\r\n'.encode(encoding))
    assert command("dict", "set", "shop", "--file", str(file))[0] == 0
    assert shop.copy() == {"db/host": "é", "db/port": 5432, "tea": None, "x": {"a": 1}}


BAD_FILES = {
    "empty": b"", "list": b"[1]", "comma": b'{"a": 1,}', "latin": b'{"a": "\xe9"}', "deep": b"[" * 100_000,
    "number": b'{"a": 1, "b": 99999999999999999999}', "surrogate": b'{"a": 1, "\\ud800": 2}',
    "huge": b'{"a": 1e999}', "nan": b'{"a": NaN}', "boolean": b'{"$map": [[true, 1]]}',
    "tag": b'{"a": {"$bytes": "xy"}}', "large": b'{"a": 1, "b": "%s"}' % (b"x" * (1 << 20)),
}  # fmt: skip
BAD_WORDS = [
    ("set", "k", "text"), ("set", "k", ""), ("set", "k"), ("set", "k", "1", "--expect", "x"),
    ("set", "k", "1", "--expect", "1", "--if-absent"), ("set", "--json-key", "[1]", "1"), ("set", "--forse", "1"),
    ("set", "\udcff", "1"), ("set", "--file", "/no/such/file"), ("delete", "--prefix", ""),
    ("set", "--json-key", "true", "1"), ("set", "k", "1", "--expect", "1"),
    ("delete", "--prefix", "d", "--expect", "1"), ("delete", "--prefix", "--json-key", "7"),
]  # fmt: skip


@pytest.mark.parametrize("given", [*BAD_FILES, *BAD_WORDS], ids=ascii)
def test_bad_input_changes_and_creates_nothing(node, command, tmp_path, given):
    if given in BAD_FILES:
        (tmp_path / "in").write_bytes(BAD_FILES[given])
        given = "set", "--file", str(tmp_path / "in")
    code, out, error = command("dict", given[0], "shop", *given[1:], *["--create"] * (given[0] == "set"))
    assert (code, out, len(error) < 1000, names(command)) == (2, "", True, {})


@pytest.mark.parametrize("words", [("get", "k"), ("ls",), ("watch",), ("set", "k", "1"), ("delete", "k")])
def test_a_misspelt_name_creates_no_state_and_a_replica_is_left_alone(node, command, words):
    code, _, error = command("dict", words[0], "shpo", *words[1:])
    assert (code, "there is no dictionary 'shpo'" in error, names(command)) == (1, True, {})
    with Log().open(node, "other") as replica:
        replica.write(b"a")
    code, _, error = command("dict", words[0], "other", *words[1:], *["--force"] * (words[0] in ("set", "delete")))
    assert (code, "own Replica" in error, names(command)) == (1, True, {"other": "replica"})


def test_a_state_without_a_kind_is_written_only_with_force(node, command, monkeypatch):
    with monkeypatch.context() as former:
        former.setattr(member, "upload_id", lambda name, kind: name)
        with vsync.ReplicatedDict(node, "shop") as shop, Log().open(node, "other") as replica:
            shop["tea"] = 1
            replica.write(b"a")
    assert names(command) == {"shop": "", "other": ""}
    code, _, error = command("dict", "set", "shop", "tea", "2")
    assert (code, "add --force" in error, command("dict", "get", "shop", "tea")[1]) == (1, True, "1\n")
    assert command("dict", "set", "shop", "tea", "2", "--force")[0] == 0
    assert command("dict", "get", "shop", "tea")[1] == "2\n"
    code, _, error = command("dict", "set", "other", "tea", "2", "--force")
    assert (code, "does not have the contents of a dictionary" in error) == (1, True)


def test_the_kind_and_the_size_are_listed_and_an_export_keeps_the_kind(shop, command, tmp_path):
    shop["large"] = bytes(50_000)
    assert command("states", "export", "shop", str(tmp_path / "f"))[0] == 0
    assert command("states", "import", str(tmp_path / "f"), "--name", "other")[0] == 0
    assert names(command) == {"shop": "dictionary", "other": "dictionary"}
    for line in command("states", "ls")[1].splitlines()[1:]:
        assert (line.split()[1], line.split()[4][:2]) in {("dictionary", size) for size in ("48", "49", "50")}


def test_watch_prints_each_write_whole_until_the_dictionary_is_deleted(node, shop):
    words = [sys.executable, "-m", "vsync", "dict", "watch", "shop", "db/", "--json"]
    with subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as watch:
        try:
            assert len(json.loads(watch.stdout.readline())["changes"]) == 2
            shop.update({"tea": 1, "db/port": vsync.MISSING, "db/host": None})
            changes = json.loads(watch.stdout.readline())["changes"]
            assert changes == [{"key": "db/host", "value": None}, {"key": "db/port", "deleted": True}]
            vsync.delete_state(node, "shop")
            assert (watch.wait(WAIT), "has been deleted" in watch.stderr.read()) == (1, True)
        finally:
            watch.kill()
