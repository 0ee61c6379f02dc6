"""The image of the Containerfile, in single containers of a real Docker engine."""

import re
import shlex
import sys
from pathlib import Path

import pytest

from tests.packages.support import IMPORT_EVERY_MODULE, PACKAGES, commands_of
from tests.platforms.docker import docker_engine
from tests.platforms.images import AS_PODMAN, CURRENT
from tests.platforms.installation import printed
from tests.platforms.rig import eventually

pytestmark = [pytest.mark.long, pytest.mark.timing, pytest.mark.live, pytest.mark.timeout(900)]

ON_HOST = Path(sys.prefix, "bin")


@pytest.fixture(scope="module")
def rig(images, tmp_path_factory):
    with docker_engine(tmp_path_factory.mktemp("containers")) as rig:
        rig.run(f"docker load -i {images.archive}")
        yield rig


def in_container(rig, *command):
    return rig.run(f"docker run --rm --read-only --tmpfs /tmp --network none {CURRENT} {shlex.join(command)} 2>&1")


def test_the_demo(rig):
    command = commands_of("packages.md", "Container image").splitlines()[1]
    assert "never two holders" in rig.run(AS_PODMAN + command)


def test_the_user_is_that_of_the_manifests(rig):
    assert in_container(rig, "sh", "-c", "id -u; id -g").split() == ["7410", "7410"]


def test_every_module_imports(rig):
    assert (
        "vsync.monitoring.metrics.exporter"
        in in_container(rig, "python3", "-c", IMPORT_EVERY_MODULE, *PACKAGES).split()
    )


def test_the_bytecode_is_complete_and_valid(rig):
    """The image's user cannot write it, so every command and health check would compile the source again."""
    output = in_container(rig, "python3", "-v", "-c", "import vsync.daemon, dlm.plugin, dlm.node.service")
    loaded = [Path(each) for each in re.findall(r"(?m)^# code object from '?(/[^'\n]+)", output)]
    assert {(each.parts[1], each.suffix) for each in loaded} == {("opt", ".pyc"), ("usr", ".pyc")}


def test_init_and_join(rig):
    script = """
        cd /tmp
        vsync init --dir a --name a --address 127.0.0.1:7500 > invitations
        tail -n 1 invitations | vsync join --dir b --name b --address 127.0.0.1:7510
    """
    assert "one of 2 members" in in_container(rig, "sh", "-ec", script)


def test_the_development_node_serves_a_program_on_the_host(rig):
    start, variables = commands_of("getting-started.md", "A development node").split("export", 1)
    rig.run(AS_PODMAN + start)
    eventually(lambda: rig.succeeds("docker exec vsync ls /var/lib/vsync/demo/vsyncd.sock"), "the node")
    assert rig.run(f"{AS_PODMAN}export{variables}{ON_HOST}/dlm run --wait 1m job -- echo held") == "held\n"
    rig.run("docker rm --force vsync")


def test_a_container_uses_the_mounted_socket_also_after_a_restart_of_the_daemon(rig):
    option = printed("deploy.md", "--volume")
    rig.run(f"mkdir /run/vsync; docker run --detach --name program {option} {CURRENT} sleep infinity")
    for _ in range(2):
        rig.start("demo", f"echo $$ > demo.pid; exec {ON_HOST}/vsync demo --dir /run/vsync")
        assert rig.run("docker exec program dlm run --wait 1m job -- echo held") == "held\n"
        rig.run("kill $(cat demo.pid)")
        eventually(lambda: not rig.succeeds("kill -0 $(cat demo.pid)"), "the exit of the daemon")
