"""Real daemons and cluster keys: a node with another key stays outside, and both sides say why."""

from __future__ import annotations

import pytest

from tests.live.commands import vsync
from tests.live.helpers import log_lines, run, status, works
from tests.timers import LiveCluster
from tests.waiting import until
from vsync.testing.local_cluster import KEY_FILE
from vsync.transport.cluster_key import create_key_file

pytestmark = [pytest.mark.live, pytest.mark.long]


def link_to_c(cluster):
    return status(cluster, "a")["transport"]["links"][1]["state"]


@pytest.mark.parametrize("kind", ["zmq", "udp"])
def test_a_node_with_another_key_stays_outside_until_it_has_the_right_one(kind: str) -> None:
    with LiveCluster(3, settings={"transport": kind}) as cluster:
        c = cluster["c"]
        good = c.config.read_text()
        until(lambda: link_to_c(cluster) == "up", "c answers a ping")
        cluster.leave("c")
        cluster.wait_view("ab")
        create_key_file(cluster.folder / "other.key")
        assert f'key = "{KEY_FILE}"' in good
        c.config.write_text(good.replace(f'key = "{KEY_FILE}"', 'key = "other.key"'))
        cluster.restart("c")
        for name in "abc":
            until(lambda name=name: log_lines(cluster[name], "_refused"), f"{name} says why")
        for name, other in (("a", c), ("c", cluster["a"])):
            said = f"Refused node {other.id} at {other.address}: "
            until(lambda said=said, name=name: said in vsync(cluster, name, "status").stdout, f"{name} says who")
        view = until(lambda: status(cluster, "c")["view"], "c is in a ring of its own")
        assert [member["name"] for member in view["members"]] == ["c"]
        assert not view["primary"]
        cluster.wait_view("ab")
        until(lambda: link_to_c(cluster) == "down", "a has missed its pings, which are two seconds apart")
        cluster.leave("c")
        c.config.write_text(good)
        cluster.restart("c")
        cluster.wait_view("abc")
        works(cluster)


@pytest.mark.parametrize("kind", ["zmq", "udp"])
def test_a_dead_process_is_known_by_its_connection(kind: str) -> None:
    """kill -9: no timer has to run out before the others form a ring."""
    with LiveCluster(3, settings={"transport": kind}) as cluster:
        for victim in "cab":
            rest = [name for name in cluster.names if name != victim]
            cluster.kill(victim)
            cluster.wait_view(rest)
            for name in rest:
                change = status(cluster, name)["ring"]["last_change"]
                assert "the connection to a member broke" in change["reason"]
                assert "token lost" not in change["reason"]
            cluster.restart(victim)
            cluster.wait_view(cluster.names)
        works(cluster)


def test_a_key_file_that_others_can_read_is_refused() -> None:
    cluster = LiveCluster(1)
    try:
        (cluster.folder / KEY_FILE).chmod(0o644)
        done = run("vsync.daemon", "--config", cluster["a"].config)
        assert done.returncode == 1
        assert "cluster.key: key file" in done.stderr
        assert "chmod 600" in done.stderr
        assert done.stderr.count("\n") == 1
    finally:
        cluster.close()
