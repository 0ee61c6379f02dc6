"""Containerfile, Compose file and Kubernetes example, judged by their own tools."""

import contextlib
import json
import os
import shutil
from functools import partial

import pytest

from tests.frameworks.pages import ROOT
from tests.packages.support import (
    COMPOSE_FILE,
    CONTAINERFILE,
    CONVERSION,
    MANIFEST,
    TOOLS,
    VERSION,
    attempt,
    commands_of,
    run,
    running,
)
from tests.released.cluster import FIFTH
from tests.waiting import until
from vsync.testing.network_namespaces import Network, missing

pytestmark = pytest.mark.long


def test_hadolint(tool):
    run(tool("hadolint"), "--failure-threshold=style", ROOT / CONTAINERFILE)


def test_compose_accepts_its_file_only_with_a_secret(tool, tmp_path):
    command = (
        tool("docker-compose"),
        f"--file={COMPOSE_FILE}",
        f"--env-file={os.devnull}",
        "config",
        "--format=json",
    )
    refused = attempt(*command, env={"HOME": str(tmp_path)})
    assert refused.returncode
    assert "VSYNC_SECRET" in refused.stderr
    done = attempt(*command, env={"HOME": str(tmp_path), "VSYNC_SECRET": "x"})
    assert (done.returncode, done.stderr) == (0, "")
    services = json.loads(done.stdout)["services"].values()
    assert len({each["image"] for each in services}) == 1
    builds = [each["build"] for each in services if "build" in each]  # two builds of one tag would race
    assert builds == [{"context": str(ROOT), "dockerfile": CONTAINERFILE}]


@pytest.mark.parametrize("version", ["1.29", "1.37"])
def test_the_schemas_of_kubernetes(tool, version):
    for path in MANIFEST.parent.glob("*.yaml"):
        output = run(tool("kubernetes-validate"), "--strict", "-k", version, path)
        assert output.count(" passed ") == path.read_text().count("\nkind: "), output


@pytest.fixture
def shell(tool, tmp_path):
    """Runs a script beside an API server and its controllers, in a network namespace. There is no kubelet."""
    etcd, server, controllers, _ = map(tool, ("etcd", "kube-apiserver", "kube-controller-manager", "kubectl"))
    if why := missing():
        pytest.skip(why)
    network, key = Network(f"va{os.getpid()}", "10.245", ["api"]), tmp_path / "accounts.pem"
    inside, env = network.inside("api"), {"PATH": TOOLS, "HOME": str(tmp_path)}

    def shell(script, how=run):
        return how(*inside, "sh", "-ec", script, env=env, cwd=tmp_path)

    with contextlib.ExitStack() as stack:
        stack.callback(network.remove)
        network.make()
        shell(f"""{tool("openssl")} ecparam -name prime256v1 -genkey -noout -out {key}
            echo test,admin,1,system:masters > tokens
            kubectl config set-cluster test --server=https://127.0.0.1:6443 --insecure-skip-tls-verify
            kubectl config set-credentials test --token=test
            kubectl config set-context test --cluster=test --user=test; kubectl config use-context test""")
        stack.enter_context(running(tmp_path / "etcd.log", *inside, etcd, f"--data-dir={tmp_path}/etcd"))
        options = f"""--etcd-servers=http://127.0.0.1:2379 --cert-dir={tmp_path} --token-auth-file={tmp_path}/tokens
            --advertise-address={network.address("api")} --service-account-issuer=test
            --service-account-key-file={key} --service-account-signing-key-file={key}"""
        stack.enter_context(running(tmp_path / "server.log", *inside, server, *options.split()))
        until(
            lambda: not shell("kubectl get --raw /readyz; kubectl get ns default", attempt).returncode, "the server"
        )
        options = f"""--kubeconfig={tmp_path}/.kube/config --leader-elect=false --secure-port=0
            --controllers=statefulset,deployment,replicaset,disruption,serviceaccount"""
        stack.enter_context(running(tmp_path / "controllers.log", *inside, controllers, *options.split()))
        yield shell


def manual(heading, page="kubernetes.md"):
    """Return its commands, without those that need a kubelet."""
    stand_in = 'kubectl() { case $1 in exec) echo key ;; rollout) ;; *) command kubectl "$@" ;; esac; }\n'
    return stand_in + commands_of(page, heading)


def test_kubernetes_makes_restricted_pods_and_evicts_one_at_a_time(shell, tmp_path):
    shutil.copytree(ROOT / "configs", tmp_path / "configs")
    shell("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted")
    shell(manual("Start") + manual("Programs"))
    names = [f"vsync-{n}" for n in range(3)]
    selector = json.loads(shell("kubectl get service vsync -o jsonpath={.spec.selector}"))
    pods = f"kubectl get pods -l {','.join(map('='.join, selector.items()))} -o jsonpath={{..spec.hostname}}"
    until(lambda: shell(pods).split() == names, "all pods, though none is ready")
    until(lambda: shell("kubectl get pods -o name").count("worker") == 2, "the workers")
    shell("kubectl get secret $(kubectl get pods -o 'jsonpath={..secretName} {..secretKeyRef.name}')")

    ready = json.dumps({"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}})
    shell(f"kubectl patch pod {' '.join(names)} --subresource=status -p '{ready}'")
    shell("kubectl wait pdb/vsync --for=jsonpath={.status.disruptionsAllowed}=1 --timeout=60s")

    def evict(name):
        body = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}})
        return shell(
            f"echo '{body}' | kubectl create --raw /api/v1/namespaces/default/pods/{name}/eviction -f -", attempt
        )

    assert evict("vsync-0").returncode == 0
    assert "disruption budget" in evict("vsync-1").stderr


def test_a_rolling_update_from_the_static_manifest_waits_for_each_new_pod(shell, tmp_path):
    """The API server refuses a change of most fields of a StatefulSet."""
    shutil.copytree(ROOT / "configs", tmp_path / "configs")
    shell(f"kubectl create secret generic vsync; kubectl apply -f {FIFTH}/shipped/vsync.yaml")

    def images():
        pods = json.loads(shell("kubectl get pods -l app.kubernetes.io/name=vsync -o json"))["items"]
        return [pod["spec"]["containers"][0]["image"] == f"vsync:{VERSION}" for pod in pods]

    def report_ready(pod):
        condition = {"type": "Ready", "status": "True", "lastTransitionTime": "2020-01-01T00:00:00Z"}
        status = json.dumps({"status": {"phase": "Running", "conditions": [condition]}})
        shell(f"kubectl patch pod vsync-{pod} --subresource=status -p '{status}'")

    def has_settled(updated, ready):
        """The controller writes its status after it has decided what to delete."""
        status = json.loads(shell("kubectl get statefulset vsync -o jsonpath={.status}"))
        return (status["replicas"], status.get("updatedReplicas"), status.get("readyReplicas")) == (
            3,
            updated,
            ready,
        )

    until(lambda: images() == [False] * 3, "the pods")
    for pod in range(3):
        report_ready(pod)
    shell(manual(*CONVERSION))
    for pod in (2, 1, 0):
        until(partial(has_settled, 3 - pod, 2), f"the replacement of vsync-{pod}")
        assert images() == [each >= pod for each in range(3)]
        report_ready(pod)
    shell("kubectl rollout status statefulset/vsync --timeout=60s")
