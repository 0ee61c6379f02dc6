"""Operators' client keys while a managed cluster of the last release is upgraded."""

import json
import os

import pytest

from tests.managed.hosts import Hosts
from tests.released.cluster import last_release

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timing, last_release]

DAEMON_UID = os.getuid() or 998


def test_operators_keys_pass_through_old_and_absent_nodes(old, tmp_path):
    # The daemons take themselves for an ordinary user, also under root.
    (tmp_path / "sitecustomize.py").write_text(f"import os\nos.getuid = lambda: {DAEMON_UID}\n")
    with Hosts() as hosts:
        new_modules = hosts.env.get("PYTHONPATH", "")

        def use(modules):
            hosts.env["PYTHONPATH"] = f"{tmp_path}{os.pathsep}{modules}"

        def add(at, name, uid, *flags):
            hosts(at, "clients", "add", name, "--user", str(uid), *flags)

        def upgrade(name):
            hosts.stop(name)
            use(new_modules)
            hosts.start(name)

        def operators(at):
            rows = json.loads(hosts(at, "clients", "ls", "--json"))["clients"]
            folder = f"vsync://{hosts.address(at)}?key={hosts.folder}"
            urls = {row["name"]: f"{folder}/{row['name']}.key" for row in rows}
            allowed = {
                key for key in urls if not old.run("vsync", "invite", "--list", "--url", urls[key]).returncode
            }
            assert allowed == {row["name"] for row in rows if row["operator"]}
            return allowed

        use(old.modules)
        hosts.three()
        add("a", "old-root", 0, "--operator")
        add("a", "old-daemon-user", DAEMON_UID, "--operator")
        add("a", "old-ordinary", 4242)
        upgrade("a")
        hosts.together("abc")
        hosts.stop("c")
        hosts.together("ab")
        add("a", "new", 4242, "--operator")
        add("a", "ordinary", 4242)
        add("b", "at-old-daemon", 4242, "--operator")
        use(old.modules)
        add("a", "by-old-command", DAEMON_UID, "--operator")
        hosts.start("c")
        hosts.together("abc")
        hosts("c", "keys", "rotate")  # an old node writes the key store again
        upgrade("c")
        hosts.together("abc")
        assert operators("c") == {"old-root", "old-daemon-user", "new", "at-old-daemon", "by-old-command"}
