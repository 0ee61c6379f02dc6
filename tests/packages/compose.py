"""Runs the output of ``docker compose config`` as Compose and Docker would, in namespaces.

Commands, variables, users, volumes, health checks, dependencies and grace periods come from that output. Each
container gets the next free address, and the name of a service resolves only while it has a container.
"""

import contextlib
import graphlib
import os
import re
import shutil
import signal
import tempfile
import time
from pathlib import Path

from tests.packages.containers import Container, Mount, NameServer, User

PLACES = "abcdefg"
#: A key that is not listed here would be ignored, so the tests would not run what users run.
KNOWN_KEYS = {
    "build", "cap_drop", "command", "depends_on", "deploy", "entrypoint", "environment", "group_add", "healthcheck",
    "hostname", "image", "network_mode", "networks", "pull_policy", "read_only", "restart", "security_opt",
    "stop_grace_period", "user", "volumes",
}  # fmt: skip


def seconds(duration):
    """Parse a duration as Compose prints it, such as ``1m0s``."""
    minutes, rest = re.fullmatch(r"(?:(\d+)m)?(\d+)s", duration).groups(0)
    return 60 * int(minutes) + int(rest)


class Replica(Container):
    """One container of a service. ``place`` is ``None`` if it has no network."""

    def __init__(self, project, service, place):
        self.service, self.place, self.spec = service, place, project.services[service]
        spec, network = self.spec, project.network
        assert set(spec) <= KNOWN_KEYS
        assert (spec["read_only"], spec["cap_drop"], spec["entrypoint"]) == (True, ["ALL"], None)
        folder = Path(tempfile.mkdtemp(prefix=service, dir=project.folder))
        hostname = spec.get("hostname", "0123456789ab")
        own_name = f"{network.address(place)} {hostname}\n" if place else ""
        (folder / "hosts").write_text(f"127.0.0.1 localhost\n{own_name}")
        (folder / "resolv.conf").write_text(f"nameserver {network.address('dns')}\noptions ndots:0\n")
        uid, gid = spec["user"].split(":")
        super().__init__(
            project.image,
            project.stack.enter_context(contextlib.ExitStack()),
            log=folder / f"{service}.log",
            network=network.inside(place) if place else ["unshare", "--net"],
            hostname=hostname,
            user=User(uid, gid, [gid, *spec.get("group_add", ())]),
            mounts=[project.mount(each) for each in spec["volumes"]],
            env=spec["environment"],
            command=[word.replace("$$", "$") for word in spec["command"]],
        )

    def is_healthy(self):
        assert self.process.poll() is None, self.log.read_text()
        kind, *command = self.spec["healthcheck"]["test"]
        assert kind == "CMD"
        return self.exec(*command).returncode == 0

    def wait_until_healthy(self):
        """Fail if Docker would have declared it unhealthy by now."""
        check = self.spec["healthcheck"]
        limit = seconds(check["start_period"]) + check["retries"] * seconds(check["interval"])
        deadline = time.monotonic() + limit
        while not self.is_healthy():
            assert time.monotonic() < deadline, f"{self.service} is unhealthy"
            time.sleep(1)  # each check starts Python, which would slow the nodes down


class Project:
    def __init__(self, config, image, network, folder, stack):
        """``network`` has the ``PLACES`` and ``dns``."""
        self.services, self.image, self.network = config["services"], image, network
        self.folder, self.stack = folder, stack
        self.replicas = {name: [] for name in self.services}
        self.free_places = list(PLACES)  #: a released address goes to the end
        self._dns = NameServer(network.inside("dns"), folder, stack)
        needs = {name: spec.get("depends_on", {}) for name, spec in self.services.items()}
        self.start_order = list(graphlib.TopologicalSorter(needs).static_order())

    def __getitem__(self, service):
        (replica,) = self.replicas[service]
        return replica

    def volume(self, name):
        return self.folder / "volumes" / name

    def mount(self, spec):
        """An empty volume gets the owner of its mount point in the image, and otherwise belongs to root."""
        assert spec["type"] == "volume"
        volume, in_image = self.volume(spec["source"]), Path(f"{self.image.root}{spec['target']}")
        volume.mkdir(parents=True, exist_ok=True)
        in_image.parent.mkdir(parents=True, exist_ok=True)  # bwrap would make it private to root
        if in_image.exists() and not os.listdir(volume):
            shutil.chown(volume, in_image.stat().st_uid, in_image.stat().st_gid)
        return Mount(volume, spec["target"], spec.get("read_only", False))

    def up(self):
        """Create the missing containers, and run those again that have exited."""
        for service in self.start_order:
            spec = self.services[service]
            for other, dependency in spec.get("depends_on", {}).items():
                self._wait_for(self[other], dependency["condition"])
            for replica in self.replicas[service]:
                if replica.process.poll() is not None:
                    replica.start()
            while len(self.replicas[service]) < spec.get("deploy", {}).get("replicas", 1):
                place = None if spec.get("network_mode") == "none" else self.free_places.pop(0)
                self.replicas[service].append(Replica(self, service, place))
                self._publish()

    def remove(self, service, number=signal.SIGTERM):
        """Stop and remove its containers, but keep the volumes. Return the exit codes."""
        grace, codes = seconds(self.services[service].get("stop_grace_period", "10s")), []
        while self.replicas[service]:
            replica = self.replicas[service].pop()
            codes.append(replica.stop(number, grace))
            replica.stack.close()
            self.free_places += [replica.place] if replica.place else []
            self._publish()
        return codes

    def down(self):
        """Return the exit codes of each service."""
        return {service: self.remove(service) for service in reversed(self.start_order)}

    def _wait_for(self, replica, condition):
        if condition == "service_healthy":
            replica.wait_until_healthy()
        elif condition == "service_completed_successfully":
            assert replica.process.wait(90) == 0, replica.log.read_text()
        else:
            assert condition == "service_started"

    def _publish(self):
        attached = [each for replicas in self.replicas.values() for each in replicas if each.place]
        self._dns.publish(f"{self.network.address(each.place)} {each.service}" for each in attached)
