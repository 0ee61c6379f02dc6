"""The manifests under real kubelets, with IPv4. The tests are steps in the life of one installation."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.packages.support import commands_of
from tests.platforms.cluster import DNS_CACHE_S
from tests.platforms.installation import printed
from tests.platforms.kubernetes import PODS, SAFE_MACHINE, is_ready, started_example
from tests.platforms.rig import eventually, remains
from tests.platforms.verdict import witnessed

pytestmark = [pytest.mark.long, pytest.mark.timing, pytest.mark.live, pytest.mark.timeout(900)]

OUTAGE_S = 20  #: a command that does not wait for its nodes exits several times within this time


@pytest.fixture(scope="module")
def cluster(images, tmp_path_factory):
    """It has run the commands of the manual."""
    with started_example(tmp_path_factory.mktemp("kubernetes"), images, images.current, ip_version=4) as cluster:
        yield cluster


def test_after_the_first_start_three_machines_vote_and_one_worker_works(cluster):
    cluster.wait_until_ready()
    cluster.holder()
    assert {pod["spec"]["nodeName"] for pod in cluster.pods().values()} == set(cluster.machines)
    assert not any((cluster.restarts() | cluster.restarts("worker")).values())


def test_the_exporter_has_neither_the_key_nor_the_rights_of_the_daemon(cluster):
    show_secrets = "sh -c 'printenv VSYNC_SECRET; ls /var/lib/vsync'"
    assert "vsync-0" in cluster.run_in("vsync-0", show_secrets)
    assert not cluster.run_in("vsync-0 -c metrics", show_secrets)
    assert "root" in cluster.attempt_in("vsync-0 -c metrics", "vsync drain").stderr


def test_a_program_in_another_namespace_gets_a_lock(cluster):
    url = printed("kubernetes.md", "vsync://vsync.")
    pod = cluster.worker_pod("guest", "dlm", "run", "--url", url, "--wait", "2m", "guest", "--", "true")
    secret = cluster.get("secret/worker") | {"metadata": {"name": "worker"}}
    cluster.run("kubectl create namespace other")
    eventually(lambda: cluster.rig.succeeds("kubectl -n other get serviceaccount default"), "the namespace")
    cluster.run("kubectl -n other create -f -", json.dumps(secret) + json.dumps(pod))
    eventually(lambda: cluster.get("-n other pod/guest")["status"]["phase"] in ("Succeeded", "Failed"), "its exit")
    assert cluster.get("-n other pod/guest")["status"]["phase"] == "Succeeded", cluster.output("-n other guest")


def test_the_other_worker_takes_over(cluster):
    first, fence = cluster.holder()
    cluster.run(f"kubectl delete pod {first}")
    cluster.holder(after=fence)


def test_a_rolling_update_with_a_new_join_secret_suspends_no_lock_and_loses_no_write(cluster):
    """The pod that later loses its volume joins with this secret."""
    create_secret, _, wait_for_update = commands_of("kubernetes.md", "Start").splitlines()
    holder, pods = cluster.holder(), cluster.pods()
    with witnessed(cluster, with_state=True):
        cluster.run(f"kubectl delete secret vsync-join; {create_secret}")
        cluster.run(f"{printed('kubernetes.md', 'kubectl rollout restart')}; {wait_for_update}")
        assert "join_secret_differs" in cluster.findings()
        cluster.run_in("vsync-0", printed("kubernetes.md", "vsync autopilot set --secret"))
        eventually(lambda: "join_secret_differs" not in cluster.findings(), "the new secret")
    assert all(pod["metadata"]["uid"] != pods[name]["metadata"]["uid"] for name, pod in cluster.pods().items())
    assert cluster.holder() == holder
    cluster.wait_until_ready()


def test_an_evicted_pod_drains_and_the_budget_refuses_a_second_eviction(cluster):
    def evict(name):
        body = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}})
        return cluster.rig.attempt(
            f"kubectl create --raw /api/v1/namespaces/default/pods/{name}/eviction -f -", text=body
        )

    def is_marked_ready():
        return cluster.pods()["vsync-2"]["status"]["containerStatuses"][0]["ready"]

    # A drain does not wait for a kept lock.
    work = (
        "dlm run --no-keep job -- sh -c 'touch /run/vsync/busy; while [ -e /run/vsync/busy ]; do sleep 0.1; done'"
    )
    with witnessed(cluster, victim="vsync-2.vsync"), ThreadPoolExecutor() as pool:
        job = pool.submit(cluster.attempt_in, "vsync-2", work)
        eventually(lambda: not cluster.attempt_in("vsync-2", "ls /run/vsync/busy").returncode, "the job")
        assert evict("vsync-2").returncode == 0
        assert "disruption budget" in evict("vsync-1").stderr
        eventually(lambda: not is_marked_ready(), "a draining pod that is not ready")
        assert cluster.is_live("vsync-2")
        cluster.attempt_in("vsync-2", "rm /run/vsync/busy")
        assert job.result().returncode == 0
        cluster.wait_until_ready()


def test_a_new_pod_is_not_ready_while_one_node_may_still_have_its_old_address(cluster):
    """The name server of that node lags, so only one of the two other nodes reaches the new pod."""

    def new_pod():
        return cluster.pods().get("vsync-2", {"status": {}})

    hosts = cluster.hosts_file("vsync-0")
    fresh = hosts.read_text()
    with witnessed(cluster, victim="vsync-0.vsync"):
        hosts.write_text(f"{fresh}{new_pod()['status']['podIP']} vsync-2.vsync\n")
        cluster.run("kubectl delete pod vsync-2")
        eventually(lambda: new_pod()["status"].get("podIP"), "the new address")
        remains(lambda: not is_ready(new_pod()), "the update would continue too early", DNS_CACHE_S)
        hosts.write_text(fresh)
        cluster.wait_until_ready()


def test_the_first_pod_loses_its_volume_and_joins_again(cluster):
    holder = cluster.holder()
    with witnessed(cluster, victim="vsync-0.vsync", with_state=True):
        cluster.run("kubectl delete persistentvolumeclaim/state-vsync-0 pod/vsync-0")
        cluster.wait_until_ready()
    assert "cluster_joined" in cluster.output("vsync-0")
    assert cluster.holder() == holder


def test_work_continues_while_a_machine_has_no_power(cluster):
    name, pod = next((name, pod) for name, pod in cluster.pods().items() if pod["spec"]["nodeName"] != SAFE_MACHINE)
    machine, before = cluster.machines[pod["spec"]["nodeName"]], cluster.restarts()[name]
    with witnessed(cluster, may_suspend=True, victim=f"{name}.vsync") as witnesses:
        machine.power_off()
        witnesses.wait_for_work()
        machine.power_on()
        eventually(lambda: cluster.restarts()[name] > before, "the restart of the container")
        cluster.wait_until_ready()


def test_all_pods_are_deleted_and_the_workers_wait_without_a_crash_loop(cluster):
    def restarts():
        return sum(cluster.restarts("worker").values())

    eventually(lambda: all(map(is_ready, cluster.pods("worker").values())), "both workers")
    (_, fence), before, machines = cluster.holder(), restarts(), " ".join(cluster.machines)
    with witnessed(cluster, may_suspend=True, with_state=True) as witnesses:
        cluster.run(f"kubectl cordon {machines}; kubectl delete pod {' '.join(PODS)}")
        witnesses.wait_for_suspension()
        remains(lambda: restarts() <= before + 1, "only the holder exits, and only once", OUTAGE_S)
        cluster.run(f"kubectl uncordon {machines}")
    cluster.holder(after=fence)
    assert restarts() == before + 1
    cluster.wait_for_voters(PODS)


def test_a_revoked_key_stops_the_worker(cluster):
    cluster.holder()
    cluster.run_in("vsync-0", "vsync clients revoke worker")
    eventually(lambda: not cluster.working(), "the exit of the worker")
