"""Containerfile, Compose file and Kubernetes example, judged by their own tools."""

import contextlib
import json
import os
import re
import shutil
from datetime import UTC, datetime
from functools import partial

import pytest

from tests.frameworks.pages import ROOT
from tests.packages.support import COMPOSE_FILE, CONTAINERFILE, MANIFEST, TOOLS, attempt, commands_of, run, running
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


def test_kubernetes_makes_restricted_pods_and_evicts_one_at_a_time(shell, tmp_path):
    shutil.copytree(ROOT / "configs", tmp_path / "configs")
    shell("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted")
    shell(commands_of("kubernetes.md", "Start"))
    names = [f"vsync-{n}" for n in range(3)]
    selector = json.loads(shell("kubectl get service vsync -o jsonpath={.spec.selector}"))
    pods = f"kubectl get pods -l {','.join(map('='.join, selector.items()))} -o jsonpath={{..spec.hostname}}"
    until(lambda: shell(pods).split() == names, "all pods, though none is ready")
    until(lambda: shell("kubectl get pods -o name").count("worker") == 2, "the workers")
    shell(commands_of("kubernetes.md", "Programs"))
    shell("kubectl get secret $(kubectl get pods -o jsonpath={..secretName})")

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


def test_a_rollout_stops_no_pod_while_another_is_not_ready(shell, tmp_path):
    """It begins with the manifest of 0.2.0, which had a rolling update."""
    shutil.copytree(ROOT / "configs", tmp_path / "configs")
    manifest, text = tmp_path / "configs/kubernetes/vsync.yaml", MANIFEST.read_text()
    text = text.replace("minReadySeconds: 10", "minReadySeconds: 1")
    manifest.write_text(re.sub(r"  updateStrategy:.*\n(    .*\n)+", "", text))
    shell(commands_of("kubernetes.md", "Start"))

    def images():
        pods = json.loads(shell("kubectl get pods -l app.kubernetes.io/name=vsync -o json"))["items"]
        return [pod["spec"]["containers"][0]["image"].endswith(":next") for pod in pods]

    def report(pod, ready):
        status = {"phase": "Running", "conditions": [{"type": "Ready", "status": str(ready)}]}
        status["conditions"][0]["lastTransitionTime"] = datetime.now(UTC).isoformat()
        shell(f"kubectl patch pod vsync-{pod} --subresource=status -p '{json.dumps({'status': status})}'")

    until(lambda: images() == [False] * 3, "the pods")
    for pod in range(3):
        report(pod, pod != 1)
    shell("kubectl wait pdb/vsync --for=jsonpath={.status.currentHealthy}=2 --timeout=60s")
    manifest.write_text(re.sub(r"image: vsync:\S+", "image: vsync:next", text))
    log = tmp_path / "rollout.log"
    script = commands_of("kubernetes.md", "Rollout").replace("\nconfigs", "\nexec configs")  # it can be ended
    with shell(script, partial(running, log)) as rollout:
        until(lambda: "pods are ready" in log.read_text() or rollout.poll() is not None, "the script")
        assert rollout.poll() is None
        until(lambda: images() == [False, True, False], "the pod that was not ready, and no other")
        until(lambda: "vsync-2 waits" in log.read_text(), "the wait of the others")
        assert images() == [False, True, False]
        report(1, True)
        until(lambda: images() == [True, True, False], "the second pod")
        until(lambda: "outdated: vsync-2; vsync-2 waits" in log.read_text(), "the wait of the third")
        assert images() == [True, True, False]
        report(0, True)
        until(lambda: images() == [True] * 3, "the third pod")
        assert rollout.poll() is None
        report(2, True)
        assert rollout.wait(60) == 0
