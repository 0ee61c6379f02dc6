"""Starts ``vsyncd`` as a real process."""

from __future__ import annotations

import fcntl
import os
import signal
import subprocess
import sys
import termios
from collections.abc import Iterator, Sequence
from pathlib import Path

import vsync
from tests.timers import timers_ms
from tests.vsync.transport.ports import free_ports
from tests.waiting import until
from vsync.errors import NotConnected
from vsync.transport.cluster_key import create_key_file

TEXT = """
[cluster]
name = "test"
key = "cluster.key"
{nodes}
[timing]
{timing}
[daemon]
socket = "{folder}/{{node}}.sock"
state_dir = "{folder}/{{node}}.state"
"""


class Daemons:
    """A configuration in a folder, and the daemons started from it."""

    def __init__(self, folder: Path, names: str) -> None:
        self.folder = folder
        self.file = folder / "cluster.toml"
        self.ports = free_ports(len(names))
        self.running: dict[str, subprocess.Popen[str]] = {}
        nodes = [
            f'[[nodes]]\nid = {i}\nname = "{name}"\naddress = "127.0.0.1:{self.ports[i - 1]}"\n'
            for i, name in enumerate(names, 1)
        ]
        create_key_file(folder / "cluster.key")
        lines = [f"{key} = {value}\n" for key, value in timers_ms().items()]
        self.file.write_text(TEXT.format(nodes="".join(nodes), timing="".join(lines), folder=folder))

    def start(
        self, name: str, *more: str, ignored: Sequence[int] = (), terminal: int = subprocess.PIPE, **env: str
    ) -> subprocess.Popen[str]:
        """``ignored``: signals that it inherits as ignored; ``terminal``: its own, otherwise it has none."""
        command = [sys.executable, "-m", "vsync.daemon", "-c", str(self.file), "--node", name, *more]

        def prepare() -> None:
            for number in ignored:
                signal.signal(number, signal.SIG_IGN)
            if terminal != subprocess.PIPE:
                fcntl.ioctl(0, termios.TIOCSCTTY, 0)

        self.running[name] = subprocess.Popen(
            command, stdin=terminal, stderr=terminal, stdout=terminal, text=True, env={**os.environ, **env},
            start_new_session=True, preexec_fn=prepare,
        )  # fmt: skip
        return self.running[name]

    def connect(self, name: str) -> vsync.Client:
        def attempt() -> vsync.Client | None:
            assert self.running[name].poll() is None, self.running[name].communicate()[1]
            try:
                return vsync.connect(str(self.folder / f"{name}.sock"))
            except NotConnected:
                return None

        client: vsync.Client = until(attempt, f"daemon {name}")
        return client

    def stop(self, name: str, number: int = signal.SIGTERM) -> tuple[int, str]:
        process = self.running.pop(name)
        process.send_signal(number)
        _, log = process.communicate(timeout=20)
        return process.returncode, log


def some_daemons(tmp_path: Path) -> Iterator[Daemons]:
    daemons = Daemons(tmp_path, "ab")
    yield daemons
    for process in daemons.running.values():
        process.kill()
        process.communicate()


def views(client: vsync.Client, count: int) -> vsync.ClusterView:
    return next(v for v in client.views() if len(v.members) == count and not v.transitional)
