"""The Compose file, as Compose resolves it, on the image of the Containerfile. The tests share one project."""

import contextlib
import json
import os
import re
import shutil
import signal

import pytest

from tests.packages.compose import PLACES, Project
from tests.packages.support import TOOLS, commands_of, run
from tests.waiting import until
from vsync.testing.network_namespaces import Network

pytestmark = [pytest.mark.long, pytest.mark.timing, pytest.mark.live, pytest.mark.timeout(600)]

NODES = ["node1", "node2", "node3"]


@pytest.fixture(scope="module")
def project(tool, source, image, tmp_path_factory):
    """It has run the commands of the manual."""
    for program in ("docker-compose", "bwrap", "dnsmasq", "openssl", "pgrep"):
        tool(program)
    script = 'docker() { [ "$*" = "compose up" ]; docker-compose config --format json; }\n'
    script += commands_of("deploy.md", "Docker Compose")
    config = json.loads(run("sh", "-ec", script, cwd=source, env={"PATH": TOOLS, "HOME": str(source.parent)}))
    network = Network(f"vc{os.getpid()}", "10.246", ["dns", *PLACES])
    with contextlib.ExitStack() as stack:
        stack.callback(os.umask, os.umask(0o022))
        stack.callback(network.remove)
        network.make()
        project = Project(config, image, network, tmp_path_factory.mktemp("compose"), stack)
        up(project)
        yield project


def up(project):
    """Run ``docker compose up``, and wait until all nodes are voters in one view."""

    def is_complete():
        done = project["node1"].exec("vsync", "nodes", "--json")
        rows = json.loads(done.stdout)["nodes"] if done.stdout else []
        found = sorted((row["name"], row["addresses"], row["votes"], row["state"]) for row in rows)
        return found == [(name, [f"{name}:7410"], 1, "member") for name in NODES]

    project.up()
    for name in NODES:
        project[name].wait_until_healthy()
    until(is_complete, "three voters")


def holder(project):
    """Wait until a replica of the application works, and return it with its fencing token."""

    def working():
        for replica in project.replicas["app"]:
            if replica.process.poll() is not None:
                assert replica.spec["restart"] == "unless-stopped"
                replica.start()
        logs = {replica: replica.log.read_text() for replica in project.replicas["app"]}
        return [(each, int(fence)) for each, log in logs.items() for fence in re.findall(r"fence (\d+)\n", log)]

    (only,) = until(working, "the application")
    return only


def fence_through(project, node):
    """Take another lock with the application's key, as a remote client of this node."""
    command = "dlm", "run", f"--url=vsync://{node}", "--wait=60", "--on-lost=ignore", "job", "--"
    done = project.replicas["app"][0].exec(*command, "printenv", "DLM_FENCE")
    assert done.stdout, done.stderr
    return int(done.stdout)


def key(project):
    return (project.volume("client-key") / "app.key").read_text()


def test_one_replica_works_and_the_other_takes_over(project):
    first, fence = holder(project)
    first.stop()
    second, next_fence = holder(project)
    assert second is not first
    assert next_fence > fence


def test_the_application_has_neither_the_secret_nor_operator_rights(project):
    assert "VSYNC_SECRET" not in project.replicas["app"][0].env
    (row,) = json.loads(project["node2"].exec("vsync", "clients", "ls", "--json").stdout)["clients"]
    assert (row["name"], row["uid"], row["operator"]) == ("app", 10001, False)
    secret = project["node1"].env["VSYNC_SECRET"]
    assert not [log for log in project.folder.glob("*/*.log") if secret in log.read_text()]


def test_another_up_changes_nothing(project):
    before = key(project), holder(project)
    up(project)
    assert (key(project), holder(project)) == before


def test_a_recreated_node_returns_at_a_new_address(project):
    before, place = holder(project), project["node1"].place
    assert project.remove("node1") == [0]
    up(project)
    assert project["node1"].place != place
    assert fence_through(project, "node1") > before[1]
    assert holder(project) == before


def test_down_and_up_with_all_addresses_exchanged(project):
    (_, fence), first_key = holder(project), key(project)
    nodes = [name for name in project.start_order if name in NODES]
    places = [project[name].place for name in nodes]
    codes = project.down()
    assert [codes[name] for name in NODES] == [[0]] * 3
    project.free_places = [*places[1:], places[0], *sorted(set(PLACES) - set(places))]
    up(project)
    assert [project[name].place for name in nodes] == [*places[1:], places[0]]
    assert holder(project)[1] > fence
    assert key(project) == first_key


def test_a_node_that_has_lost_its_volume_joins_again(project):
    (_, fence), first_key = holder(project), key(project)
    project.remove("client-key")  # it also uses the volume
    project.remove("node1", signal.SIGKILL)
    shutil.rmtree(project.volume("node1"))
    up(project)
    assert "cluster_joined" in project["node1"].log.read_text()
    assert fence_through(project, "node1") > fence
    assert key(project) == first_key


def test_a_lost_client_key_is_replaced(project):
    (_, fence), first_key = holder(project), key(project)
    for service in ("app", "client-key"):
        project.remove(service)
    shutil.rmtree(project.volume("client-key"))
    up(project)
    assert key(project) != first_key
    assert holder(project)[1] > fence
