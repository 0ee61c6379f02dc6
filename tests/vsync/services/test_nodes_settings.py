"""Settings that all nodes need alike: how a cluster agrees on them, and changes them."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SESSION
from vsync.ring.state_record import StateRecord
from vsync.types.node_list import NodeList, Peer
from vsync.types.settings import QuorumConfig, Settings
from vsync.types.timing import Timing

DEFAULT = Settings(Timing(keep=0), QuorumConfig(), "delivery")
SHORT, LONG = 2_000_000, 5_000_000


class Cluster(SimCluster):
    """With files that differ, and requests of an operator."""

    def file(self, node: int, lease: int | None = None, **quorum: Any) -> None:
        """What the node's file says from its next start on."""
        config = self[node].config
        timing = replace(config.timing, lease=lease or config.timing.lease)
        self[node].config = replace(config, timing=timing, quorum=replace(config.quorum, **quorum))

    def restart(self, node: int) -> None:
        self.crash(node)
        super().restart(node)

    def together(self) -> None:
        everybody = tuple(sorted(self.nodes))
        self.run_until(
            lambda: all(node.core.view and node.core.view.nodes == everybody for node in self), 20, "a common view"
        )

    def configure(self, node: int, values: dict[str, Any]) -> Any:
        """The reply to an operator's change: a code if it is refused."""
        replies: list[Any] = []
        host = self[node]
        host._to_session = lambda reply: replies.append(reply)  # type: ignore[method-assign]
        host.request(SESSION, 1, "nodes", "configure", {"settings": values})
        self.run_until(lambda: replies, 20, "a reply")
        return replies[0].data if replies[0].ok else replies[0].data["code"]

    def in_force(self, what: Callable[[Settings], Any]) -> set[Any]:
        return {what(node.core.engine.config._settings) for node in self}


def lease(settings: Settings) -> int:
    return settings.timing.lease


def policy(settings: Settings) -> str:
    return settings.quorum.policy


def test_keys_are_those_of_the_file() -> None:
    keys = DEFAULT.by_key()
    assert keys["timing.lease_ms"] == 2000
    assert keys["quorum.policy"] == "majority"
    assert DEFAULT.changed({"timing.lease_ms": 2500.5}).timing.lease == 2_500_500
    assert Settings.decode(DEFAULT.encode()) == DEFAULT


@pytest.mark.parametrize(
    ("values", "said"),
    [
        ({"timing.lease": 3000}, "no setting 'timing.lease'"),
        ({"timing.lease_ms": "3 s"}, "must be a number of milliseconds"),
        ({"timing.lease_ms": True}, "must be a number of milliseconds"),
        ({"timing.lease_ms": 100}, "lease"),
        ({"timing.lease_ms": float("inf")}, "between 1 and 3600000"),
        ({"timing.lease_ms": float("nan")}, "between 1 and 3600000"),
        ({"timing.lease_ms": 1e30}, "between 1 and 3600000"),
        ({"timing.join_ms": 0.001}, "between 1 and 3600000"),
        ({"quorum.policy": "all"}, "must be one of majority"),
        ({"quorum.wait_for_all": 1}, "must be true or false"),
    ],
)
def test_what_does_not_fit_is_refused(values: dict[str, Any], said: str) -> None:
    with pytest.raises(ValueError, match=said):
        DEFAULT.changed(values)


def test_a_node_list_without_settings_is_as_in_former_releases() -> None:
    old = NodeList(1, (Peer(1, "a", ("a:1",)),), (0,))
    assert old.packed == b"\x93\x01\x91\x95\x01\xa1a\x91\xa3a:1\x01\x00\x90"
    new = replace(old, settings=DEFAULT, files=DEFAULT)
    assert NodeList.unpack(new.packed) == new
    assert StateRecord.decode(StateRecord(7, node_list=new).encode()).node_list == new


def test_the_shortest_lease_is_agreed_on() -> None:
    with Cluster(3) as cluster:
        cluster.file(3, LONG)
        cluster.restart(3)
        cluster.together()
        assert cluster.in_force(lease) == {SHORT}


def test_one_file_that_differs_changes_nothing() -> None:
    with Cluster(3) as cluster:
        cluster.together()
        cluster.file(2, LONG, policy="last_man_standing")
        cluster.restart(2)
        cluster.together()
        assert cluster.in_force(lease) == {SHORT}
        assert cluster[1].core.view.primary
        rows = cluster[1].core.status()["services"]["nodes"]["settings"]
        assert [(row["name"], row["key"]) for row in rows] == [
            ("n2", "timing.lease_ms"),
            ("n2", "quorum.policy"),
        ]


def test_all_nodes_begin_anew_with_another_policy_after_most_disks_are_lost() -> None:
    """By the new policy the last disk would be enough, but that counts only when all nodes are there."""
    with Cluster(3) as cluster:
        cluster.together()
        cluster.crash(2)
        cluster.run_until(lambda: cluster[1].core.view.nodes == (1, 3), 20, "a view without 2")
        cluster.advance(1)
        cluster.crash(1)
        cluster[2].start()
        cluster.run_until(lambda: cluster[3].core.view.nodes == (2, 3), 20, "a view without 1")
        cluster.advance(1)
        for node in (2, 3):
            cluster.crash(node)
            cluster[node].lose_disk()
        for node in (1, 2, 3):
            cluster.file(node, policy="last_man_standing", auto_tie_breaker=True)
            cluster[node].start()
            cluster.advance(3)
            assert cluster[1].core.view.primary == (node == 3)
        assert cluster.checkers.quorum.chain[-1] == cluster[1].core.view.id


def test_the_same_change_in_all_files_counts() -> None:
    with Cluster(3) as cluster:
        cluster.together()
        for node in (1, 2, 3):
            assert cluster.in_force(lease) == {SHORT}
            cluster.file(node, LONG)
            cluster.restart(node)
            cluster.together()
        assert cluster.in_force(lease) == {LONG}


def test_an_operator_changes_them_for_all_nodes() -> None:
    with Cluster(3) as cluster:
        cluster.together()
        answer = cluster.configure(1, {"timing.lease_ms": LONG // 1000, "quorum.policy": "last_man_standing"})
        assert answer["settings"]["timing.lease_ms"] == LONG // 1000
        cluster.run_until(lambda: cluster.in_force(lease) == {LONG}, 0.01, "the next rotation of the token")
        assert cluster.in_force(policy) == {"last_man_standing"}
        cluster.restart(2)  # its file has the former values
        cluster.together()
        assert cluster.in_force(lease) == {LONG}


def test_the_policy_changes_only_while_all_are_there() -> None:
    with Cluster(3) as cluster:
        cluster.together()
        cluster.crash(3)
        cluster.run_until(lambda: cluster[1].core.view.nodes == (1, 2), 20, "a view of two")
        assert cluster.configure(1, {"quorum.policy": "last_man_standing"}) == "invalid"
        assert cluster.configure(1, {"timing.lease_ms": LONG // 1000})["agreed"]
        SimCluster.restart(cluster, 3)
        cluster.together()
        assert cluster.in_force(lease) == {LONG}
