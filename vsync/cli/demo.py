"""``vsync demo``: a cluster of real daemons on the loopback, and what happens when one of its nodes is killed.

This module starts the cluster, prints its views and measures the time. What is shown are *acts*: functions in the
entry point group ``vsync.demo``, which are called with the ``Stage``. The lock manager brings one. An act succeeds
by returning, and fails by raising ``ActFailed``.

With ``--keep`` or ``--dir`` nothing is shown, and the cluster runs until a signal stops it.
"""

from __future__ import annotations

import argparse
import contextlib
import fcntl
import json
import os
import secrets
import shlex
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from vsync.client import client
from vsync.client.events import ClusterView
from vsync.config.plugins import current_entry_points
from vsync.errors import ConfigError, NotConnected, RequestFailed, VsyncError
from vsync.helpers.option_types import whole
from vsync.helpers.url import DEFAULT_PORT, host_and_port, host_text
from vsync.ipc.remote.key_changes import add_key
from vsync.ipc.reply import SIGNAL_S
from vsync.testing.local_cluster import ClusterError, LocalCluster, LocalNode

__all__ = ["ACTS", "Act", "ActFailed", "Stage", "main"]

ACTS = "vsync.demo"  #: entry point group
SCHEMA = 1
MAX_NODES = 16
SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class ActFailed(VsyncError):
    """What was to be shown did not happen. The text says why."""


class Stage:
    """What an act gets: the cluster, and a way to print. ``say`` may be called by any thread."""

    def __init__(self, cluster: LocalCluster) -> None:
        self.cluster = cluster
        self._began = time.monotonic()
        self._voice = threading.Lock()

    def say(self, who: str, text: str) -> None:
        """Print one line: seconds since the start, who, what."""
        with self._voice:
            print(f"{time.monotonic() - self._began:6.2f} s  {who:<8} {text}", flush=True)


Act = Callable[[Stage], None]


def main(arguments: Sequence[str]) -> int:
    """Run the demo. Return 0, or 1 with a reason on stderr, or 128+n if signal n ended it."""
    options = _parse(arguments)
    try:
        with _ended_by_signals(), _new_cluster(options) as cluster:
            try:
                if isinstance(cluster, DevelopmentCluster):
                    _develop(cluster, options.json)
                elif options.keep:
                    _keep(cluster, options.json)
                else:
                    _show(cluster)
            finally:
                _hold_signals()
                cluster.close()
    except _Ended as end:
        return 128 + end.number
    except (ClusterError, ConfigError, ActFailed) as error:
        print(f"vsync demo: failed: {error}", file=sys.stderr)
        return 1
    return 0


def _new_cluster(options: argparse.Namespace) -> contextlib.AbstractContextManager[LocalCluster]:
    if options.dir is None:
        return contextlib.nullcontext(LocalCluster(options.nodes, name="demo"))
    return development_cluster(Path(options.dir), *(options.listen or host_and_port(DEFAULT_LISTEN)))


def command_line() -> argparse.ArgumentParser:
    """Return the parser of the arguments."""
    text = "Run a three-node cluster on this machine, and kill one node to show failover."
    parser = argparse.ArgumentParser(prog="vsync demo", description=text)
    parser.add_argument("--keep", action="store_true", help="Keep a cluster running until Ctrl-C.")
    parser.add_argument(
        "--nodes",
        type=whole(1, MAX_NODES),
        metavar="N",
        help=f"The number of nodes, from 3 to {MAX_NODES}. With --keep, 1 and 2 are also allowed. Default: 3.",
    )
    parser.add_argument(
        "--dir",
        metavar="DIR",
        help="Run one node for development until Ctrl-C, with a socket and a client key in this directory. The key "
        "and the stored data remain for later runs.",
    )
    parser.add_argument(
        "--listen",
        type=_address,
        metavar="HOST:PORT",
        help=f"With --dir, the address for remote clients. In a container, use 0.0.0.0. Default: {DEFAULT_LISTEN}.",
    )
    parser.add_argument(
        "--json",
        action="store_true",
        help="With --keep or --dir, print one line of JSON when the cluster is ready.",
    )
    return parser


