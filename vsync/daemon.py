"""``vsyncd``: one node of the cluster, in the foreground, serving the programs of its host.

Start-up errors – configuration, state directory, port, socket – are one line on stderr and exit code 1. SIGTERM and
SIGINT leave the ring gracefully; a second signal ends the process at once. SIGUSR2 writes a flight recording.

SIGHUP does the same as SIGTERM if the daemon was started on a terminal, as it means that this was closed. Otherwise
it comes from a service manager, a script or logrotate: then the daemon reads log level and keys again and goes on.
If it is ignored from the start, as under nohup, it stays ignored. Exit codes: 0 left, 1 error, 2 usage.
"""

from __future__ import annotations

import argparse
import contextlib
import faulthandler
import gc
import os
import signal
import sys
import threading
import time
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

if __name__ == "__main__":  # this process is only a daemon, so it may change global state to import faster
    gc.disable()
    sys.modules["rich"] = None  # type: ignore[assignment]  # structlog would load it for output that is never used
    import structlog  # noqa: F401

    del sys.modules["rich"]

import vsync
from vsync.client.client import Client
from vsync.cluster.keystore.folder import Folder, StoredNode
from vsync.cluster.keystore.wishes import FILE as WISHES_FILE
from vsync.cluster.keystore.wishes import Wishes
from vsync.cluster.lifecycle import Command, HostState, Names, decide
from vsync.config.file import (
    DEFAULT_CONFIG,
    DaemonConfig,
    Settings,
    directory_option,
    load,
    load_daemon,
    load_site,
    with_paths,
)
from vsync.errors import ConfigError, VsyncError
from vsync.helpers.logs import configure, get_logger, print_error
from vsync.helpers.text import one_line
from vsync.ipc.portability import require_gil, require_linux
from vsync.runtime.config_check import is_waiting, print_check, print_waiting_check
from vsync.runtime.process_setup import set_up_process
from vsync.runtime.reload import reload, reload_log_settings
from vsync.runtime.storage.state_directory import record_of
from vsync.runtime.systemd import Systemd
from vsync.runtime.thread import LaunchSettings, NodeThread
from vsync.transport.address import may_be_elsewhere
from vsync.transport.host_names import HostNames

if TYPE_CHECKING:
    from vsync.cluster.seeds.supervisor import Supervisor

__all__ = ["main"]

STDERR = 2
ENDED = "ended"
RECORD = "SIGUSR2"  #: writes a flight recording
RELOAD = "SIGHUP"  #: reads log level and cluster keys again, if the daemon has no terminal
LAUNCH_S = 20.0  #: how long systemd's start waits for the stored node of a host that uses seeds
SAME_SIGNAL_S = 0.5  #: a second signal within this time repeats the first one

_log = get_logger("vsync.daemon")


def main(argv: Sequence[str] | None = None) -> int:
    """Run the program. Return the exit code."""
    parser = _parser()
    args = parser.parse_args(argv)
    if args.user is not None and not args.check_config:
        parser.error("--user requires --check-config; to run the daemon as a different user, start it as that user")
    systemd = Systemd()
    caller: int | None = None  # the first standard error, while the log has its place and no node has started
    try:
        require_linux("the daemon")
        require_gil()
        _refuse_new_host(args.config)
        if args.check_config and (seeded := _seeded_daemon(args)) and is_waiting(seeded):
            return print_waiting_check(args.config, seeded)
        if args.check_config:
            return print_check(args.config, _settings(args), args.user)
        host = _Host(args)
        if host.daemon.log_file is not None:
            with contextlib.suppress(OSError):  # it is closed
                caller = os.dup(STDERR)
        _open_log(host.daemon.log_file)
        configure(args.log_level or host.daemon.log_level, host.daemon.log_format)
        set_up_process()
        faulthandler.enable(STDERR)  # the watchdog sends SIGABRT: the log then shows where each thread stood
        events = _Events()
        node = host.start(systemd)
        if caller is not None:
            os.close(caller)  # whoever reads that pipe may wait for its end
            caller = None
        return _serve(host, node, events, systemd)
    except VsyncError as e:
        print_error(f"vsyncd: {e}")
        with contextlib.suppress(OSError):
            if caller is not None and not os.path.sameopenfile(caller, STDERR):
                os.write(caller, f"vsyncd: {one_line(str(e))}\n".encode(errors="backslashreplace"))
        if not args.check_config:
            systemd.notify(one_line(f"STATUS={e}"))
        return 1
    finally:
        systemd.close()


