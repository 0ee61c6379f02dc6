"""The managed nodes that a release has stored, ready to run the current code."""

from __future__ import annotations

import base64
import hashlib
import os
import random
import re
import shutil
import subprocess
import sys
import tarfile
import threading
from collections.abc import Sequence
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

from tests.managed.hosts import Hosts
from tests.released.cluster import raise_timers, with_addresses
from tests.waiting import until
from vsync.cluster.keystore.folder import Folder
from vsync.cluster.keystore.invitation import Invitation
from vsync.testing.local_cluster import die_with_parent

STORED_HOST = "127.0.0.1"
CHECKSUM_BYTES = 16  #: at the end of a key store, a file ``seeds`` and a backup
#: A ``sitecustomize.py`` whose own modification time is the date, so that no test depends on the real one.
CALENDAR = "import os, time\ntime.time = lambda: os.stat(__file__).st_mtime\n"
DEFAULT_DATE = datetime(2027, 1, 2, tzinfo=UTC)  #: every stored invitation is valid on this day


def unpack(release: Path, part: str, folder: Path) -> None:
    """Extract an archive of a release, beside its keys, its join secret and its backup."""
    with tarfile.open(release / f"{part}.tar.xz") as archive:
        for member in archive:
            if member.isfile():
                (folder / member.name).parent.mkdir(parents=True, exist_ok=True)
                (folder / member.name).write_bytes(archive.extractfile(member).read())
    for file in (*release.glob("*.key"), release / "join.secret", release / "cluster.backup"):
        shutil.copyfile(file, folder / file.name)


class StoredHosts(Hosts):
    """A copy of the stored nodes. It has a loopback address of its own, because the stored ports may be in use."""

    def __init__(self, release: Path, part: str = "managed") -> None:
        super().__init__()
        self.host = "127.{}.{}.{}".format(*random.SystemRandom().choices(range(1, 10), k=3))
        if (release / part).is_dir():
            shutil.copytree(release / part, self.folder, dirs_exist_ok=True)
        else:
            unpack(release, part, self.folder)
        for name in ("single", "lone"):
            if (release / name).exists():
                shutil.copytree(release / name, self.folder / name)
        for path in (self.folder, *self.folder.rglob("*")):
            path.chmod(0o700 if path.is_dir() else 0o600)  # git does not store these permissions
        for config in self.folder.glob("*/vsyncd.toml"):
            self._relocate(config.parent)
        (self.folder / "sitecustomize.py").write_text(CALENDAR)
        self.set_date(DEFAULT_DATE)
        self.env["PYTHONPATH"] = str(self.folder)

    def _relocate(self, node: Path) -> None:
        config, record = node / "vsyncd.toml", node / "state/record"
        config.write_text(config.read_text().replace('"./', f'"{node}/'))
        if record.exists():
            record.write_bytes(with_addresses(record.read_bytes(), {STORED_HOST: self.host}))
        for file in (node / "state/key_store/present", node / "state/seeds"):
            if file.exists():
                file.write_bytes(self._relocated(file.read_bytes()))

    def _relocated(self, data: bytes) -> bytes:
        body = data[:-CHECKSUM_BYTES].replace(STORED_HOST.encode(), self.host.encode())
        return body + hashlib.sha256(body).digest()[:CHECKSUM_BYTES]

    def launch(self, name: str) -> None:
        """Start the daemon of a host that has no node yet, and therefore no status."""
        command = [sys.executable, "-P", "-m", "vsync.daemon", "-c", self.folder / name / "vsyncd.toml"]
        daemon = subprocess.Popen(command, env=self.env, stdin=subprocess.DEVNULL, preexec_fn=die_with_parent())
        threading.Thread(target=daemon.wait, daemon=True).start()
        until(lambda: self.pid(name), f"the start of {name}")

    def calm_down(self, names: Sequence[str]) -> None:
        """Wait until these nodes are together, and then replace the stored timers."""
        self.together(names)
        raise_timers(self.url(names[0]))
        self.together(names)

    def start_standby(self) -> None:
        """States are stored only once all nodes have been in one view. The voters are running."""
        if (self.folder / "standby").exists():
            self.start("standby")
            self.together([*"pqr", "standby"])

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

    def check_logs(self) -> None:
        for log in self.folder.glob("*/vsyncd.log"):
            assert not any(word in log.read_text() for word in ("Traceback", "state_repaired")), self.logs()
