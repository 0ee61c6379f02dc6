"""The Compose file under a real Docker engine. The tests are steps in the life of one project."""

import json
import re
import time

import pytest

from tests.packages.support import commands_of
from tests.platforms.compose import NODES, REPLICAS, Project, container
from tests.platforms.docker import docker_engine
from tests.platforms.images import CURRENT, RELEASED
from tests.platforms.rig import remains
from tests.platforms.verdict import witnessed

pytestmark = [pytest.mark.long, pytest.mark.timing, pytest.mark.live, pytest.mark.timeout(900)]

IDLE_S = 60
MAX_IDLE_SHARE = 0.05  #: of one core
OUTAGE_S = 20  #: a command that does not wait for its nodes exits several times within this time


@pytest.fixture(scope="module")
def project(images, tmp_path_factory):
    """It has run the commands of the manual, which also build the image."""
    with docker_engine(tmp_path_factory.mktemp("compose")) as rig:
        rig.run(f"docker load -i {images.archive}; docker image rm {CURRENT}")
        project = Project(rig)
        project.check_out(images.current)
        project.follow(commands_of("deploy.md", "Docker Compose"))
        yield project


def test_after_the_first_start_one_replica_works_and_another_up_changes_nothing(project):
    before = project.holder(), project.client_key()
    project.up()
    assert (project.holder(), project.client_key()) == before


def test_the_application_has_neither_the_secret_nor_operator_rights(project):
    secret = project.run_in("node1", "printenv VSYNC_SECRET").strip()
    assert secret not in project.run_in("app-1", "printenv")
    assert secret not in project.run("docker compose logs")
    (row,) = json.loads(project.run_in("node2", "vsync clients ls --json"))["clients"]
    assert (row["name"], row["uid"], row["operator"]) == ("app", 10001, False)


def test_an_idle_node_with_its_health_check_needs_at_most_a_twentieth_of_a_core(project):
    def measure(node):
        return project.cpu_seconds(node), time.monotonic()

    project.wait_until_healthy()
    checks, before = project.inspect("node1")["State"]["Health"]["Log"], list(map(measure, NODES))
    time.sleep(IDLE_S)
    after = list(map(measure, NODES))
    shares = [(used - was) / (now - then) for (was, then), (used, now) in zip(before, after, strict=True)]
    print("share of a core:", *(f"{each:.1%}" for each in shares))
    assert project.inspect("node1")["State"]["Health"]["Log"] != checks
    assert max(shares) <= MAX_IDLE_SHARE


def test_the_other_replica_takes_over(project):
    first, fence = project.holder()
    project.run(f"docker stop {container(first)}")
    assert project.holder(after=fence)[0] != first
    project.up()


def test_a_rolling_update_suspends_no_lock(project):
    before = project.holder()
    project.rig.run(f"docker build -t {CURRENT} -", text=f"FROM {CURRENT}\nLABEL changed=yes\n")
    with witnessed(project):
        project.update_nodes()
    assert project.holder() == before
    project.up()


def test_work_continues_while_a_killed_node_is_down(project):
    """It then finds its old socket, and has the same process id as before."""
    with witnessed(project, may_suspend=True, victim="node2") as witnesses:
        project.run("docker compose kill node2")
        witnesses.wait_for_work()
        project.up()


def test_a_node_that_has_lost_its_volume_joins_again(project):
    key = project.client_key()
    with witnessed(project, may_suspend=True, victim="node1"):
        project.run(
            "docker compose kill node1; docker compose rm -f node1 client-key; docker volume rm vsync_node1"
        )
        project.up()
    assert "cluster_joined" in project.log("node1")
    assert project.client_key() == key


def test_all_nodes_stop_and_return_at_other_addresses_while_the_application_waits(project):
    def address(node):
        return project.inspect(node)["NetworkSettings"]["Networks"]["vsync_default"]["IPAddress"]

    def restarts():
        return sum(project.inspect(each)["RestartCount"] for each in REPLICAS)

    (_, fence), before, addresses = project.holder(), restarts(), {node: address(node) for node in NODES}
    with witnessed(project, may_suspend=True) as witnesses:
        project.run(f"docker compose stop {' '.join(NODES)}")
        assert [project.inspect(node)["State"]["ExitCode"] for node in NODES] == [0] * 3
        witnesses.wait_for_suspension()
        remains(lambda: restarts() <= before + 1, "only the holder exits, and only once", OUTAGE_S)
        for node in sorted(NODES, key=addresses.get, reverse=True):  # each gets the lowest free address
            project.run(f"docker start {container(node)}")
        assert {node: address(node) for node in NODES} != addresses
    project.holder(after=fence)
    assert restarts() == before + 1


def test_down_and_up_keeps_the_key(project):
    (_, fence), key = project.holder(), project.client_key()
    project.run("docker compose down")
    project.up()
    project.holder(after=fence)
    assert project.client_key() == key


def test_a_lost_client_key_is_replaced(project):
    (_, fence), key = project.holder(), project.client_key()
    project.run("docker compose rm --stop -f app client-key; docker volume rm vsync_client-key")
    project.up()
    project.holder(after=fence)
    assert project.client_key() != key


def test_the_upgrade_from_the_last_release_suspends_no_lock(project, images):
    def versions():
        return {re.search(r"\d\S+", project.run_in(node, "vsync --version"))[0] for node in NODES}

    project.run("docker compose down --volumes; rm -r $HOME/clone")
    project.check_out(images.released)
    project.follow(commands_of("deploy.md", "Docker Compose"))
    before = project.holder()
    assert versions() == {RELEASED.removeprefix("vsync:")}
    with witnessed(project):
        project.check_out(images.current)
        project.update_nodes()
    assert versions() == {CURRENT.removeprefix("vsync:")}
    assert project.holder() == before
    project.up()
    project.holder(after=before[1])
