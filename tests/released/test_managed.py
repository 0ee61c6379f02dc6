"""The managed cluster that a release has stored: key stores, settings, keys, invitations and its backup."""

from __future__ import annotations

import base64
import hashlib
import json
import os
import random
import re
import shutil
from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, NamedTuple

import pytest

import dlm
import vsync
from tests.managed.hosts import Hosts
from tests.released.cluster import LIMIT_S, has_operator_rights, managed_releases, recent_releases, with_addresses
from tests.waiting import until
from vsync.keystore.folder import Folder
from vsync.keystore.invitation import Invitation

pytestmark = [pytest.mark.live, pytest.mark.long]


class Known(NamedTuple):
    """What the release reported about its cluster."""

    key: str  #: the fingerprint of the rotated cluster key
    fence: int  #: the last fencing token
    expiry: datetime  #: the day on which the invitations expire
    answer: str  #: the setting ``locks.answer``
    clients: list[tuple[str, int, bool]]  #: name, user, and whether the key has operator rights


KNOWN = {
    "68a3f4d": Known(
        "7243dd12", 405058790887522305, datetime(2027, 1, 26, tzinfo=UTC), "delivery", [("live", 4244, False)]
    ),
    "e4889033": Known(
        "572bb1f0",
        406060596304281599,
        datetime(2027, 1, 29, tzinfo=UTC),
        "stable",
        [("live", 4244, False), ("operator", 4247, True)],
    ),
}
NODES = "pqr"
STORED_HOST = "127.0.0.1"
MOVED_TO, RESTORED_AT = 27586, 27594  #: ports: that of r since its move, and an unused one
CHECKSUM_BYTES = 16  #: at the end of a key store and of a backup
#: A ``sitecustomize.py`` whose own modification time is the date, so that no test depends on the real one.
CALENDAR = "import os, time\ntime.time = lambda: os.stat(__file__).st_mtime\n"


class StoredHosts(Hosts):
    """A copy of the stored nodes. It has a loopback address of its own, because the stored ports may be in use."""

    def __init__(self, release: Path) -> None:
        super().__init__()
        self.host = "127.{}.{}.{}".format(*random.SystemRandom().choices(range(1, 10), k=3))
        shutil.copytree(release / "managed", self.folder, dirs_exist_ok=True)
        for path in (self.folder, *self.folder.rglob("*")):
            path.chmod(0o700 if path.is_dir() else 0o600)  # git does not store these permissions
        for node in self.names:
            self._relocate(self.folder / node)
        (self.folder / "sitecustomize.py").write_text(CALENDAR)
        self.env["PYTHONPATH"] = str(self.folder)

    def _relocate(self, node: Path) -> None:
        config, record, store = node / "vsyncd.toml", node / "state/record", node / "state/key_store/present"
        config.write_text(config.read_text().replace('"./', f'"{node}/'))
        record.write_bytes(with_addresses(record.read_bytes(), {STORED_HOST: self.host}))
        store.write_bytes(self._relocated(store.read_bytes()))

    def _relocated(self, data: bytes) -> bytes:
        body = data[:-CHECKSUM_BYTES].replace(STORED_HOST.encode(), self.host.encode())
        return body + hashlib.sha256(body).digest()[:CHECKSUM_BYTES]

    def set_date(self, date: datetime) -> None:
        os.utime(self.folder / "sitecustomize.py", (date.timestamp(),) * 2)

    def invitation(self, name: str) -> str:
        """Return a stored invitation with the addresses of this copy."""
        stored = Invitation.parse((self.folder / f"{name}.invitation").read_text())
        addresses = tuple(address.replace(STORED_HOST, self.host) for address in stored.addresses)
        return replace(stored, addresses=addresses).text()

    def backup(self) -> str:
        """Give the stored backup the addresses of this copy, because a restore probes them. Return its path."""
        path = self.folder / "cluster.backup"
        head, letters, tail = re.split(r"(?<=-----\n)([^-]+)", path.read_text())
        path.write_text(head + base64.encodebytes(self._relocated(base64.b64decode(letters))).decode() + tail)
        return str(path)

    def remote_url(self, node: str, key: str) -> str:
        port = int(Folder(self.folder / node / "state").read().own.addresses[0].partition(":")[2])
        return f"vsync://{self.host}:{port + 2}?key={self.folder / key}"


def ask(hosts: Hosts, node: str, *words: str) -> dict[str, Any]:
    return json.loads(hosts(node, *words, "--json"))