def command_lines() -> dict[str, object]:
    """Return the parser, for man pages and shell completion."""
    return {"vsyncd": _parser()}


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="vsyncd",
        description="Run one node of a vsync cluster in the foreground.",
        epilog="The daemon leaves the cluster gracefully on SIGTERM or SIGINT, or when its terminal closes. If "
        "it has no terminal, SIGHUP reloads log_level and the keys. Exit codes: 0 left the cluster "
        "gracefully, 1 error, 2 usage error.",
    )
    parser.add_argument(
        "-c",
        "--config",
        metavar="FILE",
        default=os.environ.get("VSYNC_CONFIG", str(DEFAULT_CONFIG)),
        help=f"The configuration file. Default: $VSYNC_CONFIG if set, otherwise {DEFAULT_CONFIG}.",
    )
    parser.add_argument(
        "-n",
        "--node",
        metavar="NAME",
        help="Which of the configured nodes to run, by name or id. Default: [node] in the configuration file "
        "if set, otherwise the host name.",
    )
    parser.add_argument("--socket", metavar="PATH", help="The Unix socket for clients. Overrides [daemon] socket.")
    parser.add_argument("--state-dir", metavar="PATH", help="The state directory. Overrides [daemon] state_dir.")
    parser.add_argument(
        "--log-level",
        choices=("debug", "info", "warning", "error"),
        help="The log level. Overrides [daemon] log_level.",
    )
    parser.add_argument("--check-config", action="store_true", help="Check the configuration and exit.")
    parser.add_argument(
        "--user",
        metavar="NAME",
        help="The service user whose access is checked when root runs --check-config. Default: the owner of "
        "the state directory or the key.",
    )
    parser.add_argument("--version", action="version", version=f"vsyncd {vsync.__version__}")
    return parser


def _settings(args: argparse.Namespace) -> Settings:
    any_owner = args.check_config and os.geteuid() == 0
    return with_paths(load(args.config, args.node, any_owner=any_owner, state_dir=args.state_dir), args.socket)


def _refuse_new_host(config: str) -> None:
    """Raise ``ConfigError`` if the file that ``vsync init`` and ``vsync join`` write does not exist."""
    with contextlib.suppress(OSError):  # reading the file reports all other errors
        if Path(config).name == DEFAULT_CONFIG.name and not Path(config).exists():
            decide(Command.DAEMON, HostState.NEW, Names(config=config, option=directory_option(config)))


def _refuse_clone(settings: Settings, config: str) -> None:
    """Raise ``ConfigError`` if this node runs on another host.

    The check is repeated when a slow name server answers. The start waits for that only if a clone could have a
    quorum by itself, because it would grant the same locks as the original.
    """
    names, state_dir = HostNames(), settings.daemon.state_dir
    stored = Folder(state_dir).read() if settings.managed else None
    if stored is None or not _is_in_doubt(settings, stored, config, names):
        return

    def check_again() -> None:
        while names.wait_for_skipped() and _is_in_doubt(settings, stored, config, names):
            pass

    def check_while_running() -> None:
        try:
            check_again()
        except ConfigError as e:
            print_error(f"vsyncd: {e}")
            _exit_immediately()  # a graceful stop would say goodbye in the name of the original

    if _may_have_quorum_alone(settings, stored):
        print_error("vsyncd: waiting for the name server, to check that this host is not a clone")
        check_again()
    else:
        threading.Thread(target=check_while_running, name="vsync-clone-check", daemon=True).start()


def _may_have_quorum_alone(settings: Settings, stored: StoredNode) -> bool:
    nodes = record_of(settings.daemon.state_dir, stored).node_list or stored.node_list
    own, policy = nodes.votes.get(stored.node, 0), (nodes.settings or settings.cluster).quorum.policy
    return own > 0 and (policy != "majority" or 2 * own >= sum(nodes.votes.values()))