def _address(text: str) -> tuple[str, int]:
    try:
        if text.isdecimal():
            raise ValueError("a port needs a host")
        return host_and_port(text)
    except ValueError as e:
        raise argparse.ArgumentTypeError(f"{e}; write an address like {DEFAULT_LISTEN}") from None


def _parse(arguments: Sequence[str]) -> argparse.Namespace:
    parser = command_line()
    options = parser.parse_args(list(arguments))
    if options.dir is not None:
        if options.nodes not in (None, 1):
            parser.error("--dir runs a single node; omit --nodes")
        return options
    if options.listen:
        parser.error("--listen requires --dir")
    if options.json and not options.keep:
        parser.error("--json requires --keep or --dir")
    options.nodes = options.nodes or 3
    if not (1 if options.keep else 3) <= options.nodes <= MAX_NODES:
        parser.error(
            f"--nodes must be from 3 to {MAX_NODES}, so that a majority survives (--keep also allows 1 and 2)"
        )
    return options


# -- the demo


def _show(cluster: LocalCluster) -> None:
    stage = Stage(cluster)
    stage.say(
        "demo", f"starting {len(cluster.nodes)} vsyncd daemons on the loopback interface, in {cluster.folder}"
    )
    with contextlib.closing(_Views(stage)):
        cluster.start()
        for name, act in _acts():
            try:
                act(stage)
            except NotConnected as error:
                raise ActFailed(f"{name}: {error}") from error
    stage.say("demo", "done")


def _acts() -> list[tuple[str, Act]]:
    return [(point.name, point.load()) for point in current_entry_points(ACTS)] or [("members", _members_act)]


def _members_act(stage: Stage) -> None:
    """Without any service: a node is killed, the others go on, it comes back."""
    cluster = stage.cluster
    stage.say(
        "demo", "no installed package provides a demo (entry point group vsync.cli.demo); showing only membership"
    )
    last = cluster.names[-1]
    stage.say("demo", f"kill -9 node {last} (pid {cluster[last].pid})")
    cluster.kill(last)
    cluster.wait_view(cluster.names[:-1])
    stage.say("demo", f"restarting node {last}")
    cluster.restart(last)
    cluster.wait_view(cluster.names)


class _Views:
    """Prints every regular view once, when the first node reports it."""

    def __init__(self, stage: Stage) -> None:
        self._stage = stage
        self._told: set[str] = set()
        self._lock = threading.Lock()
        self._over = threading.Event()
        for node in stage.cluster.nodes:
            threading.Thread(target=self._follow, args=(node.name, node.url), daemon=True).start()

    def close(self) -> None:
        """Print nothing any more."""
        self._over.set()

    def _follow(self, name: str, url: str) -> None:
        while not self._over.wait(0.05):
            try:
                with client.connect(url, "demo") as session:
                    for view in session.views():
                        self._tell(name, view)
            except (NotConnected, RequestFailed, TimeoutError):
                continue  # not up yet, or killed: it may be restarted

    def _tell(self, name: str, view: ClusterView) -> None:
        with self._lock:
            if view.transitional or view.id in self._told or self._over.is_set():
                return
            self._told.add(view.id)
        members = " ".join(member.name for member in view.members)
        changes = [f"+{member.name}" for member in view.joined] + [f"-{member.name}" for member in view.left]
        verdict = "primary" if view.primary else "not primary"
        self._stage.say(f"node {name}", f"view {view.id}: {members} ({verdict}) {' '.join(changes)}".rstrip())


# -- a cluster to keep


