"""A real Kubernetes cluster in a rig: the control plane, CoreDNS, and machines with containerd and a kubelet."""

import contextlib
import json
import resource
import secrets
from concurrent.futures import ThreadPoolExecutor

from tests.platforms.images import PAUSE
from tests.platforms.rig import PROGRAMS, Sandbox, eventually, sealed_rig

MACHINES = 3
VOLUMES = 12  #: a released volume is not used again
DNS_CACHE_S = 30  #: as kubeadm configures it up to Kubernetes 1.30
ZONE = """cluster.local {{
    bind {address}
    errors
    kubernetes {{
        kubeconfig {kubeconfig} rig
        ttl {seconds}
    }}
    cache {seconds}
}}
"""
CONTAINERD = """version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{pause}"
restrict_oom_score_adj = true
disable_apparmor = true
cni = {{bin_dir = "{programs}/usr/lib/cni", conf_dir = "{folder}/cni"}}
"""
KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},  # only the rig can connect
    "authorization": {"mode": "AlwaysAllow"},
    "clusterDomain": "cluster.local",
    "containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock",
    "evictionHard": {"memory.available": "0%"},
    "imageGCHighThresholdPercent": 100,  # no registry could replace an image
    "failSwapOn": False,
    "localStorageCapacityIsolation": False,
    "makeIPTablesUtilChains": False,
    "volumePluginDir": "/var/lib/kubelet/volume-plugins",
    "protectKernelDefaults": True,
    # The defaults of these two need a capability that root may lack.
    "maxOpenFiles": resource.getrlimit(resource.RLIMIT_NOFILE)[1],
    "oomScoreAdj": 0,
}
STORAGE_CLASS = {
    "apiVersion": "storage.k8s.io/v1",
    "kind": "StorageClass",
    "metadata": {"name": "disks", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
    "provisioner": "kubernetes.io/no-provisioner",
}


def start_control_plane(rig):
    token = secrets.token_hex(16)
    server, services = (
        (rig.gateway, "10.96.0.0/24") if rig.ip_version == 4 else (f"[{rig.gateway}]", "fd00:96::/112")
    )
    rig.run(f"""
        openssl req -x509 -newkey rsa:2048 -nodes -keyout tls.key -out tls.crt -subj /CN=rig \
            -addext subjectAltName=IP:{rig.gateway}
        echo {token},admin,admin,system:masters > tokens
        kubectl config set-cluster rig --server=https://{server}:6443 --certificate-authority=tls.crt --embed-certs
        kubectl config set-credentials rig --token={token}
        kubectl config set-context rig --cluster=rig --user=rig
        kubectl config use-context rig
    """)
    rig.start("etcd", "exec etcd --data-dir etcd")
    options = f"""--advertise-address={rig.gateway} --bind-address={rig.gateway}
        --etcd-servers=http://127.0.0.1:2379
        --tls-cert-file=tls.crt --tls-private-key-file=tls.key --token-auth-file=tokens --authorization-mode=RBAC
        --service-account-key-file=tls.key --service-account-signing-key-file=tls.key --service-account-issuer=rig
        --service-cluster-ip-range={services} --kubelet-preferred-address-types=InternalIP"""
    rig.start("apiserver", f"exec kube-apiserver {' '.join(options.split())}")
    eventually(lambda: rig.succeeds("kubectl get --raw /readyz"), "the API server")
    options = '--kubeconfig="$KUBECONFIG" --leader-elect=false --secure-port=0'
    rig.start("scheduler", f"exec kube-scheduler {options}")
    options += " --root-ca-file=tls.crt --service-account-private-key-file=tls.key --flex-volume-plugin-dir=flex"
    rig.start("controllers", f"exec kube-controller-manager {options}")
    rig.serve_names(ZONE.format(address=rig.gateway, kubeconfig=rig.env["KUBECONFIG"], seconds=DNS_CACHE_S))


def new_volume(rig, name):
    """Every machine reaches its directory, as it would reach a network disk."""
    rig.path(name).mkdir()
    anywhere = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
    spec = {
        "capacity": {"storage": "1Gi"},
        "accessModes": ["ReadWriteOnce"],
        "storageClassName": STORAGE_CLASS["metadata"]["name"],
        "local": {"path": str(rig.folder / name)},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [anywhere]}},
    }
    return {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec}


