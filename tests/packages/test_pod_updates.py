"""The pods of the Kubernetes example are replaced while a worker holds a lock. Each test has its own cluster."""

import contextlib
import json
import re
import time
from dataclasses import replace

import pytest

from tests.packages.kubernetes import Cluster
from tests.packages.support import CONVERSION, MANIFEST, commands_of, run
from tests.released.cluster import FIFTH, LAST, Package, version_of
from tests.waiting import until

pytestmark = [pytest.mark.long, pytest.mark.timing, pytest.mark.live, pytest.mark.timeout(900)]

STATIC_MANIFEST = FIFTH / "shipped/vsync.yaml"
DNS_CACHE_S = 30  #: of CoreDNS, as kubeadm configures it
#: Unlike ``dlm run``, it waits out a suspension.
PATIENT_HOLDER = """
import dlm, time

with dlm.Client() as locks, locks.lock("patient") as held:
    while held.wait_valid():
        print(held.fence, flush=True)
        time.sleep(0.2)
"""


@pytest.fixture
def new_cluster(image, tmp_path):
    with contextlib.ExitStack() as stack:
        yield lambda *versions, replicas=None: Cluster(image, versions, tmp_path, stack, replicas)


@contextlib.contextmanager
def uninterrupted_worker(cluster):
    """``dlm run`` exits if its lock is lost, or even suspended."""

    def holders():
        return cluster.pods[0].main.exec("dlm", "show", "worker").stdout

    worker = cluster.start_worker()
    until(lambda: "working with fence" in worker.log.read_text() or worker.process.poll() is not None, "the worker")
    yield worker
    until(lambda: "worker@" in holders() or worker.process.poll() is not None, "the worker's lock")
    assert worker.process.poll() is None, worker.log.read_text()


def assert_healthy(cluster):
    voters = cluster.voters()
    assert len(voters) == len(set(voters)) == 3
    done = cluster.pods[0].main.exec("vsync", "check", "--json")
    assert not [each for each in json.loads(done.stdout)["findings"] if each["level"] == "critical"]


@pytest.mark.parametrize(("versions", "replicas"), [([6], 3), ([6, 4], 4)], ids=["ipv6", "dual_stack_and_standby"])
def test_a_rolling_update_in_which_a_pod_loses_its_volume(new_cluster, versions, replicas):
    cluster = new_cluster(*versions, replicas=replicas)
    cluster.follow("Start")
    cluster.follow("Programs")
    with uninterrupted_worker(cluster):
        cluster.roll(while_absent=lambda ordinal: ordinal == 1 and cluster.delete_claim(ordinal))
    assert_healthy(cluster)


def test_the_name_server_of_one_node_lags(new_cluster):
    """Until its cache expires, only one of the two other nodes reaches the new pod."""
    cluster = new_cluster(4)
    cluster.follow("Start")
    cluster.follow("Programs")
    (spec,) = cluster.objects["Deployment", "worker"]["spec"]["template"]["spec"]["containers"]
    spec["env"].append({"name": "VSYNC_URL", "value": "vsync://vsync-0.vsync,vsync?order=listed"})
    hosts = cluster.pods[0].folder / "hosts"
    fresh = hosts.read_text()
    with uninterrupted_worker(cluster):
        hosts.write_text(f"{fresh}{cluster.pods[2].address} vsync-2.vsync\n")
        cluster.delete(2)
        pod = cluster.start(2)
        cluster.publish()
        cluster.wait("liveness")
        expiry = time.monotonic() + DNS_CACHE_S
        until(lambda: time.monotonic() > expiry, "the expiry of the cache")
        hosts.write_text(fresh)
        cluster.wait("readiness")
    assert pod.main.spec["readinessProbe"]["initialDelaySeconds"] > DNS_CACHE_S


def test_all_pods_are_deleted_together(new_cluster):
    cluster = new_cluster(6)
    cluster.follow("Start")
    cluster.follow("Programs")
    cluster.objects["Deployment", "worker"]["spec"]["template"]["spec"]["containers"][0]["command"] = [
        "python3", "-c", PATIENT_HOLDER,
    ]  # fmt: skip
    worker = cluster.start_worker()

    def fences():
        assert worker.process.poll() is None, worker.log.read_text()
        return re.findall(r"(?m)^(\d+)\n", worker.log.read_text())

    until(fences, "the lock")
    cluster.delete(0, 1, 2)
    cluster.start_all()
    until(lambda: worker.pod.address in cluster.pods[0].main.exec("dlm", "show", "patient").stdout, "its return")
    count = len(fences())
    until(lambda: len(fences()) > count, "a valid lock")
    assert len(set(fences())) == 1


def test_two_empty_volumes_and_a_pod_without_an_address_found_no_second_cluster(new_cluster):
    """DNS does not list the only member, and with a further pod there are three new hosts."""
    cluster = new_cluster(4)
    cluster.follow("Start")
    cluster.delete(0, 1, 2)
    cluster.delete_claim(1)
    cluster.delete_claim(2)
    pods = [cluster.start(ordinal) for ordinal in (1, 2, 3)]
    cluster.publish()
    until(
        lambda: all("vsync-0.vsync:7410 cannot be resolved" in pod.main.log.read_text() for pod in pods), "the wait"
    )
    assert not any("cluster_founded" in pod.main.log.read_text() for pod in pods)


def test_an_installation_of_the_static_manifest_is_converted(new_cluster, image, made_once, tool):
    """Its pods run the last release, because the release that shipped it forms no ring with this one."""
    cluster = new_cluster(4)
    former = made_once(LAST.name, lambda folder: Package.install(LAST, folder))
    run("cp", "--archive", former.modules, image.root / "opt/former")
    config = image.config | {"Env": [*image.config["Env"], "PYTHONPATH=/opt/former"]}
    cluster.images["vsync:0.4.0"] = replace(image, config=config)
    cluster.shell("""
        mkdir -p secrets/vsync secrets/worker && touch secrets/vsync/empty.toml
        vsync keygen -o secrets/vsync/cluster.key
        vsync clients add worker --user 10001 -c secrets/vsync/empty.toml -o secrets/worker/worker.key
    """)
    cluster.apply(STATIC_MANIFEST)
    cluster.apply(MANIFEST.with_name("worker.yaml"))
    cluster.start_all()
    assert version_of(LAST) in cluster.pods[0].main.exec("vsync", "--version").stdout

    def replace_pod(manifest, has_volume):
        cluster.apply(manifest)
        cluster.delete(2)
        if not has_volume:
            cluster.delete_claim(2)
        pod = cluster.start(2)
        cluster.publish()
        return pod.main

    with uninterrupted_worker(cluster):
        cluster.shell(commands_of("kubernetes.md", "Start").splitlines()[0])  # too early: without vsync adopt
        stuck = replace_pod(MANIFEST, has_volume=True)
        until(lambda: "waiting_for_cluster" in stuck.log.read_text(), "the wait")
        assert not stuck.probe("readiness")
        replace_pod(STATIC_MANIFEST, has_volume=False)
        cluster.wait("readiness")

        cluster.follow(*CONVERSION)
        replace_pod(MANIFEST, has_volume=False)  # autopilot admits it
        cluster.wait("readiness")
    assert_healthy(cluster)
