"""A static cluster, made from a copy of what a release has stored. Its nodes run this release or the last one."""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import signal
import struct
import subprocess
import sys
import tempfile
import tomllib
import zlib
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

import pytest

import vsync
from tests.timers import CALM_MS, timers_ms
from tests.waiting import until
from vsync.client.client import connect
from vsync.config.new_cluster import declaration
from vsync.helpers.clock import wall_us
from vsync.testing.local_cluster import die_with_parent, free_ports

NAMES = "abc"
LIMIT_S = 40.0
CONFIGS = ("cluster.toml", "remote.toml")
PORT = re.compile(r'(?<=:)\d+(?=")')
#: The version of each release by its commit, the oldest first. Two call themselves 0.2.0.
VERSIONS = {
    "78ab309": "0.1.0",
    "4fc77d6": "0.2.0",
    "68a3f4d": "0.2.0",
    "e4889033": "0.3.0",
    "74ccb8c2": "0.4.0",
    "62f31b4c": "0.5.0",
    "0a57a15a": "0.6.0",
    "4bfd287e": "0.7.0",
}
RELEASES = [Path(__file__).with_name(commit) for commit in VERSIONS]
SECOND, _, FOURTH, FIFTH, SIXTH, SEVENTH, EIGHTH = RELEASES[1:8]
LAST = RELEASES[-1]
COMPLETE = RELEASES[:6]  #: those with samples of all their formats; later ones omit what has not changed
SLOT, SECTOR = 64 * 1024, 512  #: of the file ``record``
SLOT_HEAD = struct.Struct(">8sQII")  #: magic, number, length of the body, its CRC-32; then the CRC-32 of this


def for_releases(*releases: Path) -> pytest.MarkDecorator:
    """Return a mark that runs a test for these releases only, the newest first."""
    return pytest.mark.parametrize("release", releases[::-1], indirect=True, ids=lambda path: path.name)


later_releases = for_releases(*COMPLETE[1:])  #: for tests of features that the first release lacks
managed_releases = for_releases(*COMPLETE[2:])  #: those with ``vsync init`` and kept locks
saving_releases = for_releases(*COMPLETE[4:])  #: those with saved lock tables, snapshot files and autopilot


def version_of(release: Path) -> str:
    return VERSIONS[release.name]


class Package(NamedTuple):
    """An installed release: where its programs are, and its modules, if these are not where Python looks."""

    programs: Path
    modules: Path | None = None

    @property
    def env(self) -> dict[str, str]:
        env = {key: value for key, value in os.environ.items() if not key.startswith(("PYTHONPATH", "VSYNC_"))}
        return env if self.modules is None else env | {"PYTHONPATH": str(self.modules)}

    @classmethod
    def install(cls, release: Path, directory: Path) -> Package:
        """Install the wheel of a release in a directory of its own."""
        (wheel,) = release.glob("*.whl")
        pip = [sys.executable, "-m", "pip", "install", "-q", "--disable-pip-version-check", "--no-index"]
        subprocess.run([*pip, "--no-deps", "--target", directory, wheel], check=True, timeout=100)
        return cls(directory / "bin", directory)

    @classmethod
    def from_environment(cls) -> Package:
        """Return the release whose programs are in ``PATH`` and whose modules are in ``PYTHONPATH``."""
        return cls(Path(shutil.which("vsyncd") or "").parent, Path(os.environ["PYTHONPATH"]))

    def run(self, program: str, *words: str | Path) -> subprocess.CompletedProcess[str]:
        """Run ``vsync``, ``dlm`` or ``vsyncd`` to its end."""
        command = [self.programs / program, *words]
        return subprocess.run(command, env=self.env, capture_output=True, text=True, timeout=LIMIT_S, check=False)


