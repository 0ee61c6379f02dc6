"""What the configuration file of an embedded node means for its replicated states."""

import pytest

import vsync
from vsync.transport.cluster_key import create_key_file
from vsync.transport.in_memory import MemoryHub

TEXT = """
[cluster]
name = "shop"
key = "cluster.key"
[[nodes]]
id = 1
name = "a"
address = "127.0.0.1:7001"
"""
WITH_DIRECTORY = '[daemon]\nstate_dir = "state/{node}"\n'


def node_of(folder, more, **options):
    if not (folder / "cluster.key").exists():
        create_key_file(folder / "cluster.key")
    (folder / "c.toml").write_text(TEXT + more)
    return vsync.Node("a", folder / "c.toml", transport=MemoryHub().transport(1), services=[], **options)


def increment(node):
    with node, vsync.ReplicatedDict(node, "d") as shared:
        shared["starts"] = shared.get("starts", 0) + 1
        return shared["starts"]


def test_a_node_uses_the_state_directory_that_its_file_names(tmp_path):
    assert [increment(node_of(tmp_path, WITH_DIRECTORY)) for _ in range(2)] == [1, 2]
    assert (tmp_path / "state/a/states.db").exists()


def test_the_argument_goes_before_the_file(tmp_path):
    increment(node_of(tmp_path, WITH_DIRECTORY, state_dir=tmp_path / "other"))
    assert [path.parent.name for path in tmp_path.rglob("states.db")] == ["other"]


def test_a_node_does_not_take_the_default_directory_of_the_daemon(tmp_path):
    assert node_of(tmp_path, "")._settings.state_dir is None


def test_the_limits_of_the_file_apply(tmp_path):
    with node_of(tmp_path, "[states]\nuser_states = 1") as node, vsync.ReplicatedDict(node, "first") as first:
        first["key"] = 1
        with pytest.raises(vsync.RequestFailed) as refused, vsync.ReplicatedDict(node, "second") as second:
            second["key"] = 1
        assert refused.value.code == "quota"
