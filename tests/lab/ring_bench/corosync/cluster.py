"""Three corosync daemons on this machine, to compare our own figures with.

Each runs in a network namespace of its own, as corosync's nodes must differ by address. They have corosync's
defaults, and no encryption unless it is asked for. Needs root, iproute2, corosync and libcpg. The views are those
of a process group with one member for each node; a node is back when its member has joined again.
"""

from __future__ import annotations

import contextlib
import ctypes.util
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

from tests.lab.ring import network_namespaces as netns
from tests.lab.ring_bench.failover.subject import NotSeen, Watch
from tests.lab.ring_bench.opened import Opened
from vsync.testing.local_cluster import die_with_parent

PREFIX = "vsbench"
NET = "10.97"
START_S = 30.0
REST_S = 1.0
KEY_BYTES = 1024


def missing() -> str:
    """Return why corosync cannot be measured here; nothing if it can."""
    for program, package in (("corosync", "corosync"), ("unshare", "util-linux")):
        if shutil.which(program) is None:
            return f"{program} is not installed (package {package})"
    if ctypes.util.find_library("cpg") is None:
        return "libcpg is not installed (package libcpg4)"
    return netns.missing()


class CorosyncSubject(Opened):
    """Has the methods of ``CabledSubject``. The nodes are called 1, 2, 3."""

    names = ("1", "2", "3")

    def __init__(self, *, encrypted: bool = False) -> None:
        self.folder = Path(tempfile.mkdtemp(prefix="vsync-corosync-"))
        self._crypto = _crypto(self.folder / "key") if encrypted else ""
        self.network = netns.Network(PREFIX, NET, self.names)
        self._daemons: dict[str, subprocess.Popen[Any]] = {}
        self._watchers: dict[str, subprocess.Popen[Any]] = {}
        self._followers: list[threading.Thread] = []
        self._watch = Watch(())
        self._lock = threading.Lock()
        self._present: dict[str, tuple[list[str], int]] = {}  # by watcher: the members it was told last, and when

    @contextlib.contextmanager
    def watch(self, names: Iterable[str]) -> Iterator[Watch]:
        """Watch the members of the process group, as the members at these nodes see them."""
        watch = Watch(names)
        with self._lock:
            self._watch = watch
            for name in names:
                watch.saw(name, *self._present.get(name, ([], 0)))
        yield watch
        with self._lock:
            self._watch = Watch(())

    def kill(self, name: str) -> None:
        self._daemons[name].kill()

    def leave(self, name: str) -> None:
        self._daemons[name].terminate()

    def stop(self, name: str) -> None:
        self._daemons[name].send_signal(signal.SIGSTOP)

    def cont(self, name: str) -> None:
        self._daemons[name].send_signal(signal.SIGCONT)

    def restart(self, name: str) -> None:
        """Start daemon and group member again when the old ones have ended."""
        for process in (self._daemons[name], self._watchers[name]):
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(10)
            process.kill()
            process.wait()
        self._start(name)

    def settle(self) -> None:
        with self.watch(self.names) as watch:
            watch.until(self.names, START_S)
        time.sleep(REST_S)

    def run(self, name: str, *command: str, **pipes: Any) -> subprocess.Popen[Any]:
        """Start a program where daemon ``name`` is, with the same ``/run``."""
        script = 'mount --bind "$0" /run && exec "$@"'
        inside = [*self.network.inside(name), "unshare", "-m", "sh", "-c", script]
        return subprocess.Popen(
            [*inside, str(self.folder / name / "run"), *command], preexec_fn=die_with_parent(), **pipes
        )

    def _open(self, stack: contextlib.ExitStack) -> None:
        stack.callback(self._close)
        self.network.make()
        for name in self.names:
            self._start(name)
        try:
            self.settle()
        except NotSeen as e:
            logs = "".join(p.read_text(errors="replace")[-800:] for p in sorted(self.folder.glob("*.out")))
            raise NotSeen(f"corosync did not form a ring of three: {logs}") from e

    def _close(self) -> None:
        for process in (*self._watchers.values(), *self._daemons.values()):
            process.kill()
            process.wait()
        for follower in self._followers:
            follower.join(5)
        self.network.remove()
        shutil.rmtree(self.folder, ignore_errors=True)

    def _start(self, name: str) -> None:
        """Start a daemon with a ``/run`` of its own for its pid file, and a group member beside it."""
        folder = self.folder / name
        for sub in ("state", "run"):
            (folder / sub).mkdir(parents=True, exist_ok=True)
        config = folder / "corosync.conf"
        addresses = {name: self.network.address(name) for name in self.names}
        config.write_text(_config(addresses, folder, self._crypto))
        quiet = subprocess.DEVNULL
        with open(self.folder / f"{name}.out", "ab") as out:
            daemon = ("corosync", "-f", "-c", str(config))
            self._daemons[name] = self.run(name, *daemon, stdin=quiet, stdout=out, stderr=out)
        watcher = (sys.executable, "-P", "-m", "tests.lab.ring_bench.corosync.cpg_watch")
        self._watchers[name] = self.run(name, *watcher, stdin=quiet, stdout=subprocess.PIPE, text=True)
        follower = threading.Thread(target=self._follow, args=(name, self._watchers[name]), daemon=True)
        follower.start()
        self._followers.append(follower)

    def _follow(self, name: str, process: subprocess.Popen[Any]) -> None:
        assert process.stdout is not None
        with process.stdout:
            for line in process.stdout:
                at, nodes = json.loads(line)
                with self._lock:
                    self._present[name] = ([str(node) for node in nodes], at)
                    self._watch.saw(name, *self._present[name])


def _crypto(key: Path) -> str:
    """Make a key. Return the lines of the configuration that use it."""
    key.write_bytes(os.urandom(KEY_BYTES))
    key.chmod(0o400)
    return f"  crypto_cipher: aes256\n  crypto_hash: sha256\n  keyfile: {key}\n"


def _config(addresses: Mapping[str, str], folder: Path, crypto: str) -> str:
    node = "  node {{\n    nodeid: {0}\n    name: n{0}\n    ring0_addr: {1}\n  }}"
    nodes = [node.format(*each) for each in addresses.items()]
    return "\n".join(
        [
            f"totem {{\n  version: 2\n  cluster_name: bench\n  transport: knet\n{crypto}}}",
            "nodelist {", *nodes, "}",
            "quorum {\n  provider: corosync_votequorum\n}",
            f"system {{\n  state_dir: {folder}/state\n  sched_rr: no\n  priority: min\n}}",
            "logging {\n  to_stderr: yes\n  to_syslog: no\n}",
        ]
    ) + "\n"  # fmt: skip
