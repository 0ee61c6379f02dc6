"""Subclasses that were written before their base class got a property of the same name."""

import pytest

import vsync
from tests.vsync.memory_nodes import Nodes


def test_a_subclass_may_assign_the_names_of_newer_properties(tmp_path):
    class Settings(vsync.ReplicatedDict):
        def __init__(self, node):
            self.current = "v1"
            super().__init__(node, "settings")
            self.handed_over = 0

    class Log(vsync.Replica):
        def __init__(self, node):
            super().__init__(node, "log", apply=len, save=bytes, load=len, version=2)
            self.current, self.common_version = None, "mine"

    with Nodes(tmp_path) as nodes, Settings(nodes[1]) as settings, Log(nodes[1]) as log:
        settings["k"] = 1
        assert (settings["k"], settings.current, settings.handed_over) == (1, "v1", 0)
        assert (log.write(b"abc", version=2), log.current, log.common_version) == (3, None, "mine")
        del log.current, log.common_version
        assert (log.current, log.common_version) == (True, 2)


@pytest.mark.parametrize("name", ["current", "handed_over", "common_version"])
def test_so_may_a_subclass_of_the_async_classes(name):
    client = vsync.AsyncClient()
    replica = vsync.AsyncReplica(client, "log", apply=len, save=bytes, load=len)
    for member in (replica, vsync.AsyncReplicatedDict(client, "settings")):
        setattr(member, name, "mine")
        assert getattr(member, name) == "mine"
