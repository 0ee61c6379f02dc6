"""The image of the Containerfile, in the pods of the Kubernetes example. The tests share one cluster."""

import contextlib
import re
import signal
from pathlib import Path

import pytest

from tests.packages.kubernetes import Cluster
from tests.packages.support import IMPORT_EVERY_MODULE, MANIFEST, PACKAGES, commands_of
from tests.waiting import until

pytestmark = [pytest.mark.long, pytest.mark.timing, pytest.mark.live, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def cluster(image, tmp_path_factory):
    """It begins as every new one: the pods run before any name is known."""
    with contextlib.ExitStack() as stack:
        cluster = Cluster(image, [4], tmp_path_factory.mktemp("pods"), stack)
        cluster.shell(commands_of("kubernetes.md", "Start").splitlines()[0])
        cluster.apply(MANIFEST)
        pods = [cluster.start(ordinal) for ordinal in range(3)]
        until(lambda: all("cannot be resolved" in pod.main.log.read_text() for pod in pods), "the warnings")
        cluster.wait("liveness")
        assert not any(pod.main.probe("readiness") for pod in pods)
        cluster.publish()
        cluster.wait("readiness")
        yield cluster


def fence(pod):
    """Take the lock in this pod."""
    done = pod.main.exec("dlm", "run", "--wait=60", "--on-lost=ignore", "job", "--", "printenv", "DLM_FENCE")
    assert done.stdout, done.stderr
    return int(done.stdout)


def test_every_module_imports_in_the_image(cluster):
    done = cluster.pods[0].main.exec("python3", "-c", IMPORT_EVERY_MODULE, *PACKAGES)
    assert done.returncode == 0, done.stderr
    assert "vsync.metrics.server" in done.stdout.split()


def test_the_bytecode_in_the_image_is_valid(cluster):
    """The image's user cannot replace it, so every command and health check would compile the source again."""
    done = cluster.pods[0].main.exec("python3", "-v", "-c", "import vsync.daemon, dlm.plugin")
    assert done.returncode == 0, done.stderr
    loaded = re.findall(r"(?m)^# code object from '?(/opt/vsync/[^'\n]+)", done.stderr)
    assert {Path(each).suffix for each in loaded} == {".pyc"}


def test_init_and_join_work_in_the_image(cluster):
    script = """
        mkdir /run/vsync/trial && cd /run/vsync/trial
        trap 'for node in a b; do kill -9 $(cat $node/state/lock); done' EXIT
        vsync init --dir a --name a --address 127.0.0.1:7500 > invitations
        tail -n 1 invitations | vsync join --dir b --name b --address 127.0.0.1:7510
    """
    done = cluster.pods[0].main.exec("sh", "-ec", script)
    assert done.returncode == 0, done.stderr
    assert "one of 2 members" in done.stderr


def test_the_exporter_has_neither_the_key_nor_the_rights_of_the_daemon(cluster, image):
    pod = cluster.pods[0]
    assert image.config["User"] == "{runAsUser}:{runAsGroup}".format(**pod.spec["securityContext"])
    has_secrets = "sh", "-c", "printenv VSYNC_SECRET; ls /var/lib/vsync"
    assert "vsync-0" in pod.main.exec(*has_secrets).stdout
    assert not pod.sidecars[0].exec(*has_secrets).stdout
    assert "root" in pod.sidecars[0].exec("vsync", "drain").stderr


def test_a_pod_drains_before_it_stops_and_returns_at_another_address(cluster):
    pod, before = cluster.pods[2], fence(cluster.pods[2])
    work = "touch /run/vsync/busy; while [ -e /run/vsync/busy ]; do sleep 0.1; done"
    options = "--wait=60", "--on-lost=ignore", "--no-keep"  # a drain does not wait for a kept lock
    pod.main.spawn("holder.log", "dlm", "run", *options, "job", "--", "sh", "-c", work)
    until((pod.volumes["run"] / "busy").exists, "the holder")
    hook = pod.pre_stop()
    until(lambda: "holds 'job'" in (pod.folder / "pre-stop.log").read_text(), "the drain")
    until(lambda: not pod.main.probe("readiness") and pod.main.probe("liveness"), "a live pod that is not ready")
    assert hook.poll() is None
    (pod.volumes["run"] / "busy").unlink()
    assert hook.wait(60) == 0
    pod.terminate()
    pod = cluster.start(2)
    cluster.wait("liveness")
    meanwhile = fence(cluster.pods[0])  # the name still leads to the former address
    assert not pod.main.probe("readiness")
    cluster.publish()
    cluster.wait("readiness")
    assert before < meanwhile < fence(pod)


def test_a_pod_vanishes_with_its_machine(cluster):
    before = fence(cluster.pods[0])
    cluster.pods[0].vanish()
    cluster.start(0)
    cluster.publish()
    cluster.wait("readiness")
    assert fence(cluster.pods[0]) > before


def test_two_pods_return_each_at_the_address_of_the_other(cluster):
    one, two = cluster.pods[1], cluster.pods[2]
    before = fence(one)
    one.terminate()
    two.terminate()
    cluster.start(1, two.place)
    cluster.start(2, one.place)
    cluster.wait("liveness")
    cluster.publish()
    cluster.wait("readiness")
    assert before < fence(cluster.pods[1]) < fence(cluster.pods[2])


def test_a_killed_container_starts_again_in_its_pod(cluster):
    """It finds its old socket, and has the same process id as before."""
    pod, before = cluster.pods[1], fence(cluster.pods[1])
    pod.main.stop(signal.SIGKILL)
    pod.main.start()
    cluster.wait("readiness")
    assert fence(pod) > before


def test_further_pods_have_no_vote_and_can_be_scaled_down_together(cluster):
    for ordinal in (3, 4):
        cluster.start(ordinal)
    cluster.publish()
    cluster.wait("readiness")
    before = fence(cluster.pods[4])
    assert cluster.voters() == ["vsync-0", "vsync-1", "vsync-2"]
    cluster.delete(3, 4)
    del cluster.pods[3], cluster.pods[4]
    assert fence(cluster.pods[0]) > before


def test_workers_take_turns_until_their_key_is_revoked(cluster):
    def working(container):
        if container.process.poll() is not None:  # a kubelet starts it again
            container.start()
        return [int(each) for each in re.findall(r"working with fence (\d+)\n", container.log.read_text())]

    cluster.follow("Programs")
    first = cluster.start_worker()
    before = until(lambda: working(first), "the first worker")
    second = cluster.start_worker()
    node = cluster.pods[0].main
    until(lambda: working(second) or second.pod.address in node.exec("dlm", "show", "worker").stdout, "its request")
    first.stop()
    assert until(lambda: working(second), "the second worker") > before
    cluster.shell("kubectl exec vsync-0 -- vsync clients revoke worker")
    assert second.process.wait(60) != 0
