"""Runs the pods of a manifest as a kubelet would, in namespaces.

Commands, users, mounts, file modes, probes and hooks come from the manifest. A container is process 1 of its own
namespace. A pod has the address of one of the ``PLACES``. dnsmasq serves the names, and changes them when the test
says so. Limits and seccomp are left out.
"""

import contextlib
import os
import signal

from tests.packages.containers import Container, Mount, NameServer, User
from tests.packages.support import attempt
from tests.waiting import until

PLACES = "abcdef"
DOMAIN = "default.svc.cluster.local"


def project(folder, files, mode, group):
    """Write a Secret or ConfigMap: root's files behind two links. ``fsGroup`` makes them readable by that group."""
    version = folder / f"..{len(os.listdir(folder))}"
    version.mkdir()
    for name, text in files.items():
        (version / name).write_text(text)
        (version / name).chmod(mode | 0o440 if group else mode)
        os.chown(version / name, 0, group)
        if not (folder / name).is_symlink():
            (folder / name).symlink_to(f"..data/{name}")
    (folder / "..new").symlink_to(version.name)
    (folder / "..new").replace(folder / "..data")


def give_to_group(folder, group):
    """What ``fsGroup`` does to a volume that can be written."""
    for path in (folder, *folder.rglob("*")) if group else ():
        os.chown(path, -1, group)
        path.chmod(path.stat().st_mode | (0o2770 if path.is_dir() else 0o660))


class PodContainer(Container):
    def __init__(self, pod, spec):
        self.pod, self.spec, cluster = pod, spec, pod.cluster
        rights = pod.spec["securityContext"] | spec["securityContext"]
        assert rights["readOnlyRootFilesystem"]
        super().__init__(
            cluster.image,
            pod.stack,
            log=pod.folder / f"{pod.name}.{spec['name']}.log",
            network=cluster.network.inside(pod.place),
            hostname=pod.name,
            user=User(rights["runAsUser"], rights["runAsGroup"], [pod.group or rights["runAsGroup"]]),
            mounts=[
                Mount(pod.volumes[each["name"]], each["mountPath"], each.get("readOnly", False))
                for each in spec["volumeMounts"]
            ],
            env={each["name"]: each["value"] for each in spec.get("env", ())},
            command=spec.get("command"),
        )

    def probe(self, kind):
        """True if it succeeds."""
        assert self.process.poll() is None, self.log.read_text()
        probe, network = self.spec[f"{kind}Probe"], self.pod.cluster.network
        url = f"http://{self.pod.address}:{probe['httpGet']['port']}{probe['httpGet']['path']}"
        return attempt(*network.inside("dns"), "curl", "-q", "-fsm", probe["timeoutSeconds"], url).returncode == 0


class Pod:
    def __init__(self, cluster, owner, name, place):
        self.cluster, self.name, self.place = cluster, name, place
        self.address = cluster.network.address(place)
        self.spec = owner["spec"]["template"]["spec"]
        self.group = self.spec["securityContext"].get("fsGroup", 0)
        self.stack = cluster.stack.enter_context(contextlib.ExitStack())
        self.folder = cluster.folder / f"pod{len(os.listdir(cluster.folder))}"
        self.folder.mkdir()
        service = owner["spec"].get("serviceName")
        self.record = f"{self.address} {name}.{service}.{DOMAIN}" if service else self.address
        (self.folder / "hosts").write_text(f"127.0.0.1 localhost\n{self.record} {name}\n")
        (self.folder / "resolv.conf").write_text(
            f"search {DOMAIN} svc.cluster.local cluster.local\n"
            f"nameserver {cluster.network.address('dns')}\noptions ndots:5\n"
        )
        self.volumes = {each["name"]: self.volume(each) for each in self.spec["volumes"]}
        for claim in (each["metadata"]["name"] for each in owner["spec"].get("volumeClaimTemplates", ())):
            self.volumes[claim] = cluster.folder / f"{claim}-{name}"
            (self.volumes[claim] / "lost+found").mkdir(parents=True, exist_ok=True)
            give_to_group(self.volumes[claim], self.group)
        cluster.network.plug(place)
        self.sidecars = [PodContainer(self, each) for each in self.spec.get("initContainers", ())]
        (self.main,) = (PodContainer(self, each) for each in self.spec["containers"])

    def volume(self, spec):
        folder = self.folder / spec["name"]
        folder.mkdir(exist_ok=True)
        if source := spec.get("secret") or spec.get("configMap"):
            key = ("Secret", source["secretName"]) if "secret" in spec else ("ConfigMap", source["name"])
            project(folder, self.cluster.objects[key]["data"], source.get("defaultMode", 0o644), self.group)
        else:
            folder.chmod(0o777)
            give_to_group(folder, self.group)
        return folder

    def update_secrets(self):
        for spec in self.spec["volumes"]:
            if "secret" in spec:
                self.volume(spec)

    def pre_stop(self):
        return self.main.spawn("pre-stop.log", *self.main.spec["lifecycle"]["preStop"]["exec"]["command"])

    def terminate(self):
        assert not any(each.stop() for each in (self.main, *self.sidecars))
        self.vanish()

    def vanish(self):
        """As when its machine fails: the others get no sign."""
        self.cluster.network.unplug(self.place)
        for each in (self.main, *self.sidecars):
            each.stop(signal.SIGKILL)
        self.stack.close()


class Cluster:
    def __init__(self, objects, image, network, folder, stack):
        """``objects``: by kind and name. ``network`` has the ``PLACES`` and ``dns``."""
        self.objects, self.image, self.network, self.folder, self.stack = objects, image, network, folder, stack
        self.pods = {}
        self.dns = NameServer(network.inside("dns"), folder, stack)

    def start(self, ordinal, place):
        self.pods[ordinal] = Pod(self, self.objects["StatefulSet", "vsync"], f"vsync-{ordinal}", place)
        return self.pods[ordinal]

    def publish(self):
        """From now on the names lead to the present addresses."""
        always = self.objects["Service", "vsync"]["spec"].get("publishNotReadyAddresses")
        named = [pod for pod in self.pods.values() if always or pod.main.probe("readiness")]
        self.dns.publish(pod.record for pod in named)

    def wait(self, kind):
        for pod in self.pods.values():
            until(lambda pod=pod: pod.main.probe(kind), f"{kind} of {pod.name}")