def _is_in_doubt(settings: Settings, stored: StoredNode, config: str, names: HostNames) -> bool:
    """Return true if a name that has no answer yet could reveal a clone. Raises ``ConfigError`` for a clone."""
    others = [address for peer in stored.node_list.peers if peer != stored.own for address in peer.addresses]
    for address in others:  # all lookups share one wait
        names.ask(address)
    if not may_be_elsewhere(settings.transport.listen, stored.own, names.resolve):
        return False
    from vsync.cluster.management.member_calls import ask_nodes, runs_elsewhere

    is_clone = runs_elsewhere(stored, ask_nodes(stored, names.resolve(others)), names.resolve)
    state = HostState.CLONED if is_clone else HostState.RENUMBERED
    decide(Command.DAEMON, state, Names(stored.own.name, option=directory_option(config)))
    return bool(names.skipped)


class _Host:
    """Starts the node of a configuration. With seeds, the host may have no node yet, and may get another later."""

    def __init__(self, args: argparse.Namespace) -> None:
        self._args = args
        self._started: Settings | None = None  # those of the present node
        if (daemon := _seeded_daemon(args)) is None:
            self._started = self._read()
            daemon = self._started.daemon
        self.daemon = daemon

    def start(self, systemd: Systemd) -> NodeThread | Supervisor:
        if self._started is not None:
            return self._launch(self._started, systemd)
        from vsync.cluster.seeds.disk import Disk
        from vsync.cluster.seeds.supervisor import Supervisor

        systemd.notify("STATUS=looking for the cluster")
        site, disk = load_site(self._args.config), Disk(self.daemon.state_dir, self.daemon.socket)
        has_node = Folder(self.daemon.state_dir).exists()
        supervisor = Supervisor(disk, site, self._wishes, lambda: self._launch(self._read(), systemd))

        def report_ready_without_node() -> None:
            # Units that are ordered after this one expect the socket, so a node gets time to open it. A host that
            # has to wait for other hosts must still become ready, or systemd would kill it.
            if not supervisor.wait_for_launch(LAUNCH_S if has_node else 0):
                systemd.notify("READY=1")

        threading.Thread(target=report_ready_without_node, name="vsync-ready", daemon=True).start()
        return supervisor

    def reload(self, node: NodeThread | Supervisor) -> None:
        def reload_keys() -> None:
            with Client(node.channel("node")) as client:
                client.channel.call("node", "reload_keys", {"force": False})

        if self._started is not None:
            reload(self._started, partial(_settings, self._args), reload_keys, self._args.log_level)
        elif (daemon := _seeded_daemon(self._args)) is not None:
            reload_log_settings(daemon, self._args.log_level)
        else:
            _log.error("not_reloaded", error="the configuration cannot be read; run vsyncd --check-config")

    def _read(self) -> Settings:
        settings = _settings(self._args)
        _refuse_clone(settings, self._args.config)
        return settings

    def _wishes(self) -> Wishes:
        if (wishes := Wishes.read(self.daemon.state_dir)) is None:
            raise ConfigError(f"{self.daemon.state_dir / WISHES_FILE} has been deleted; repeat vsync up")
        return wishes

    def _launch(self, settings: Settings, systemd: Systemd) -> NodeThread:
        daemon, cluster = settings.daemon, settings.cluster
        paths = daemon.socket, daemon.runtime_dir
        launch = LaunchSettings(
            cluster, settings.transport, daemon.state_dir, None, *paths, daemon.recorder_mb << 20
        )
        node = NodeThread(replace(launch, watches_memory=True))
        self._started, name = settings, cluster.name(cluster.node)
        _log.info("ready", version=vsync.__version__, node=name, socket=str(daemon.socket), pid=os.getpid())
        systemd.notify("READY=1", f"STATUS=node {name} of cluster {cluster.cluster}")
        return node


def _seeded_daemon(args: argparse.Namespace) -> DaemonConfig | None:
    """Return ``[daemon]`` if ``vsync up`` has set this host up. A pipe cannot be read twice."""
    with contextlib.suppress(ConfigError):  # reading the whole file reports it
        if os.path.isfile(args.config):
            daemon = load_daemon(args.config, args.node)
            daemon = replace(daemon, state_dir=Path(args.state_dir)) if args.state_dir else daemon
            daemon = replace(daemon, socket=Path(args.socket)) if args.socket else daemon
            return daemon if os.path.exists(daemon.state_dir / WISHES_FILE) else None
    return None


