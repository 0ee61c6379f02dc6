"""A state that is still in snapshot files never begins empty unnoticed, and no program can claim that of a name."""

from contextlib import closing

import msgpack
import pytest

import vsync
from tests.vsync.memory_nodes import WAIT, Nodes
from tests.vsync.replicas.files import batch, position, save
from vsync.replicas import admin
from vsync.runtime.storage.state_directory import StateDirectory


class Text:
    """A member whose state is the concatenation of all writes."""

    def __init__(self, node, name="s", **options):
        self.text = b""
        self.replica = vsync.Replica(
            node, name, apply=self.apply, save=lambda: self.text, load=self.load, **options
        )

    def apply(self, write):
        self.text += write

    def load(self, data):
        self.text = data

    def read(self):
        self.replica.sync(timeout=WAIT)
        return self.text


def read(node, name="s", **options):
    member = Text(node, name, **options)
    with member.replica:
        return member.read()


def test_the_hint_used_does_not_block_a_name(tmp_path):
    with Nodes(tmp_path, 1) as nodes, vsync.connect(nodes[1]) as client:
        with client.join("s", receive=False):
            args = {"group": "s", "writer": b"w"}
            cluster = admin.ask(client, "follow", args, WAIT)["cluster"]
            hints = {"used": [[cluster, [1, 1, 1]]], "files": [1 << 50]}
            assert admin.ask(client, "follow", args | hints, WAIT)["lost"] == ""
        assert read(nodes[1]) == b""


def test_a_name_in_the_file_replicas_is_refused_even_after_a_restart(tmp_path, monkeypatch):
    with Nodes(tmp_path, 1) as nodes:
        for names in (["s"], []):
            nodes.running.pop(1).stop()
            monkeypatch.setattr(StateDirectory, "former_replicas", lambda _, names=names: names)
            nodes.start(1)
            with pytest.raises(vsync.StateLost):
                read(nodes[1])
        assert read(nodes[1], "other") == b""


def make_former(nodes, number):
    """Stop a node, and leave its directory like a release without stores that had the state ``s``."""
    nodes.running.pop(number).stop()
    path = nodes.folder / str(number)
    with closing(StateDirectory(path, "test", number)) as directory:
        directory._store("replicas", msgpack.packb((2, [], None, (), [("s",)], [])))
    for file in (path / "stores", *path.glob("facts.*"), *path.glob("states.*")):
        file.unlink()
    return path


@pytest.mark.parametrize("has_made_store", [False, True])
def test_a_failed_first_start_does_not_forget_the_names_in_the_file_replicas(tmp_path, has_made_store):
    with Nodes(tmp_path, 1) as nodes:
        with closing(StateDirectory(make_former(nodes, 1), "test", 1)) as directory:  # then its port is in use
            if has_made_store:
                directory.open_store("states")
        with pytest.raises(vsync.StateLost):
            read(nodes.start(1))


@pytest.mark.parametrize("file", ["stores", "incarnation"])
@pytest.mark.long(except_every=2)
def test_the_loss_of_a_file_does_not_bring_back_the_names_in_the_file_replicas(tmp_path, file):
    with Nodes(tmp_path) as nodes:
        paths = [make_former(nodes, number) for number in (1, 2, 3)]
        for number in (1, 2, 3):
            nodes.start(number)
        nodes.together(1, 2, 3)
        with (member := Text(nodes[2])).replica:
            member.replica.resume(timeout=WAIT)
            member.replica.write(b"new", timeout=WAIT)
        for is_lost in (False, True):  # the first restart gives the node a later view than that of the import
            nodes.running.pop(1).stop()
            if is_lost:
                (paths[0] / file).unlink()
            nodes.start(1)
            nodes.together(1, 2, 3)
            assert read(nodes[1]) == b"new"


def test_a_snapshot_file_is_imported_whole_by_resume_and_then_ignored(tmp_path):
    file = save(tmp_path / "file", position(queued=[batch(20, b" queued")], tail=[batch(21, b" tail")]))
    content = file.read_bytes()
    with Nodes(tmp_path, 1) as nodes:
        member = Text(nodes[1], snapshot=file)
        with member.replica:
            with pytest.raises(vsync.StateLost, match="resume"):
                member.read()
            with pytest.raises(vsync.StateLost):
                read(nodes[1])  # a member without the file
            member.replica.resume(timeout=WAIT)
            assert member.read() == b"state queued tail"
            member.replica.write(b" new", timeout=WAIT)
        assert read(nodes[1], snapshot=file) == b"state queued tail new"
    assert file.read_bytes() == content
