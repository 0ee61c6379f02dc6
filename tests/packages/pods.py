"""Runs the pods of a manifest as a kubelet would, in namespaces.

Commands, users, mounts, file modes, probes and hooks come from the manifest. A container is process 1 of its own
namespace. A pod has the address of one of the ``PLACES``. dnsmasq serves the names, and changes them when the test
says so. Limits and seccomp are left out.
"""

import contextlib
import os
import signal
from pathlib import Path

from tests.packages.image import BORROWED
from tests.packages.support import attempt, running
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


class Container:
    def __init__(self, pod, spec):
        self.pod, self.spec, image = pod, spec, pod.cluster.image
        rights = pod.spec["securityContext"] | spec["securityContext"]
        assert rights["readOnlyRootFilesystem"]
        self.env = image.env | {each["name"]: each["value"] for each in spec.get("env", ())}
        self.as_user = ["setpriv", f"--reuid={rights['runAsUser']}", f"--regid={rights['runAsGroup']}"]
        self.as_user += [f"--groups={pod.group or rights['runAsGroup']}", "--no-new-privs", "--pdeathsig=keep"]
        self.as_user += ["--inh-caps=-all", "--bounding-set=-all"]
        self.log = pod.folder / f"{pod.name}.{spec['name']}.log"
        self.start()

    def start(self):
        pod, image = self.pod, self.pod.cluster.image
        command = [*pod.cluster.network.inside(pod.place), "bwrap", "--die-with-parent", "--as-pid-1"]
        command += ["--unshare-pid", "--unshare-uts", "--hostname", pod.name]
        command += ["--bind", image.root, "/", "--proc", "/proc", "--dev", "/dev"]
        for path in BORROWED:
            command += ["--ro-bind", path, path]
        for name in ("hosts", "resolv.conf"):
            command += ["--ro-bind", pod.folder / name, f"/etc/{name}"]
        for mount in self.spec["volumeMounts"]:
            command += [
                "--ro-bind" if mount.get("readOnly") else "--bind",
                pod.volumes[mount["name"]],
                mount["mountPath"],
            ]
        command += ["--remount-ro", "/", *self.as_user, *self.spec.get("command", image.config["Cmd"])]
        self.process = pod.stack.enter_context(running(self.log, *command, env=self.env))
        self.pid = int(until(lambda: attempt("pgrep", "-P", self.process.pid).stdout, "the container"))
        pod.stack.callback(self.stop, signal.SIGKILL)  # it would outlive bwrap
        until(lambda: Path(f"/proc/{self.pid}/comm").read_text() != "bwrap\n", "its own root folder")

    def inside(self, *command):
        return ["nsenter", f"--target={self.pid}", "-m", "-u", "-n", "-p", "-r", "-w", *self.as_user, *command]

    def exec(self, *command):
        return attempt(*self.inside(*command), env=self.env)

    def spawn(self, name, *command):
        return self.pod.stack.enter_context(running(self.pod.folder / name, *self.inside(*command), env=self.env))

    def probe(self, kind):
        """True if it succeeds."""
        assert self.process.poll() is None, self.log.read_text()
        probe, network = self.spec[f"{kind}Probe"], self.pod.cluster.network
        url = f"http://{self.pod.address}:{probe['httpGet']['port']}{probe['httpGet']['path']}"
        return attempt(*network.inside("dns"), "curl", "-q", "-fsm", probe["timeoutSeconds"], url).returncode == 0

    def stop(self, number=signal.SIGTERM):
        """Return the exit code."""
        if self.process.poll() is None:
            os.kill(self.pid, number)
        return self.process.wait(60)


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
        self.sidecars = [Container(self, each) for each in self.spec.get("initContainers", ())]
        (self.main,) = (Container(self, each) for each in self.spec["containers"])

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
        (folder / "names").touch()
        options = ["--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/#/"]
        command = [*network.inside("dns"), "dnsmasq", *options, f"--addn-hosts={folder}/names"]
        self.dns = stack.enter_context(running(folder / "dns.log", *command))
        until(lambda: "started" in (folder / "dns.log").read_text(), "the name server")

    def start(self, ordinal, place):
        self.pods[ordinal] = Pod(self, self.objects["StatefulSet", "vsync"], f"vsync-{ordinal}", place)
        return self.pods[ordinal]

    def publish(self):
        """From now on the names lead to the present addresses."""
        always = self.objects["Service", "vsync"]["spec"].get("publishNotReadyAddresses")
        named = [pod for pod in self.pods.values() if always or pod.main.probe("readiness")]
        (self.folder / "names").write_text("".join(f"{pod.record}\n" for pod in named))
        self.dns.send_signal(signal.SIGHUP)

    def wait(self, kind):
        for pod in self.pods.values():
            until(lambda pod=pod: pod.main.probe(kind), f"{kind} of {pod.name}")
