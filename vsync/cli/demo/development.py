"""The node of ``vsync demo --dir``: its socket, its client port and its client key are the same in every run.

DIR/vsyncd.sock     for programs on this host
DIR/client.key      for remote clients; it has no operator rights
DIR/clients.keys    the key list
DIR/demo.lock       marks the directory as ours, and is locked while the command runs
DIR/node/           configuration, state and log; replaced at each start
"""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import secrets
import shutil
import socket
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from vsync.errors import ConfigError
from vsync.helpers.url import DEFAULT_PORT, host_text
from vsync.ipc.remote.key_changes import add_key
from vsync.testing.local_cluster import LocalCluster, LocalNode

DEFAULT_LISTEN = f"127.0.0.1:{DEFAULT_PORT}"
_LOCK, _NODE, _SOCKET, _KEY, _KEY_LIST = "demo.lock", "node", "vsyncd.sock", "client.key", "clients.keys"
_NOBODY = 65_534
_LONGEST_SOCKET = 107  #: bytes in the path of a Unix socket
_LOOPBACK = {"0.0.0.0": "127.0.0.1", "::": "::1"}


class DevelopmentCluster(LocalCluster):
    """One node that also serves remote clients. ``development_cluster`` prepares its directory."""

    def __init__(self, directory: Path, host: str, port: int) -> None:
        self.directory, self.key = directory, directory / _KEY
        self.listen = host_text(host, port)
        self.remote_url = f"vsync://{host_text(_LOOPBACK.get(host, host), port)}"
        # The next run starts with an empty directory and grants immediately, so no lock may outlive this one.
        super().__init__(1, folder=directory / _NODE, name="demo", timing={"keep_ms": 0})

    def _node(self, index: int, port: int, links: int) -> LocalNode:
        return replace(super()._node(index, port, links), socket=self.directory / _SOCKET)

    def _configure(self, own: LocalNode) -> None:
        super()._configure(own)
        with own.config.open("a") as file:
            file.write(f'\n[remote]\nlisten = {json.dumps(self.listen)}\nkeys = "../{_KEY_LIST}"\n')


@contextlib.contextmanager
def development_cluster(directory: Path, host: str, port: int) -> Iterator[DevelopmentCluster]:
    """Reserve the directory, and yield a cluster that has not started. Raises ``ConfigError``."""
    directory = directory.absolute()
    if len(os.fsencode(directory / _SOCKET)) > _LONGEST_SOCKET:
        raise ConfigError(f"the path {directory} is too long for a Unix socket; choose a shorter one")
    with contextlib.ExitStack() as stack:
        try:
            stack.enter_context(_reserved(directory))
            _check_port(host, port)
            _ensure_key(directory)
            if (directory / _NODE).exists():
                shutil.rmtree(directory / _NODE)
            (directory / _NODE).mkdir(0o700)
            cluster = DevelopmentCluster(directory, host, port)
        except OSError as e:
            raise ConfigError(f"{e.filename or directory} cannot be used: {e.strerror or e}") from None
        yield cluster


@contextlib.contextmanager
def _reserved(directory: Path) -> Iterator[None]:
    """Each start deletes files, so the directory must be empty or from an earlier run."""
    directory.mkdir(0o700, parents=True, exist_ok=True)
    names = set(os.listdir(directory)) - {"lost+found"}
    if names and _LOCK not in names:
        raise ConfigError(f"{directory} contains other files; choose a new or empty directory")
    with (directory / _LOCK).open("a") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            remedy = "use that node, or choose a different --dir and --listen"
            raise ConfigError(f"another vsync demo is already running in {directory}; {remedy}") from None
        (directory / ".gitignore").write_text("*\n")  # the keys are secret
        yield


def _check_port(host: str, port: int) -> None:
    """The daemon would fail too, but with an error about a configuration file that the user has not written."""
    try:
        socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET).close()
    except OSError as e:
        cause = os.strerror(e.errno) if e.errno and e.errno > 0 else "the name cannot be resolved"
        remedy = "choose a different address with --listen"
        raise ConfigError(f"cannot listen on {host_text(host, port)}: {cause}; {remedy}") from None


def _ensure_key(directory: Path) -> None:
    """Create the client key unless it exists. A key that the user has moved elsewhere stays valid."""
    key, key_list = directory / _KEY, directory / _KEY_LIST
    if not key_list.exists():
        key.unlink(missing_ok=True)  # no node could accept it
    if not key.exists():
        # The key shares lockspaces with this user's local programs. A key of root would have operator rights.
        uid, gid = (os.geteuid(), os.getegid()) if os.geteuid() else (_NOBODY, _NOBODY)
        add_key(key_list, f"demo-{secrets.token_hex(3)}", uid, gid, key)