def _serve(host: _Host, node: NodeThread | Supervisor, events: _Events, systemd: Systemd) -> int:
    systemd.feed_watchdog(node.post)
    _on_end(node, events)
    reloads = not _has_terminal()
    while (cause := events.get()) == RECORD or (cause == RELOAD and reloads):
        if cause == RECORD:
            node.record(RECORD)
        else:
            systemd.notify("RELOADING=1", f"MONOTONIC_USEC={time.monotonic_ns() // 1000}")
            _open_log_again(host.daemon.log_file)
            host.reload(node)
            systemd.notify("READY=1")
    if cause != ENDED:
        _log.info("leaving", signal=cause)
        node.leave()  # first, as the other nodes wait for it
        systemd.notify("STOPPING=1")
        _on_second_signal(events)
        node.stop(graceful=True)
    events.ignore()
    if node.failure is not None:
        print_error(f"vsyncd: {node.failure}")
        return 1
    return 0


def _open_log(path: Path | None) -> None:
    """Let standard error be this file, so that it gets tracebacks, too. Raises ``ConfigError``."""
    if path is None:
        return
    try:
        fd = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NONBLOCK | os.O_NOCTTY, 0o640)
    except OSError as e:
        remedy = "create its directory for the daemon's user, or correct [daemon] log_file"
        raise ConfigError(f"the log file {path} cannot be opened: {e.strerror}; {remedy}") from e
    os.set_blocking(fd, True)
    os.dup2(fd, STDERR)
    os.close(fd)


def _open_log_again(path: Path | None) -> None:
    """Begin a new file if logrotate has moved the old one. If that fails, the old one stays in use."""
    try:
        _open_log(path)
    except ConfigError as e:
        _log.error("log_file_not_opened", error=str(e))


def _has_terminal() -> bool:
    """True if the kernel tells this process when its terminal is closed."""
    try:
        os.close(os.open("/dev/tty", os.O_RDWR | os.O_NOCTTY))
    except OSError:
        return False
    return True


class _Events:
    """Signals and the end of the node, one after the other. Made by the main thread, read by any.

    The signals come through a pipe that the C handler writes to. A Python handler would not do: if a signal comes
    just before the main thread blocks, Python code runs only after something else wakes the thread.
    """

    def __init__(self) -> None:
        self._read, self._write = os.pipe2(os.O_CLOEXEC)
        os.set_blocking(self._write, False)
        signal.set_wakeup_fd(self._write)
        self._signals = [signal.SIGTERM, signal.SIGINT, signal.SIGUSR2]
        if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:  # otherwise it is to survive the terminal (nohup)
            self._signals.append(signal.SIGHUP)
        for number in self._signals:
            signal.signal(number, lambda *_: None)

    def get(self) -> str:
        """Wait for the next one: the name of a signal, or ``ENDED``."""
        number = os.read(self._read, 1)[0]
        return signal.Signals(number).name if number else ENDED

    def ignore(self) -> None:
        """The node has ended: another signal must not change the exit code while the interpreter shuts down."""
        for number in self._signals:
            signal.signal(number, signal.SIG_IGN)

    def end(self) -> None:
        """The node has ended."""
        os.write(self._write, b"\0")


def _on_end(node: NodeThread | Supervisor, events: _Events) -> None:
    def watch() -> None:
        node.wait(None)
        events.end()

    threading.Thread(target=watch, name="vsync-watch", daemon=True).start()


def _on_second_signal(events: _Events) -> None:
    first = time.monotonic()

    def watch() -> None:
        # Ctrl-C and `timeout` send their signal twice: to the process and to its group.
        while events.get() in (ENDED, RECORD) or time.monotonic() - first < SAME_SIGNAL_S:
            pass
        _log.warning("stopped_at_once", reason="a second signal arrived during the graceful stop")
        _exit_immediately()

    threading.Thread(target=watch, name="vsync-second-signal", daemon=True).start()


def _exit_immediately() -> None:
    sys.stderr.close()  # which writes what is left
    os._exit(1)


if __name__ == "__main__":
    gc.freeze()
    gc.enable()
    sys.exit(main())