class Machine:
    """A sandbox within the rig. Its directories ``/var/lib`` and ``/var/log`` outlast a loss of power."""

    def __init__(self, rig, number):
        self.name, self._rig, self._number, self._sandbox = f"machine{number}", rig, number, None
        files = rig.path(self.name)
        for name in ("cni", "lib", "log"):
            (files / name).mkdir(parents=True)
        bridge = {
            "type": "bridge",
            "isDefaultGateway": True,
            "ipam": {"type": "host-local", "subnet": rig.subnet(number)},
        }
        (files / "cni/pods.conflist").write_text(
            json.dumps({"cniVersion": "1.0.0", "name": "pods", "plugins": [bridge]})
        )
        (files / "containerd.toml").write_text(
            CONTAINERD.format(pause=PAUSE, programs=PROGRAMS, folder=rig.folder / self.name)
        )
        (files / "kubelet.json").write_text(json.dumps(KUBELET | {"clusterDNS": [rig.gateway]}))

    def power_on(self, images=None):
        rig, name, number = self._rig, self.name, self._number
        machine = self._sandbox = Sandbox(name, rig.folder, parent=rig)
        address = rig.address(0, 10 + number)
        hardware_address = f"02:00:00:00:00:0{number}"  # the other machines remember it
        machine.run(rig.routing)
        rig.run(f"""
            ip link add {name} up master lan type veth peer eth0 address {hardware_address} netns {machine.pid}
            ip route replace {rig.subnet(number)} via {address}
        """)
        others = " ".join(rig.subnet(each) for each in range(1, MACHINES + 1) if each != number)
        machine.run(f"""
            hostname {name}
            mount --bind {name}/lib /var/lib; mount --bind {name}/log /var/log; mount --make-rshared /
            ip link set eth0 up; ip address add {rig.subnet(0, 10 + number)} dev eth0
            for subnet in {others}; do ip route add $subnet via {rig.gateway}; done
        """)
        machine.start(f"{name}-containerd", f"exec containerd --config {name}/containerd.toml")
        eventually(lambda: machine.succeeds("ctr version"), "containerd")
        if images:
            machine.run(f"ctr --namespace k8s.io images import {images}")
        options = f'--config={name}/kubelet.json --kubeconfig="$KUBECONFIG" --node-ip={address}'
        machine.start(f"{name}-kubelet", f"exec kubelet {options}")

    def run(self, script):
        return self._sandbox.run(script)

    def power_off(self):
        """The link goes first, because a machine without power closes no connection."""
        if self._sandbox:
            self._rig.attempt(f"ip link delete {self.name}")
            self._sandbox.close()
            self._sandbox = None


@contextlib.contextmanager
def kubernetes_cluster(folder, images, ip_version):
    """Yield the rig, and its machines by name."""
    with sealed_rig(folder, ip_version) as rig, contextlib.ExitStack() as stack:
        machines = [Machine(rig, number) for number in range(1, MACHINES + 1)]
        for machine in machines:
            stack.callback(machine.power_off)
        start_control_plane(rig)
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda machine: machine.power_on(images), machines))
        storage = [STORAGE_CLASS, *(new_volume(rig, f"disk{number}") for number in range(VOLUMES))]
        rig.run("kubectl create -f -", text="\n".join(map(json.dumps, storage)))
        ready = f"kubectl wait --for=condition=Ready node {' '.join(each.name for each in machines)}"
        eventually(lambda: rig.succeeds(f"{ready}; kubectl get serviceaccount default"), "the machines")
        yield rig, {machine.name: machine for machine in machines}
