"""An upgrade, a rollback, the liveness probe and scaling under real kubelets, with IPv6."""

import json
from functools import partial

import pytest

from tests.platforms.images import CURRENT, RELEASED
from tests.platforms.kubernetes import PODS, started_example
from tests.platforms.rig import eventually
from tests.platforms.verdict import witnessed

pytestmark = [pytest.mark.long, pytest.mark.timing, pytest.mark.live, pytest.mark.timeout(900)]

MANIFEST = "configs/kubernetes/vsync.yaml"
FAILS_IN_SECOND_POD = "sh", "-ec", '[ $POD_NAME != vsync-1 ]; exec "$@"', "sh"  #: the prefix of a command


@pytest.fixture(scope="module")
def cluster(images, tmp_path_factory):
    """It has run the commands of the manual with the manifests of the last release."""
    with started_example(tmp_path_factory.mktemp("changes"), images, images.released, ip_version=6) as cluster:
        yield cluster


def test_the_upgrade_from_the_last_release_suspends_no_lock(cluster, images):
    def images_of_nodes():
        return {pod["spec"]["containers"][0]["image"] for pod in cluster.pods().values()}

    holder = cluster.holder()
    assert images_of_nodes() == {RELEASED}
    with witnessed(cluster):
        cluster.check_out(images.current)
        cluster.update()
    assert images_of_nodes() == {CURRENT}
    assert cluster.holder() == holder
    cluster.wait_until_ready()
    cluster.run("kubectl apply -f configs/kubernetes/worker.yaml; kubectl rollout status deployment/worker")
    cluster.holder(after=holder[1])


def test_a_stuck_update_is_rolled_back_with_a_quorum(cluster):
    def has_mistake(pod):
        return pod["spec"]["containers"][0]["command"][0] == "sh"

    first_word, manifest = "            - vsync\n", cluster.rig.path(MANIFEST).read_text()
    mistake = "".join(first_word.replace("vsync", json.dumps(word)) for word in FAILS_IN_SECOND_POD)
    with witnessed(cluster):
        cluster.run("kubectl apply -f -", manifest.replace(first_word, mistake + first_word))
        eventually(lambda: cluster.restarts().get("vsync-1"), "the crash of the second pod")
        assert [has_mistake(pod) for pod in cluster.pods().values()] == [False, True, True]
        cluster.follow("A stuck update")
        eventually(lambda: not any(map(has_mistake, cluster.pods().values())), "the rollback")
        cluster.wait_until_ready()


def test_only_a_hung_daemon_fails_the_liveness_probe(cluster):
    """The exporter hangs first and longest, so its pod would be the first to restart."""

    def failed_probes(pod):
        events = cluster.get(f"events --field-selector involvedObject.uid={pod['metadata']['uid']}")["items"]
        return [each["reason"] for each in events if "liveness probe" in each["message"].lower()]

    pods = cluster.pods()
    with witnessed(cluster, may_suspend=True, victim="vsync-2.vsync") as witnesses:
        cluster.signal("vsync-1", "metrics", "SIGSTOP")
        cluster.signal("vsync-2", "vsyncd", "SIGSTOP")
        witnesses.wait_for_work()
        assert not cluster.restarts()["vsync-2"], "the witnesses have waited for the hung node"
        eventually(lambda: "Killing" in failed_probes(pods["vsync-2"]), "the kubelet's decision")
        cluster.signal("vsync-2", "vsyncd", "SIGKILL")  # the kubelet would do so after the grace period
        eventually(lambda: cluster.restarts()["vsync-2"], "the restart of the container")
        cluster.signal("vsync-1", "metrics", "SIGCONT")
        cluster.wait_for_voters(PODS)
    assert failed_probes(pods["vsync-0"]) == failed_probes(pods["vsync-1"]) == []
    assert cluster.restarts() == {"vsync-0": 0, "vsync-1": 0, "vsync-2": 1}


def test_a_cluster_that_was_founded_with_five_pods_keeps_its_quorum_while_it_shrinks(cluster):
    """Its founders get random ids, so any three of them vote."""

    def may_continue(removed_pod):
        nodes = cluster.nodes()
        return nodes.get(removed_pod, ("",))[0] == "absent" and list(nodes.values()).count(("member", 1)) == 3

    cluster.run(f"""
        kubectl delete --cascade=foreground -f configs/kubernetes/worker.yaml -f {MANIFEST}
        kubectl delete secret/worker secret/vsync-join; kubectl delete persistentvolumeclaim --all
        sed -i -e 's/replicas: 3/replicas: 5/' -e '/^      affinity:/,/matchLabels/d' {MANIFEST}
    """)
    cluster.follow("Start")
    cluster.follow("Programs")
    eventually(
        lambda: sorted(cluster.nodes().values()) == [("member", 0)] * 2 + [("member", 1)] * 3, "five members"
    )
    print("after the founding:", cluster.nodes())
    with witnessed(cluster):
        for count in (4, 3):
            cluster.run(f"kubectl scale statefulset/vsync --replicas={count}")
            eventually(partial(may_continue, f"vsync-{count}"), "the condition of the manual")
    assert [name for name, row in sorted(cluster.nodes().items()) if row == ("member", 1)] == PODS


def test_two_empty_volumes_and_a_pod_without_an_address_found_no_second_cluster(cluster):
    """DNS does not list the only member, and with a further pod there are three new hosts."""
    disk = cluster.rig.path(cluster.get("persistentvolumeclaim/state-vsync-0")["spec"]["volumeName"])
    claims = " ".join(f"persistentvolumeclaim/state-vsync-{each}" for each in (1, 2, 3))
    cluster.run("kubectl scale statefulset/vsync --replicas=0")
    eventually(lambda: not cluster.pods(), "the end of all pods")
    disk.rename(disk.with_name("detached"))  # a pod gets its address only after its volume
    cluster.run(f"kubectl delete {claims}; kubectl scale statefulset/vsync --replicas=4")
    new = ["vsync-1", "vsync-2", "vsync-3"]
    eventually(
        lambda: all("vsync-0.vsync:7410 cannot be resolved" in cluster.output(pod) for pod in new), "the wait"
    )
    assert all(map(cluster.is_live, new))
    assert not any("cluster_founded" in cluster.output(pod) for pod in new)