class Cluster:
    """Three nodes in a temporary folder; ``with`` ends what runs and removes it.

    ``part``: the folder within the release that has the cluster's files, if it is not the release's own.
    ``states``: start from the stored state directories. These also have the timers, until ``calm_down``.
    Without them, the cluster has the timers of ``tests/timers.py``.
    """

    def __init__(self, release: Path, states: bool = True, part: str = "") -> None:
        self.folder = Path(tempfile.mkdtemp(prefix="vsync-"))  # short, as sockets lie in it
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._never_started = set() if states else set(NAMES)
        source = release / part
        configs = {name: (source / name).read_text() for name in CONFIGS if (source / name).exists()}
        stored = sorted(set(PORT.findall("".join(configs.values()))))
        free = [port for port in map(str, free_ports(2 * len(stored))) if port not in stored]  # or replaced twice
        ports = dict(zip(stored, free[: len(stored)], strict=True))
        timers = "" if states else "".join(f"{key} = {value}\n" for key, value in timers_ms().items())
        for name, config in configs.items():
            moved = PORT.sub(lambda port: ports[port[0]], config) + (timers and f"[timing]\n{timers}")
            (self.folder / name).write_text(re.sub(r'"\.\.?/', f'"{self.folder}/', moved))
        for key in (*release.glob("*.key"), *release.glob("*.keys")):
            shutil.copyfile(key, self.folder / key.name)
            (self.folder / key.name).chmod(0o600)  # git does not keep that
        moves = {f":{stored}": f":{port}" for stored, port in ports.items()}
        for state in source.glob("*.state") if states else ():
            record = shutil.copytree(state, self.folder / state.name) / "record"
            record.write_bytes(with_addresses(record.read_bytes(), moves))

    def configure(self, old: str, new: str) -> None:
        """Replace a piece of ``cluster.toml``."""
        file = self.folder / "cluster.toml"
        assert old in file.read_text()
        file.write_text(file.read_text().replace(old, new))

    def remote_url(self, key: str = "live.key") -> str:
        """What a remote client connects to, at the node that was started with ``remote.toml``."""
        address = tomllib.loads((self.folder / "remote.toml").read_text())["remote"]["listen"]
        return f"vsync://{address}?key={self.folder / key}"

    def start(self, name: str, package: Package, config: str = "cluster.toml") -> None:
        """Start a node with the programs of ``package``."""
        is_new = name in self._never_started  # then the first grant does not wait for the keep time
        self._never_started.discard(name)
        with open(self.folder / f"{name}.log", "ab") as log:
            self._processes[name] = subprocess.Popen(
                [package.programs / "vsyncd", "--config", config, "--node", name],
                cwd=self.folder,
                env=package.env | (declaration(wall_us()) if is_new else {}),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                preexec_fn=die_with_parent(),
            )

    def leave(self, name: str) -> None:
        """End a node as an operator does it."""
        process = self._processes.pop(name)
        process.terminate()
        assert process.wait(LIMIT_S) == 0, self.logs()

    def kill(self, name: str) -> None:
        """Let a node crash."""
        process = self._processes.pop(name)
        process.kill()
        process.wait()

    @contextlib.contextmanager
    def paused(self, name: str) -> Iterator[None]:
        """A node stands still inside the block."""
        self._processes[name].send_signal(signal.SIGSTOP)
        yield
        self._processes[name].send_signal(signal.SIGCONT)

    def url(self, name: str) -> str:
        """What clients of a node connect to."""
        return f"unix://{self.folder / name}.sock"

    def status(self, name: str) -> dict[str, Any]:
        """The status of a node; empty if it cannot be asked."""
        try:
            with connect(self.url(name)) as session:
                return session.status()
        except (vsync.NotConnected, vsync.RequestFailed):
            return {}

    def together(self, names: str = NAMES) -> list[dict[str, Any]]:
        """Wait until ``names`` are in one primary view of exactly them; the status of each."""

        def agreed() -> list[dict[str, Any]] | None:
            found = [self.status(name) for name in names]
            views = [status.get("view") or {"id": None, "primary": False, "members": ()} for status in found]
            said = {(view["id"], view["primary"], *(each["name"] for each in view["members"])) for view in views}
            return found if said == {(views[0]["id"], True, *names)} else None

        try:
            return until(agreed, f"a view of {names}")
        except AssertionError as error:
            raise AssertionError(f"{error}\n{self.logs()}") from None

    def calm_down(self, names: str = NAMES) -> None:
        """Wait until ``names`` are together, and then replace the stored timers."""
        self.together(names)
        raise_timers(self.url(names[0]))
        self.together(names)

    def logs(self) -> str:
        """The ends of the nodes' logs, and the exit codes: a killed node logs as little as a slow one."""
        codes = {name: process.poll() for name, process in self._processes.items()}
        ends = [f"-- {log.name}\n{log.read_text()[-2000:]}" for log in sorted(self.folder.glob("*.log"))]
        return "\n".join([f"exit codes: {codes}", *ends])

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, *_: object) -> None:
        for process in self._processes.values():
            process.kill()
            process.wait()
        shutil.rmtree(self.folder)


def raise_timers(url: str) -> None:
    """Give a stored cluster the calm token timeout and lease. Tests check its keep time, so that stays."""
    with vsync.connect(url) as client:
        stored = client.settings()["settings"]
        calm = {f"timing.{key}": value for key, value in CALM_MS.items()}
        if changes := {key: value for key, value in calm.items() if stored[key] < value}:
            client.change_settings(changes, timeout=90)


def check_logs(folder: Path) -> None:
    """No daemon with its log in or below this folder has failed, or has found a fault in another one."""
    for log in folder.rglob("*.log"):
        text = log.read_text()
        assert not re.search("Traceback|diverged|garbage|damaged|corrupt", text), text[-3000:]


def has_operator_rights(url: str) -> bool:
    """Return whether the client key in ``url`` may administer its node."""
    with vsync.connect(url) as client:
        try:
            client.record()
        except vsync.RequestFailed as error:
            if error.code != "denied":
                raise
            return False
    return True


def with_addresses(record: bytes, moves: Mapping[str, str]) -> bytes:
    """Return the file ``record`` with parts of its addresses replaced, because it overrides the configuration.

    Each replacement has the length of the original, so only the checksums change.
    """
    slots = []
    for start in (0, SLOT):
        slot = record[start : start + SLOT]
        magic, number, length, _ = SLOT_HEAD.unpack_from(slot)
        if number:
            assert magic == b"vsync-2\n"
            body, rest = slot[SECTOR : SECTOR + length], slot[SECTOR + length :]
            for before, after in moves.items():
                assert len(before) == len(after)
                body = body.replace(before.encode(), after.encode())
            head = SLOT_HEAD.pack(magic, number, length, zlib.crc32(body))
            head += struct.pack(">I", zlib.crc32(head))
            slot = head + slot[len(head) : SECTOR] + body + rest
        slots.append(slot)
    return b"".join(slots)