@pytest.fixture
def stored(release: Path) -> Iterator[StoredHosts]:
    """The stored cluster, running the current code on the day before its invitations expire."""
    with StoredHosts(release) as hosts:
        hosts.set_date(KNOWN[release.name].expiry - timedelta(days=1))
        for node in NODES:
            hosts.start(node)
        hosts.together(NODES)
        yield hosts
        for log in hosts.folder.glob("*/vsyncd.log"):
            assert not any(word in log.read_text() for word in ("Traceback", "state_repaired")), hosts.logs()


def check_settings_and_client_keys(hosts: StoredHosts, nodes: str, known: Known) -> None:
    for node in nodes:
        settings = ask(hosts, node, "config", "show")["settings"]
        assert (settings["timing.keep_ms"], settings["locks.answer"]) == (9000, known.answer)
        clients = ask(hosts, node, "clients", "ls")["clients"]
        assert [(row["name"], row["uid"], row["operator"]) for row in clients] == known.clients
        with dlm.connect(hosts.remote_url(node, "live.key")) as locks, locks.lock("x", timeout=LIMIT_S) as held:
            assert held.fence > known.fence
        with pytest.raises(dlm.DLMError, match=r"revoked(?!\.key)"):
            dlm.connect(hosts.remote_url(node, "revoked.key"))
        for name, _, is_operator in known.clients:
            assert has_operator_rights(hosts.remote_url(node, f"{name}.key")) == is_operator


@managed_releases
def test_stored_settings_and_keys_stay_in_force(release: Path, stored: StoredHosts) -> None:
    """In the cluster of 68a3f4d, node r missed the revocation, so it must first fetch the newer key store."""
    known = KNOWN[release.name]
    assert stored.votes("p") == dict.fromkeys(NODES, 1)
    check_settings_and_client_keys(stored, NODES, known)
    assert [row["key"] for row in ask(stored, "p", "keys", "show")["nodes"]] == [known.key] * 3


@managed_releases
def test_a_stored_invitation_admits_a_host_unless_revoked_or_expired(release: Path, stored: StoredHosts) -> None:
    expiry = KNOWN[release.name].expiry
    assert "has been revoked" in stored.refusal("s", "join", stored.invitation("revoked"))
    stored.set_date(expiry + timedelta(days=1))
    assert "invitation expired at" in stored.refusal("s", "join", stored.invitation("open"))
    stored.set_date(expiry - timedelta(days=1))
    stored("s", "join", stored.invitation("open"))
    stored.together(NODES + "s")


@recent_releases
def test_the_stored_replica_records_await_the_moved_node_that_had_the_only_copy(release: Path) -> None:
    with StoredHosts(release) as hosts:
        for node in "pq":
            hosts.start(node)
        hosts.together("pq")
        with vsync.connect(hosts.url("p")) as client:
            with vsync.ReplicatedDict(client, "sample/new") as new:  # without the records, this would wait too
                new.set("key", 1, timeout=LIMIT_S)
            with vsync.ReplicatedDict(client, "sample/dict") as awaited:
                assert until(lambda: awaited_nodes(hosts), "an awaited node") == ["r"]
                assert not awaited.current
        hosts.start("r")
        hosts.together(NODES)
        addresses = {row["name"]: row["addresses"] for row in ask(hosts, "q", "nodes")["nodes"]}
        assert list(addresses) == list(NODES)
        assert addresses["r"] == [f"{hosts.host}:{MOVED_TO}"]


def awaited_nodes(hosts: Hosts) -> list[str]:
    return [node for row in ask(hosts, "p", "groups")["replicas"] for node in row["awaited"]]


@recent_releases
def test_a_removed_node_remembers_its_removal(release: Path) -> None:
    """It runs alone, so only its own disk can tell it."""
    with StoredHosts(release) as hosts:
        hosts.start("gone")

        def codes() -> set[str]:
            return {row["code"] for row in json.loads(hosts.attempt("gone", "check", "--json").stdout)["findings"]}

        until(lambda: "removed" in codes(), "the finding")
        assert not hosts.status("gone")["view"]["primary"]
        assert "state_repaired" not in (hosts.folder / "gone/vsyncd.log").read_text()


@recent_releases
def test_the_stored_backup_restores_settings_and_client_keys(release: Path) -> None:
    with StoredHosts(release) as hosts:
        hosts("t", "restore", hosts.backup(), "--yes", "--address", f"{hosts.host}:{RESTORED_AT}")
        check_settings_and_client_keys(hosts, "t", KNOWN[release.name])
