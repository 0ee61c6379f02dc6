"""Checks at other nodes report changes to the files of a running daemon, and a deleted socket comes back."""

import contextlib
import re
import shutil

import pytest

import dlm
import vsync
from tests.timers import LiveCluster
from tests.waiting import until
from vsync.monitoring.health import findings
from vsync.transport.cluster_key import create_key_file

pytestmark = [pytest.mark.live, pytest.mark.long]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    key = tmp_path_factory.mktemp("key") / "cluster.key"
    create_key_file(key)
    with LiveCluster(2, settings={"key": str(key)}) as running:
        running.wait_view("ab")
        yield running


def causes(cluster, check="configuration"):
    """What a says, also about b."""
    return [each.cause for each in findings(cluster.status("a")) if each.check == check]


@contextlib.contextmanager
def edited(cluster, change):
    file = cluster["b"].config
    before = file.read_text()
    file.write_text(change(before))
    try:
        yield
    finally:
        file.write_text(before)
        until(lambda: not causes(cluster))


@pytest.mark.parametrize(
    "change",
    [
        lambda text: text + "\npassword = secret word\n",
        lambda text: text.replace("cluster.key", "gone.key"),
        lambda text: text + '\n[dlm.lockspace.x]\nanswer = "secret word"\n',
    ],
    ids=["no TOML", "no key file", "a service refuses"],
)
def test_a_node_that_would_not_start_again_is_a_warning(cluster, change):
    with edited(cluster, change):
        (cause,) = until(lambda: causes(cluster))
        assert cause.startswith("b would fail to restart")
        assert "secret" not in str(cluster.status("a"))


def test_a_change_that_needs_a_restart_is_a_warning(cluster):
    with edited(cluster, lambda text: text.replace("[daemon]", '[daemon]\nrecorder_mb = 3\nlog_level = "error"')):
        expected = "the configuration file of b has changes that are not in effect: daemon.recorder_mb"
        until(lambda: causes(cluster) == [expected])


def test_a_drain_shows_at_other_nodes(cluster):
    with vsync.connect(cluster["b"].url) as operator:
        for on, expected in ((True, ["b is draining and grants no new locks"]), (False, [])):
            operator.channel.call("dlm", "drain", {"on": on}, 90)
            until(lambda expected=expected: causes(cluster, "locks") == expected)


@pytest.mark.parametrize("everything", [False, True])
def test_a_deleted_socket_is_made_anew(cluster, everything):
    path = cluster["b"].socket
    with dlm.connect(cluster["b"].url) as old, old.lock("before") as held:
        if everything:
            shutil.rmtree(f"{path}.pages")
            path.with_name(f"{path.name}.lock").unlink()
        path.unlink()
        until(lambda: cluster.status("b"))
        with dlm.connect(cluster["b"].url) as new:
            assert new.lock("before").locked()
            new.acquire("after", timeout=90).release()
        assert held.wait_valid(90)
    assert path.with_name(f"{path.name}.lock").exists()


def test_another_key_in_the_file_is_named(cluster, tmp_path):
    create_key_file(tmp_path / "other.key")
    with edited(cluster, lambda text: re.sub(r'key = ".*"', f'key = "{tmp_path}/other.key"', text, count=1)):
        expected = "the configuration file of b has changes that are not in effect: the cluster keys"
        until(lambda: causes(cluster) == [expected])


@pytest.mark.timing
def test_a_crash_that_nobody_has_seen_is_named_and_a_restart_is_not():
    with LiveCluster(1) as alone:
        alone.leave("a")
        alone.restart("a")
        alone.wait_view("a")
        assert not causes(alone, "members")
        alone.kill("a")
        alone.restart("a")
        alone.wait_view("a")
        (cause,) = causes(alone, "members")
        assert cause.endswith("is back: its process exited unexpectedly")


@pytest.mark.parametrize("name", ["a", "nobody"])
def test_a_file_that_names_another_node_is_a_warning(cluster, name):
    with edited(cluster, lambda text: re.sub(r"(\[node\]\n)\w+ = .*", rf'\1name = "{name}"', text)):
        (cause,) = until(lambda: causes(cluster))
        assert cause.startswith("b would fail to restart")
