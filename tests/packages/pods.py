"""Runs the pods of a manifest as a kubelet would, in namespaces.

Commands, variables, users, mounts, file modes, probes and hooks come from the manifest. A container is process 1 of
its own namespace. A pod has the addresses of a place in the network. Limits, seccomp and the delays of probes are
left out.
"""

import contextlib
import os
import re
import signal

from tests.packages.containers import Container, Mount, User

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
        self._is_terminating = False
        rights = pod.spec["securityContext"] | spec["securityContext"]
        assert rights["readOnlyRootFilesystem"]
        env = {each["name"]: pod.variable(each) for each in spec.get("env", ())}
        super().__init__(
            cluster.images[spec["image"]],
            pod.stack,
            log=pod.folder / f"{pod.name}.{spec['name']}.log",
            network=cluster.network.inside(pod.place),
            hostname=pod.name,
            user=User(rights["runAsUser"], rights["runAsGroup"], [pod.group or rights["runAsGroup"]]),
            mounts=[
                Mount(pod.volumes[each["name"]], each["mountPath"], each.get("readOnly", False))
                for each in spec["volumeMounts"]
            ],
            env=env,
            command=[re.sub(r"\$\((\w+)\)", lambda name: env[name[1]], word) for word in spec.get("command", ())],
        )

    def terminate(self):
        """Send SIGTERM, but only once: a second signal would cut the graceful stop short."""
        if not self._is_terminating:
            os.kill(self.pid, signal.SIGTERM)
        self._is_terminating = True

    def probe(self, kind):
        """True if it succeeds."""
        assert self.process.poll() is None, self.log.read_text()
        probe = self.spec[f"{kind}Probe"]
        return self.pod.cluster.network.get(self.pod.address, probe["httpGet"], probe["timeoutSeconds"]) == 200


class Pod:
    def __init__(self, cluster, owner, name, place):
        self.cluster, self.name, self.place, self.is_gone = cluster, name, place, False
        self.addresses = cluster.network.addresses(place)
        self.address = self.addresses[0]
        self.spec = owner["spec"]["template"]["spec"]
        self.group = self.spec["securityContext"].get("fsGroup", 0)
        self.stack = cluster.stack.enter_context(contextlib.ExitStack())
        self.folder = cluster.folder / f"pod{len(list(cluster.folder.glob('pod*')))}"
        self.folder.mkdir()
        service = owner["spec"].get("serviceName")
        self.full_name = f"{name}.{service}.{DOMAIN}" if service else ""
        own = "".join(f"{address} {self.full_name} {name}\n" for address in self.addresses)
        (self.folder / "hosts").write_text(f"127.0.0.1 localhost\n::1 localhost\n{own}")
        (self.folder / "resolv.conf").write_text(
            f"search {DOMAIN} svc.cluster.local cluster.local\n"
            f"nameserver {cluster.network.addresses('dns')[0]}\noptions ndots:5\n"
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

    def variable(self, spec):
        if secret := spec.get("valueFrom", {}).get("secretKeyRef"):
            return self.cluster.objects["Secret", secret["name"]]["data"][secret["key"]]
        if "value" in spec:
            return spec["value"]
        return {"metadata.name": self.name}[spec["valueFrom"]["fieldRef"]["fieldPath"]]

    def pre_stop(self):
        return self.main.spawn("pre-stop.log", *self.main.spec["lifecycle"]["preStop"]["exec"]["command"])

    def terminate(self):
        for each in (self.main, *self.sidecars):
            each.terminate()
            assert each.process.wait(self.spec.get("terminationGracePeriodSeconds", 30)) == 0
        self.vanish()

    def vanish(self):
        """As when its machine fails: the others get no sign."""
        self.cluster.network.unplug(self.place)
        for each in (self.main, *self.sidecars):
            each.stop(signal.SIGKILL)
        self.stack.close()
        self.is_gone = True