def _keep(cluster: LocalCluster, as_json: bool) -> None:
    cluster.start()
    with contextlib.suppress(_Ended):  # this is how it is meant to end
        if as_json:
            print(json.dumps(_description(cluster)), flush=True)
        else:
            _invite(cluster)
        while True:
            time.sleep(SIGNAL_S)  # signal.pause() would miss a signal that comes just before it


def _description(cluster: LocalCluster) -> dict[str, Any]:
    nodes = [node.to_json() for node in cluster.nodes]
    return {"v": SCHEMA, "VSYNC_URL": cluster.nodes[0].url, "nodes": nodes}


def _invite(cluster: LocalCluster) -> None:
    count = len(cluster.nodes)
    print(f"{'1 node is' if count == 1 else f'{count} nodes are'} up, in {cluster.folder}:")
    for node in cluster.nodes:
        print(f"  {node.name}  pid {node.pid}  {node.url}")
    print("\nIn another terminal:\n")
    print(f"  export VSYNC_URL={cluster.nodes[0].url}")
    print("  vsync status")
    print("\nRestart a node that you have killed with: vsyncd --config DIRECTORY/NAME.toml")
    print("Press Ctrl-C to stop all nodes.", flush=True)


# -- a node for development


def _develop(cluster: DevelopmentCluster, as_json: bool) -> None:
    """Raises ``ClusterError`` if the daemon exits, so that a container engine can restart the command."""
    cluster.start()
    (node,) = cluster.nodes
    assert node.process is not None
    with contextlib.suppress(_Ended):
        if as_json:
            remote = {"VSYNC_URL": cluster.remote_url, "VSYNC_CLIENT_KEY": str(cluster.key)}
            print(json.dumps(_description(cluster) | {"remote": remote}), flush=True)
        else:
            print(f"1 node is up. Its log is {node.log}.")
            print(f"\nFor programs on this host:\n\n  export VSYNC_URL={shlex.quote(node.url)}")
            print(f"\nFor remote clients (the node listens on {cluster.listen}):\n")
            print(f"  export VSYNC_URL={shlex.quote(cluster.remote_url)}")
            print(f"  export VSYNC_CLIENT_KEY={shlex.quote(str(cluster.key))}")
            print(
                f"\nPress Ctrl-C to stop the node. To discard its data, then delete {cluster.folder}.", flush=True
            )
        while (code := node.process.poll()) is None:
            time.sleep(SIGNAL_S)
        how = f"was killed by signal {-code}" if code < 0 else f"has exited with code {code}"
        raise ClusterError(f"the daemon {how}; see {node.log}")


# -- signals


class _Ended(BaseException):
    """A signal asks us to end."""

    def __init__(self, number: int) -> None:
        super().__init__(number)
        self.number = number


@contextlib.contextmanager
def _ended_by_signals() -> Iterator[None]:
    """Turn signals into ``_Ended`` in the main thread while the block runs."""

    def end(number: int, frame: object) -> None:
        _hold_signals()
        raise _Ended(number)

    old = {number: signal.signal(number, end) for number in SIGNALS}
    try:
        yield
    finally:
        for number, handler in old.items():
            signal.signal(number, handler)


def _hold_signals() -> None:
    """Cleaning up is not interrupted; it is short."""
    for number in SIGNALS:
        signal.signal(number, signal.SIG_IGN)


# -- development -----------------------------------------------------------------------------------------------
# The node of ``vsync demo --dir``: its socket, its client port, its client key and its stored data outlast a run.
#
# DIR/vsyncd.sock     for programs on this host
# DIR/client.key      for remote clients; it has no operator rights
# DIR/clients.keys    the key list
# DIR/demo.lock       marks the directory as ours, and is locked while the command runs
# DIR/node/           configuration, cluster key and log; replaced at each start
# DIR/node/a/         the state directory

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
        # The user may delete the directory between two runs, and the next one cannot know that. So no lock is kept.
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
            (directory / _NODE).mkdir(0o700, exist_ok=True)
            for path in (directory / _NODE).iterdir():
                if not path.is_dir():
                    path.unlink()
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
