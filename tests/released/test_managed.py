"""The managed cluster that a release has stored: key stores, settings, client keys and invitations."""

from __future__ import annotations

import hashlib
import json
import os
import random
import shutil
from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, NamedTuple

import pytest

import dlm
from tests.managed.hosts import Hosts
from tests.released.cluster import LIMIT_S, managed_releases, with_addresses
from tests.released.surface import fields
from vsync.keystore.folder import Folder
from vsync.keystore.invitation import Invitation

pytestmark = [pytest.mark.live, pytest.mark.long, managed_releases]


class Known(NamedTuple):
    """What the release reported about its cluster."""

    key: str  #: the fingerprint of the rotated cluster key
    fence: int  #: the last fencing token
    expiry: datetime  #: the day on which the invitations expire
    clients: list[tuple[str, int, bool]]  #: name, user, and whether the key has operator rights


KNOWN = {
    "68a3f4d": Known("7243dd12", 405058790887522305, datetime(2027, 1, 26, tzinfo=UTC), [("live", 4244, False)]),
    "e4889033": Known(
        "572bb1f0",
        406060596304281599,
        datetime(2027, 1, 29, tzinfo=UTC),
        [("live", 4244, False), ("operator", 4247, True)],
    ),
}
NODES = "pqr"
STORED_HOST = "127.0.0.1"
CHECKSUM_BYTES = 16  #: at the end of a key store's file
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
        for node in NODES:
            self._relocate(self.folder / node)
        (self.folder / "sitecustomize.py").write_text(CALENDAR)
        self.env["PYTHONPATH"] = str(self.folder)

    def _relocate(self, node: Path) -> None:
        config, record, store = node / "vsyncd.toml", node / "state/record", node / "state/key_store/present"
        config.write_text(config.read_text().replace('"./', f'"{node}/'))
        record.write_bytes(with_addresses(record.read_bytes(), {STORED_HOST: self.host}))
        body = store.read_bytes()[:-CHECKSUM_BYTES].replace(STORED_HOST.encode(), self.host.encode())
        store.write_bytes(body + hashlib.sha256(body).digest()[:CHECKSUM_BYTES])

    def set_date(self, date: datetime) -> None:
        os.utime(self.folder / "sitecustomize.py", (date.timestamp(),) * 2)

    def invitation(self, name: str) -> str:
        """Return a stored invitation with the addresses of this copy."""
        stored = Invitation.parse((self.folder / f"{name}.invitation").read_text())
        addresses = tuple(address.replace(STORED_HOST, self.host) for address in stored.addresses)
        return replace(stored, addresses=addresses).text()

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


def test_stored_settings_and_keys_stay_in_force(release: Path, stored: StoredHosts) -> None:
    """In the cluster of 68a3f4d, node r missed the revocation, so it must first fetch the newer key store."""
    known = KNOWN[release.name]
    assert stored.votes("p") == dict.fromkeys(NODES, 1)
    assert ask(stored, "p", "config", "show")["settings"]["timing.keep_ms"] == 9000
    clients = ask(stored, "r", "clients", "ls")["clients"]
    assert [(row["name"], row["uid"], row["operator"]) for row in clients] == known.clients
    for node in NODES:
        with dlm.connect(stored.remote_url(node, "live.key")) as locks, locks.lock("x", timeout=LIMIT_S) as held:
            assert held.fence > known.fence
        with pytest.raises(dlm.DLMError, match=r"revoked(?!\.key)"):
            dlm.connect(stored.remote_url(node, "revoked.key"))
    assert [row["key"] for row in ask(stored, "p", "keys", "show")["nodes"]] == [known.key] * 3


def test_a_stored_invitation_admits_a_host_unless_revoked_or_expired(release: Path, stored: StoredHosts) -> None:
    expiry = KNOWN[release.name].expiry
    assert "has been revoked" in stored.refusal("s", "join", stored.invitation("revoked"))
    stored.set_date(expiry + timedelta(days=1))
    assert "invitation expired at" in stored.refusal("s", "join", stored.invitation("open"))
    stored.set_date(expiry - timedelta(days=1))
    stored("s", "join", stored.invitation("open"))
    stored.together(NODES + "s")


def test_scripts_find_every_json_field_of_the_commands_for_managed_clusters(release: Path) -> None:
    with Hosts() as hosts:
        now = {"init": ask(hosts, "a", "init")}
        now["join"] = ask(hosts, "b", "join", now["init"]["invitations"][0]["text"])
        hosts("a", "clients", "add", "web", "--user", "4242")
        for command in ("invite", "invite --list", "clients ls", "adopt", "status", "keys rotate"):
            now[command] = ask(hosts, "a", *command.split())
    before = json.loads((release / "api.json").read_text())["json"]
    for command, answer in now.items():
        assert set(before[f"vsync {command} (managed)"]) <= fields(answer), command
