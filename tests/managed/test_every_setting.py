"""Each kind of host starts with a file that has every documented setting which that kind can have."""

import json
import os
import tomllib

import pytest

import vsync
from tests.managed.seeded import SeededHosts
from tests.repo.pages import ROOT
from tests.vsync.cluster.seeds.loopback import seeded
from tests.waiting import until
from vsync.ipc.remote.key_changes import add_key
from vsync.replicas import admin
from vsync.transport.cluster_key import create_key_file

WAIT = 45
TIMING = {
    "token_ms": 4000, "token_retransmit_ms": 400, "hold_ms": 180, "linger_ms": 4, "join_ms": 50,
    "consensus_ms": 1000, "merge_ms": 200, "lease_ms": 6000, "keep_ms": 0,
}  # fmt: skip


def common(host):
    """Return the tables by their documented names."""
    access = {"owner": os.geteuid(), "group": os.getegid(), "mode": "660"}
    return {
        "[cluster]": {"name": "vsync", "engine": "ring", "transport": "udp", "mtu": 1400},
        "[node]": {"name": "a", "id": 1, "listen": [f"{host}:7410"]},
        "[quorum]": {"policy": "majority", "wait_for_all": False, "auto_tie_breaker": True, "unsafe": False},
        "[timing]": TIMING,
        "[locks]": {"answer": "delivery"},
        "[daemon]": {
            "socket": "vsyncd.sock", "state_dir": "state", "runtime_dir": "run", "recorder_mb": 1, "history": 100,
            "log_level": "info", "log_file": "vsyncd.log", "log_format": "json",
        },
        "[remote]": {"listen": f"{host}:7412", "timeout_ms": 7000},
        "[states]": {"state_mb": 7, "user_mb": 70, "user_states": 7},
        "[group.NAME]": access,
        "[dlm.lockspace.NAME]": {
            **access, "answer": "stable", "lock_delay_ms": 1, "fencing": False, "recovery": False, "value_limit": 9,
        },
        "[dlm.fencing.NODE]": {
            "agent": "true", "action": "off", "timeout_s": 9, "retries": 1, "delay_s": 0, "options": {},
        },
    }  # fmt: skip


def static(host, rotating="next_key"):
    """A managed node has its keys and its nodes in the key store, and a founder may declare no client keys."""
    tables = common(host)
    tables["[cluster]"] |= {"key": "one.key", rotating: "other.key"}
    tables["[remote]"]["keys"] = "clients.keys"
    tables["[[nodes]]"] = {"id": 1, "name": "a", "votes": 1}
    tables["[[nodes]]"] |= (
        {"address": f"{host}:7410"} if rotating == "next_key" else {"addresses": [f"{host}:7410"]}
    )
    return tables


def write(folder, tables):
    lines = []
    for table, values in tables.items():
        lines += [table.replace("NODE", "a"), *(f"{key} = {json.dumps(value)}" for key, value in values.items())]
    folder.mkdir(exist_ok=True)
    (file := folder / "vsyncd.toml").write_text("\n".join(lines))
    file.chmod(0o600)
    return file


def assert_uses_the_file(node):
    with vsync.connect(node) as client, vsync.ReplicatedDict(client, "state") as shared:
        shared.set("key", 1, timeout=WAIT)
        assert admin.list_states(client, WAIT)[0][0]["limit"] == 7 << 20
        until(lambda: client.settings()["settings"]["timing.lease_ms"] == TIMING["lease_ms"], "the lease", WAIT)


def test_the_files_have_every_documented_setting():
    documented = tomllib.loads((ROOT / "docs/tools/settings.toml").read_text())
    one, other = static("host"), static("host", "previous_key")
    used = {table: {*one[table], *other[table]} for table in one}
    assert used == {table: set(keys) - {"_about"} for table, keys in documented.items()}


@pytest.mark.live
@pytest.mark.long
@pytest.mark.parametrize("kind", ["next_key", "previous_key", "managed", "up", "embedded"])
def test_a_host_starts_with_them(kind):
    with SeededHosts() as hosts:
        folder, host, hosts.timer_options = hosts.folder / "a", hosts.address("a"), ()
        if kind == "managed":
            hosts("a", "init", "--transport", "udp", "--cluster", "vsync")
            hosts.stop("a")
        file = write(folder, static(host, kind) if kind.endswith("key") else common(host))
        if kind == "embedded":
            with seeded(folder / "own", f"{host}:7410", name="a", config=file) as node:
                assert_uses_the_file(node)
            return
        if kind.endswith("key"):
            create_key_file(folder / "one.key")
            create_key_file(folder / "other.key")
            add_key(folder / "clients.keys", "web", 1000, 1000, folder / "web.key")
        hosts.up_together("a", seeds="a", expect=1) if kind == "up" else hosts.start("a")
        assert_uses_the_file(hosts.url("a"))
