"""What ``vsyncd --check-config`` prints. ``vsync report`` runs this module, which starts faster than the daemon."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

from vsync.cluster.keystore import wishes
from vsync.cluster.keystore.folder import Folder
from vsync.config.file import DaemonConfig, Settings, load, load_daemon, load_site
from vsync.config.plugins import load_services
from vsync.config.service_user import as_service
from vsync.errors import ConfigError, StateDirectoryError, TransportError, VsyncError
from vsync.helpers.text import one_line
from vsync.ipc.remote.key_list import read_key_list
from vsync.runtime.storage.state_directory import STORES, StateReader
from vsync.transport.config import name_warnings

__all__ = ["is_waiting", "print_check", "print_waiting_check", "start_obstacles"]

#: At each start systemd makes folders there and gives them to the user. The installed unit names them ``vsync``.
_OF_SYSTEMD = (Path("/run"), Path("/var/lib"), Path("/var/log"))
#: These are written in place.
_STATE_FILES = (
    "lock",
    "record",
    "written",
    *(name + end for name in STORES for end in (".db", ".db-wal", ".written")),
)
_READS = 3


class _Obstacle(NamedTuple):
    """One reason why the start would fail."""

    text: str
    certain: bool = True  #: false if the service manager may remove it before the start


def print_check(file: str, settings: Settings, user: str | None) -> int:
    """Read what the start reads, and change nothing. Host names are looked up.

    Without ``user`` the file may be meant for another host, so the state of this one is no error.
    """
    cluster, daemon, load_corosync = settings.cluster, settings.daemon, _corosync_loader(settings)
    with as_service(file, daemon.state_dir, user, settings.managed) as reader:
        if "remote" in cluster.sections and not settings.managed:
            read_key_list(cluster.sections["remote"]["keys"])
        found = list(_obstacles(settings, load_corosync))
        if user is not None and (certain := [each.text for each in found if each.certain]):
            raise ConfigError(certain[0])
    services = load_services(cluster)
    names = ", ".join(service.name for service in services) or "none"
    key = settings.transport.key
    print(
        f"{file}: good. Cluster {cluster.cluster!r}, node {cluster.name(cluster.node)!r} of {len(cluster.peers)}, "
        f"transport {settings.transport.kind}, key {key.fingerprint if key else 'none'}, "
        f"socket {daemon.socket}, state {daemon.state_dir}, services: {names}"
    )
    if reader is not None:
        print(one_line(f"{file}: this file and its key files were read as user {reader}"))
    for obstacle in found:
        print(one_line(f"{file}: vsyncd may fail to start on this host: {obstacle.text}"))
    of_services = [text for service in services for text in service.advice()]
    for advice in name_warnings(cluster, settings.transport) + of_services:
        print(one_line(f"{file}: {advice}"))
    return 0


def is_waiting(daemon: DaemonConfig) -> bool:
    """True if ``vsync up`` has set this host up, and it has no node yet."""
    return os.path.exists(daemon.state_dir / wishes.FILE) and not Folder(daemon.state_dir).exists()


def print_waiting_check(file: str, daemon: DaemonConfig) -> int:
    """Read what the start of a waiting host reads. The other tables are read when it has a node."""
    from vsync.cluster.seeds.disk import Disk

    site, wanted = load_site(file), wishes.Wishes.read(daemon.state_dir)
    Disk(daemon.state_dir).read_pledge()
    print(
        f"{file}: good. Cluster {site.cluster!r}, no node yet, seeds {', '.join(wanted.seeds if wanted else ())}, "
        f"transport {site.transport.kind}, socket {daemon.socket}, state {daemon.state_dir}"
    )
    return 0


def start_obstacles(file: str, settings: Settings) -> list[str]:
    """Return what on this host would end the start, for the service's user. Raises ``ConfigError``."""
    load_corosync = _corosync_loader(settings)
    with as_service(file, settings.daemon.state_dir, None, settings.managed):
        return [each.text for each in _obstacles(settings, load_corosync) if each.certain]


def _corosync_loader(settings: Settings) -> Callable[[], object] | None:
    """Other daemons do not import that engine. And the service's user may be unable to read this Python."""
    if settings.transport.kind != "corosync":
        return None
    from vsync.transport.corosync.library import load

    return load


def _obstacles(settings: Settings, load_corosync: Callable[[], object] | None) -> Iterator[_Obstacle]:
    """Yield what on this host would end the start, for the effective user. The node may run meanwhile."""
    daemon = settings.daemon
    state = [daemon.state_dir / name for name in _STATE_FILES]
    yield from _folder("state_dir", daemon.state_dir, *state)
    yield from _folder("socket", daemon.socket.parent, Path(f"{daemon.socket}.lock"))
    if daemon.runtime_dir is not None:
        yield from _folder("runtime_dir", daemon.runtime_dir)
    if (log := daemon.log_file) is not None and not log.is_relative_to("/dev"):  # those differ between processes
        place = log if os.path.exists(log) else log.parent
        if os.path.isdir(log) or not _may(place, os.W_OK):
            yield from _denied("log_file", place)
    if all(_may(path, os.R_OK) for path in (daemon.state_dir, *filter(os.path.exists, state))):
        yield from _damage(settings)
    if load_corosync is not None:
        try:
            load_corosync()
        except TransportError as e:
            yield _Obstacle(str(e))


def _may(path: Path, rights: int) -> bool:
    return os.access(path, rights, effective_ids=True)


def _folder(key: str, path: Path, *files: Path) -> Iterator[_Obstacle]:
    """The daemon makes a folder that is missing."""
    nearest = next(each for each in (path, *path.absolute().parents) if os.path.exists(each))
    if not (os.path.isdir(nearest) and _may(nearest, os.W_OK | os.X_OK)):
        yield from _denied(key, path)
        return
    for file in files:
        if os.path.exists(file) and not _may(file, os.R_OK | os.W_OK):
            yield from _denied(key, file)


def _denied(key: str, path: Path) -> Iterator[_Obstacle]:
    text = f"{path} cannot be written; create it for the daemon's user, or correct [daemon] {key}"
    if not any(map(path.is_relative_to, _OF_SYSTEMD)):
        yield _Obstacle(text)
    elif not any(path.is_relative_to(folder / "vsync") for folder in _OF_SYSTEMD):
        yield _Obstacle(text, certain=False)


def _damage(settings: Settings) -> Iterator[_Obstacle]:
    """A running node may write between two reads, so only an error that stays counts."""
    error = None
    for _ in range(_READS):
        try:
            StateReader(settings.daemon.state_dir, settings.cluster.cluster, settings.cluster.node).check()
            return
        except StateDirectoryError as e:
            error = e
    yield _Obstacle(str(error))


def _main(file: str, node: str | None = None) -> int:
    try:
        if is_waiting(daemon := load_daemon(file, node)):
            return print_waiting_check(file, daemon)
        return print_check(file, load(file, node, any_owner=os.geteuid() == 0), None)
    except VsyncError as e:
        print(one_line(f"vsyncd: {e}"), file=sys.stderr)
        return 1


if __name__ == "__main__":
    sys.exit(_main(*sys.argv[1:]))
