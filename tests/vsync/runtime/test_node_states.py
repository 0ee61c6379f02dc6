"""What the arguments and the configuration file of an embedded node mean for its stored data."""

import pytest

import dlm
import vsync
from tests.dlm.client.embedded import skip_first_grace_period
from tests.mutation import fails_with, reverted
from tests.vsync.running import alone
from vsync.store.store import Store
from vsync.transport.cluster_key import create_key_file
from vsync.transport.in_memory import MemoryHub

WAIT = 60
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


@fails_with(reverted(Store.installed, "not self._is_temporary", "False"), raises=pytest.fail.Exception)
def test_a_single_node_without_a_state_directory_grants_locks_and_refuses_stored_data():
    with vsync.Node(config=alone(), transport=MemoryHub().transport(1)) as node, dlm.Client(node) as locks:
        skip_first_grace_period(node)
        locks.acquire("x", timeout=WAIT).release()
        with pytest.raises(dlm.InvalidRequest) as counter:
            locks.counter("n").add(timeout=WAIT)
        with pytest.raises(dlm.InvalidRequest) as job:
            locks.once_per("job", 3600, lambda _: pytest.fail("the job ran"), timeout=WAIT)
        with pytest.raises(vsync.RequestFailed) as state, vsync.ReplicatedDict(node, "d") as shared:
            shared.set("key", 1, timeout=WAIT)
    for refused in counter.value, job.value, state.value:
        assert refused.code == "no_state_dir"
        assert all(remedy in str(refused) for remedy in ("state_dir=", "temporary=True"))


def test_a_temporary_node_keeps_its_data_until_it_stops(tmp_path):
    assert [increment(node_of(tmp_path, "", temporary=True)) for _ in range(2)] == [1, 1]


def test_a_temporary_node_has_no_state_directory(tmp_path):
    for more, options in (WITH_DIRECTORY, {}), ("", {"state_dir": tmp_path}):
        with pytest.raises(vsync.ConfigError, match="temporary"):
            node_of(tmp_path, more, temporary=True, **options)


def test_the_limits_of_the_file_apply(tmp_path):
    node = node_of(tmp_path, "[states]\nuser_states = 1", temporary=True)
    with node, vsync.ReplicatedDict(node, "first") as first:
        first["key"] = 1
        with pytest.raises(vsync.RequestFailed) as refused, vsync.ReplicatedDict(node, "second") as second:
            second["key"] = 1
        assert refused.value.code == "quota"
