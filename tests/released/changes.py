"""The ``--json`` fields that ``surface.py`` lacks: mostly those of commands that set up or change a cluster.

``python -m tests.released.changes DIRECTORY > changes.json`` records them.
"""

from __future__ import annotations

import json
import re
import secrets
import sys
from itertools import filterfalse
from pathlib import Path
from typing import Any

import dlm
import vsync
from tests.managed.hosts import Hosts
from tests.released.cluster import LIMIT_S, NAMES, Cluster, Package
from tests.released.surface import fields, json_lines
from vsync.status.node import SickNode
from vsync.testing.local_cluster import free_ports

#: Fields that exist only at some moments, or only for some findings.
UNSTEADY = re.compile(r"\.problem\.|\.findings\[\]\.\w+[.\[]")


def static_answers(release: Path, package: Package) -> dict[str, Any]:
    """Return the output of each command, from the release's clusters with static configuration."""
    found = {}

    def ask(command: str, *arguments: str, at: str | None = "a", code: int = 0) -> None:
        url = ("--url", cluster.url(at)) if at else ()
        done = package.run(*command.split(), *arguments, *url, "--json")
        assert done.returncode == code, (command, done.stderr)
        found[command] = json.loads(done.stdout)

    with Cluster(release, states=False) as cluster:
        for node in NAMES:
            cluster.start(node, package)
        cluster.together()
        *links, first, second = (f"127.0.0.1:{port}" for port in free_ports(5))
        ask("vsync keygen", "-o", str(cluster.folder / "new.key"), at=None)
        ask("vsync keys reload")
        ask("vsync watch", "-n", "1")
        ask("vsync bootstrap", "--yes")
        with vsync.connect(cluster.url("a")) as client, vsync.ReplicatedDict(client, "prices") as prices:
            prices.set("tea", 1, timeout=LIMIT_S)
            ask("vsync groups")
        with dlm.connect(cluster.url("a")) as locks, locks.semaphore("permits", 2).acquire(LIMIT_S):
            ask("dlm show permits", code=1)  # no lock has the name of a recipe
        ask("vsync config set", "timing.lease_ms=6s")
        cluster.together()
        ask("dlm space create", "jobs")
        ask("dlm space set", "jobs", "--lock-delay", "1s")
        for command, *arguments in (
            ("add-link", *(f"{node}={link}" for node, link in zip(NAMES, links, strict=True))),
            ("remove-link",),
            ("set", "a", "--votes", "2"),
            ("add", "d", first, "--votes", "0"),
            ("replace", "d", second),
            ("export",),
            ("remove", "d", "--yes"),
        ):
            ask(f"vsync nodes {command}", *arguments)
            cluster.together()
        ask("vsync drain")
        found["vsync check"] = json.loads(package.run("vsync", "check", "--url", cluster.url("a"), "--json").stdout)
    with Cluster(release, states=False, part="manual") as cluster:
        for node in "xyz":
            cluster.start(node, package)
        cluster.together("xyz")
        ask("vsync view set", "x", "y", at="x")
        ask("vsync view", at="x")
    # This command prints that row. A real probation would need minutes of failures.
    found["vsync nodes end-probation"] = dict.fromkeys(SickNode.__annotations__)
    return found


def managed_answers(package: Package) -> dict[str, Any]:
    """Return the output of each command, from managed clusters that are created, dissolved and restored."""
    found = {}

    def ask(at: str, command: str, *arguments: str) -> Any:
        found[f"vsync {command}"] = json.loads(hosts(at, *command.split(), *arguments, "--json"))
        return found[f"vsync {command}"]

    with Hosts() as hosts:
        hosts.env = package.env
        ask("b", "join", ask("a", "init")["invitations"][0]["text"])
        hosts("a", "clients", "add", "web", "--user", "4242")
        for command in ("invite", "invite --list", "clients ls", "adopt", "status", "keys rotate"):
            ask("a", command)
        found["vsync status"] = {"key_store": found["vsync status"]["key_store"]}  # the rest is in ``surface.py``
        ask("a", "backup", "cluster.backup")
        ask("b", "move", "--address", f"{hosts.address('b')}:7500")
        for command, *arguments in (("stop",), ("start",), ("leave", "--yes")):
            done = package.run("vsync", command, *arguments, "--dir", hosts.folder / "b", "--json")
            assert done.returncode == 0, done.stderr
            found[f"vsync {command}"] = json.loads(done.stdout)
        hosts.stop("a")
        ask("c", "restore", "cluster.backup", "--yes")
        hosts.stop("c")
        hosts.env["VSYNC_SECRET"] = secrets.token_hex(32)
        ask("d", "up", "--seeds", hosts.address("d"), "--expect", "1", "--wait", "90s")
        for command, *arguments in (("show",), ("set", "--remove-after", "1h"), ("revoke",)):
            ask("d", f"autopilot {command}", *arguments)
    return found


if __name__ == "__main__":
    package = Package.from_environment()
    answers = static_answers(Path(sys.argv[1]), package) | managed_answers(package)
    steady = {command: sorted(filterfalse(UNSTEADY.match, fields(answer))) for command, answer in answers.items()}
    print("{\n" + json_lines(steady) + "\n}")
