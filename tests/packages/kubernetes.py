"""What Kubernetes does around the pods: their network, their names, the StatefulSet, and a little of kubectl.

``test_linters.py`` checks that the real controller replaces pods by the rules of ``Cluster.roll``.
"""

import contextlib
import ctypes
import http.client
import json
import os
import re
import shlex
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.frameworks.pages import ROOT
from tests.packages.containers import NameServer
from tests.packages.pods import DOMAIN, Pod
from tests.packages.support import MANIFEST, TOOLS, commands_of, run
from tests.waiting import until
from vsync.testing.network_namespaces import Network

PLACES = "abcdefg"
KUBECTL = r"""
kubectl() {
    case "$1 $2" in
    "create secret") file=${5#--from-file=}; mkdir -p secrets/$4; cat ${file#*=} > secrets/$4/${file%%=*} ;;
    "exec vsync-0") shift 3; in_pod "$@" ;;
    delete\ configmap/*) ;;
    *) echo "not supported: kubectl $*" >&2; exit 1 ;;
    esac
}
"""


class PodNetwork(Network):
    """``versions``: of IP, the primary one first."""

    def __init__(self, versions):
        super().__init__(f"vk{os.getpid()}", "10.244", ["dns", *PLACES])
        self._versions = versions
        self._kubelet = ThreadPoolExecutor(1, initializer=self._enter)  # a process for each probe is too costly

    def addresses(self, place):
        by_version = {4: self.address(place), 6: f"fd00:244::{self._nodes[place]}"}
        return [by_version[each] for each in self._versions]

    def make(self):
        super().make()
        for place in self._nodes:
            if 4 not in self._versions:
                self.take_address(place)
            for address in (each for each in self.addresses(place) if ":" in each):
                run(*self.inside(place), "ip", "address", "add", f"{address}/64", "dev", "e0", "nodad")

    def get(self, address, request, seconds):
        """Return the HTTP status, or ``None`` without an answer."""

        def get():
            connection = http.client.HTTPConnection(address, request["port"], timeout=seconds)
            with contextlib.suppress(OSError), contextlib.closing(connection):
                connection.request("GET", request["path"])
                return connection.getresponse().status

        return self._kubelet.submit(get).result()

    def close(self):
        self._kubelet.shutdown()
        self.remove()

    def _enter(self):
        with open(f"/run/netns/{self._space('dns')}") as space:
            assert ctypes.CDLL(None).setns(space.fileno(), 0) == 0


class Cluster:
    """A namespace of Kubernetes, which is empty at first. Closing ``stack`` removes it."""

    def __init__(self, image, versions, folder, stack, replicas=None):
        self._replicas = replicas  # instead of those of the manifest
        self.folder, self.stack, self.network = folder, stack, PodNetwork(versions)
        self.images = {re.search(r"image: (\S+)", MANIFEST.read_text())[1]: image}
        self.objects = {}  #: by kind and name
        self.pods, self.workers = {}, []
        stack.callback(os.umask, os.umask(0o022))
        stack.callback(self.network.close)
        self.network.make()
        self.dns = NameServer(self.network.inside("dns"), folder, stack)

    def apply(self, path):
        yaml = pytest.importorskip("yaml", reason="PyYAML is not installed: pip install -e '.[packages]'")
        self.objects |= {
            (each["kind"], each["metadata"]["name"]): each for each in yaml.safe_load_all(path.read_text())
        }

    def follow(self, heading, page="kubernetes.md"):
        """Run the commands below this heading of the manual. Pods start only at ``kubectl rollout status``."""
        for part in re.split(r"(?m)^(kubectl (?:apply|rollout) .*)\n", commands_of(page, heading)):
            if part.startswith("kubectl apply"):
                self.apply(ROOT / part.split()[3])
            elif part.startswith("kubectl rollout status"):
                self.roll() if self.pods else self.start_all()
            elif part:
                self.shell(part)

    def shell(self, script):
        if self.pods:
            main = self.pods[0].main
            prefix = shlex.join(["env", "-i", *map("=".join, main.env.items()), *main.inside()])
            script = f'in_pod() {{ {prefix} "$@"; }}\n{script}'
        run("sh", "-ec", KUBECTL + script, cwd=self.folder, env={"PATH": TOOLS})
        for secret in self.folder.glob("secrets/*"):
            self.objects["Secret", secret.name] = {"data": {key.name: key.read_text() for key in secret.iterdir()}}

    def free_place(self):
        return min(set(PLACES) - {pod.place for pod in (*self.pods.values(), *self.workers)})

    def start(self, ordinal, place=None):
        """By default the pod gets other addresses than its predecessor."""
        owner = self.objects["StatefulSet", "vsync"]
        self.pods[ordinal] = Pod(self, owner, f"vsync-{ordinal}", place or self.free_place())
        return self.pods[ordinal]

    def start_all(self):
        for ordinal in range(self._replicas or self.objects["StatefulSet", "vsync"]["spec"]["replicas"]):
            self.start(ordinal)
        self.publish()
        self.wait("readiness")

    def start_worker(self):
        name = f"worker-{len(self.workers)}"
        self.workers.append(Pod(self, self.objects["Deployment", "worker"], name, self.free_place()))
        return self.workers[-1].main

    def delete(self, *ordinals):
        """Delete these pods simultaneously and gracefully. Their names vanish with them."""
        pods = [self.pods[ordinal] for ordinal in ordinals]
        for hook in [pod.pre_stop() for pod in pods]:
            hook.wait(90)
        for pod in pods:
            pod.main.terminate()
        for pod in pods:
            pod.terminate()
        self.publish()

    def delete_claim(self, ordinal):
        shutil.rmtree(self.pods[ordinal].volumes["state"])

    def roll(self, while_absent=lambda ordinal: None):
        """A rolling update: from the highest ordinal down, it waits only until the new pod is ready."""
        assert self.objects["StatefulSet", "vsync"]["spec"]["updateStrategy"]["type"] == "RollingUpdate"
        for ordinal in sorted(self.pods, reverse=True):
            self.delete(ordinal)
            self.wait("readiness")  # not a rule of Kubernetes: it shows that the others have a quorum
            while_absent(ordinal)
            pod = self.start(ordinal)
            self.publish()
            until(lambda pod=pod: pod.main.probe("readiness"), f"readiness of {pod.name}")

    def voters(self):
        nodes = json.loads(self.present()[0].main.exec("vsync", "status", "--json").stdout)["nodes"]
        return sorted(node["name"] for node in nodes for _ in range(node["votes"]))

    def present(self):
        return [pod for pod in self.pods.values() if not pod.is_gone]

    def publish(self):
        """From now on the names of the pods and of their service lead to the present addresses."""
        always = self.objects["Service", "vsync"]["spec"].get("publishNotReadyAddresses")
        named = [pod for pod in self.present() if always or pod.main.probe("readiness")]
        self.dns.publish(f"{address} {pod.full_name} vsync.{DOMAIN}" for pod in named for address in pod.addresses)

    def wait(self, kind):
        for pod in self.present():
            until(lambda pod=pod: pod.main.probe(kind), f"{kind} of {pod.name}")
