"""When a running cluster takes the defaults of the settings that its files omit."""

from dataclasses import replace

import pytest

from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SESSION
from vsync.quorum.default_settings import FILE_DEFAULTS, defaults_of
from vsync.services.nodes import file_differences
from vsync.types.settings import ANSWER, KEEP, Settings
from vsync.types.views import NO_RING, Entry, Member

FORMER, DEFAULTS = (0, "delivery"), (10_000, "stable")


class Cluster(SimCluster):
    def together(self):
        self.run_until(
            lambda: all(node.core.view and len(node.core.view.nodes) == 3 for node in self), 60, "a view"
        )
        self.advance(1)

    def upgrade(self, *nodes, named=None):
        """Restart the nodes with this release, and with a file that has only the ``named`` settings."""
        for node in nodes:
            config = self[node].config._with_settings(Settings().changed(named or {}))
            self[node].config = replace(config, unset=frozenset({KEEP, ANSWER} - set(named or ())))
            self.restart_as(node, former=False)

    def go_back(self, *nodes):
        for node in nodes:
            config = self[node].config._with_settings(Settings().changed({KEEP: 0, ANSWER: "delivery"}))
            self[node].config = replace(config, unset=None)
            self.restart_as(node, former=True)

    def restart_as(self, node, former):
        self.crash(node)
        self[node].former = former
        self.restart(node)
        self.together()

    def configure(self, values):
        replies = []
        self[1]._to_session = replies.append
        self[1].request(SESSION, 1, "nodes", "configure", {"settings": values})
        self.run_until(lambda: replies, 20, "a reply")
        assert replies[0].ok, replies
        self.together()

    def in_force(self):
        (settings,) = {node.core.config._settings for node in self}
        return settings.by_key()[KEEP], settings.answer

    def differences(self):
        return file_differences(self[1].core.view, self[1].core.node_list)


@pytest.fixture
def cluster():
    with Cluster(3) as cluster:
        cluster.together()
        cluster.go_back(1, 2, 3)
        yield cluster


def test_the_defaults_come_and_go_with_the_last_node(cluster):
    cluster.upgrade(1, 2)
    assert (cluster.in_force(), cluster.differences()) == (FORMER, {})
    cluster.upgrade(3)
    assert (cluster.in_force(), cluster.differences()) == (DEFAULTS, {})
    cluster.go_back(1, 2)
    assert cluster.in_force() == DEFAULTS
    cluster.go_back(3)
    assert cluster.in_force() == FORMER


def test_the_value_of_a_command_survives_the_upgrade_and_the_way_back(cluster):
    cluster.configure({KEEP: 60_000})
    cluster.upgrade(1, 2, 3)
    assert cluster.in_force() == (60_000, "stable")
    assert cluster.differences()[1] == {KEEP: (10_000, 60_000)}
    cluster.go_back(1, 2, 3)
    assert cluster.in_force() == (60_000, "delivery")


@pytest.mark.parametrize("earlier", [{}, {KEEP: 60_000, ANSWER: "stable"}])
def test_a_command_can_restore_the_former_values(cluster, earlier):
    if earlier:
        cluster.configure(earlier)
    cluster.upgrade(1, 2, 3)
    cluster.configure({KEEP: 0, ANSWER: "delivery"})
    cluster.upgrade(1, 2, 3)
    assert cluster.in_force() == FORMER


def test_one_file_that_sets_a_value_keeps_it(cluster):
    cluster.upgrade(1, named={KEEP: 0})
    cluster.upgrade(2, 3)
    assert (cluster.in_force(), cluster.differences()) == ((0, "stable"), {})


def test_lines_that_repeat_the_defaults_can_be_deleted_during_the_upgrade(cluster):
    for node in (1, 2, 3):
        cluster[node].config = cluster[node].config._with_settings(Settings())
        cluster.restart_as(node, former=True)
    for node in (1, 2, 3):
        cluster.upgrade(node)
        assert (cluster.in_force(), cluster.differences()) == (DEFAULTS, {})


def test_a_value_in_all_files_replaces_that_of_a_command(cluster):
    cluster.configure({KEEP: 60_000})
    cluster.upgrade(1, 2, 3, named={KEEP: 10_000})
    assert cluster.in_force() == DEFAULTS


@pytest.mark.parametrize("data", [b"", b"\xc1", b"\x05", b"\x92\xa1x\xc0", b"\x92\xff\xc0"])
def test_unreadable_defaults_are_ignored(data):
    assert defaults_of(Entry(Member(1, 1), NO_RING, 1, {FILE_DEFAULTS: data})) == {}


def test_the_defaults_come_when_the_last_node_of_0_6_0_is_removed(cluster):
    cluster.upgrade(1, 2)
    cluster.crash(3)
    cluster.run_until(lambda: cluster[1].view.nodes == (1, 2), 20, "a view")
    replies = []
    cluster[1]._to_session = replies.append
    cluster[1].request(SESSION, 1, "nodes", "remove", {"node": 3})
    cluster.advance(5)
    assert replies[0].ok, replies
    assert [cluster[node].core.config._settings for node in (1, 2)] == [Settings()] * 2
