"""Where a new node has its files: in the system's folders, or in one that the user names."""

from __future__ import annotations

import contextlib
import errno
import fcntl
import json
import os
import secrets
import shutil
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from vsync.cluster.keystore import wishes
from vsync.cluster.keystore.folder import Folder, StoredNode
from vsync.cluster.seeds import disk
from vsync.config.file import DEFAULT_CONFIG, DEFAULT_SOCKET, MAX_SOCKET_PATH, directory_option, load_daemon
from vsync.config.service_user import as_user
from vsync.errors import ConfigError, StateDirectoryError
from vsync.helpers.files import read_file, replace_file
from vsync.ring.state_record import StateRecord
from vsync.runtime.storage.state_directory import StateDirectory, StateReader, delete_node, keep_data, node_files
from vsync.types.node_list import Moves

USER = "vsync"  #: of the service
_SYSTEM_STATE = Path("/var/lib/vsync")
_SECRET_BYTES = 16
_READ_ONLY = (errno.EROFS, errno.EACCES, errno.EPERM, errno.EBUSY)  #: the last is for a mounted file
_SECRET_FILE = "host.secret"
_NO_CLUSTER = b"\n# This host was the last node of its cluster, or has never been a node.\n"
_MARKER = b"This host has run as a node, or has waited for a cluster. See docs/autopilot.md.\n"
_HEAD = "# The cluster manages its nodes, keys and timers: see vsync nodes, keys, clients and config.\n"


class Displaced(ConfigError):
    """The directory has a node's state, but its configuration leads to that of another directory."""


@dataclass(frozen=True, slots=True)
class Place:
    """The methods raise ``VsyncError``."""

    config: Path
    state_dir: Path
    socket: Path
    log: Path | None = None  #: ``None``: systemd runs the daemon, and has its log

    @classmethod
    def of(cls, folder: str | None) -> Place:
        """Return the place in this folder, or that of the system. Nothing is written."""
        if folder is None:
            if os.geteuid() != 0 or not os.path.isdir("/run/systemd/system"):
                lack = "root; use sudo" if os.geteuid() else "systemd, which is not running here"
                raise ConfigError(f"the service needs {lack}; or use --dir DIR to run the node in that directory")
            return cls(DEFAULT_CONFIG, _SYSTEM_STATE / "node", DEFAULT_SOCKET)
        path = Path(os.path.abspath(os.path.expanduser(folder)))
        if not folder or not str(path).isprintable() or "{node}" in str(path):
            raise ConfigError(f"--dir {folder!r} cannot be used in a configuration file; choose a plain name")
        place = cls(path / "vsyncd.toml", path / "state", path / "vsyncd.sock", path / "vsyncd.log")
        if len(os.fsencode(place.socket)) > MAX_SOCKET_PATH:
            raise ConfigError(f"{path} is too long for the path of a Unix socket; choose a shorter --dir")
        return place

    @property
    def is_system(self) -> bool:
        return self.log is None

    @property
    def option(self) -> str:
        """What a command line needs to name this place, with a leading space."""
        return directory_option(str(self.config))

    @property
    def has_former_config(self) -> bool:
        """True if a previous configuration shows that this host has been a node of a cluster that may exist."""
        with writing(self.former_config):
            return self.former_config.exists() and not self._read_former_config().endswith(_NO_CLUSTER)

    @property
    def is_declared(self) -> bool:
        """True if the configuration is the user's. A generated one has a comment that never changes."""
        with writing(self.config):
            return self.config.exists() and _HEAD.strip().encode() not in read_file(self.config, 5)

    def is_unused(self) -> bool:
        """For a host without state: true if its configuration was declared, and nothing shows a former node."""
        usual = _SYSTEM_STATE / "node" if self.is_system else self.config.with_name("state")  # a file may forget it
        signs = (*self._markers, self.config.with_name(_SECRET_FILE), usual / "record")
        return self.is_declared and not any(map(os.path.lexists, signs)) and not Folder(usual).exists()

    def can_be_marked(self) -> bool:
        """False if both places for the marker are read-only."""
        return any(map(_can_be_created, self._markers))

    def mark_used(self) -> None:
        """Make the configuration count as history, even after a playbook has overwritten it."""
        marker = next(filter(_can_be_created, self._markers), None)
        if marker and not os.path.lexists(marker):
            with writing(marker):
                replace_file(marker, _MARKER, 0o644)

    @property
    def has_seeds(self) -> bool:
        """True if ``vsync up`` has set this host up."""
        return self.config.exists() and os.path.exists(self.state_dir / wishes.FILE)

    def seeds(self) -> tuple[str, ...]:
        """Return the seeds that ``vsync up`` has stored, if any."""
        stored = wishes.Wishes.read(self.state_dir) if self.has_seeds else None
        return stored.seeds if stored else ()

    def has_only_waited(self) -> bool:
        """True if this host has seeds, and has never been a node."""
        return self.has_seeds and not disk.Disk(self.state_dir).has_been_node()

    def why_waiting(self) -> str:
        """Return the last reason of a daemon that runs no node. A former member founds nothing by itself."""
        why = disk.Disk(self.state_dir).why_waiting()
        if not why or self.has_only_waited() or Folder(self.state_dir).exists():
            return why
        return (
            f"{why}; if the cluster is lost and there is no backup for vsync restore, create a new one: on each "
            f"host run vsync leave{self.option} and delete {self.former_config}, then repeat vsync up"
        )

    def configured(self) -> Place:
        """Return the place with the paths of its configuration, if it has one."""
        if not self.config.exists():
            return self
        daemon = load_daemon(str(self.config), None)
        leads_elsewhere = os.path.realpath(daemon.state_dir) != os.path.realpath(self.state_dir)
        is_written_for_other_directory = daemon.state_dir.name == "state" and leads_elsewhere
        if not self.is_system and is_written_for_other_directory and Folder(self.state_dir).exists():
            raise Displaced(
                f"{self.config.parent} was copied or moved, and its configuration still names {daemon.state_dir}; "
                f"correct the paths in {self.config}, or delete this copy with vsync leave --force{self.option}"
            )
        return replace(self, state_dir=daemon.state_dir, socket=daemon.socket)

    @contextlib.contextmanager
    def opened(self, create: bool = True, any_config: bool = False) -> Iterator[Place]:
        """Keep other commands out. Yield the place with the paths of its configuration, if it has one.

        ``any_config``: if the configuration cannot be used, take a node that is at the usual paths.
        """
        folder = self.config.parent
        if not create and not os.path.exists(folder):
            yield self
            return
        with writing(folder):
            folder.mkdir(mode=0o755, parents=True, exist_ok=True)
            descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
        try:
            try:
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except OSError:
                raise ConfigError(f"another vsync command is using {folder}; wait for it to finish") from None
            try:
                place = self.configured()
            except ConfigError:
                if not (any_config and Folder(self.state_dir).exists()):
                    raise
                place = self
            yield place
        finally:
            os.close(descriptor)

    def stored(self) -> StoredNode | None:
        """Return what the node's key store says."""
        return Folder(self.state_dir).read()

    def host_secret(self) -> bytes:
        """Return that by which the cluster knows this host again when it repeats its join."""
        path = self.config.with_name(_SECRET_FILE)
        with writing(path):
            if not path.exists():
                replace_file(path, secrets.token_bytes(_SECRET_BYTES), 0o600)
            return read_file(path, 1)

    def write_state(self, stored: StoredNode, prepare: Callable[[StateDirectory], None] | None = None) -> None:
        """Make a new state directory. A former node, whose daemon must have exited, moves to ``DIRECTORY.old``.

        Its databases are set aside instead, where ``vsync check`` and ``vsync recover`` find them.
        ``prepare`` writes further files. It runs before the key store exists, so no daemon can start without them.
        """
        with writing(self.state_dir):
            self._create_parent()
            with self._as_owner():
                if (self.state_dir / "record").exists():
                    self._move_aside(self._former_state_dir)
                with contextlib.closing(StateDirectory(self.state_dir, stored.cluster, stored.node)) as directory:
                    if prepare is not None:
                        prepare(directory)
                    Folder(self.state_dir).write(stored)
        self.mark_used()

    def write_wishes(self, wanted: wishes.Wishes, former: bool) -> bool:
        """Let the daemon use seeds. Return false if it has these wishes already. ``former``: see ``Disk.begin``."""
        with writing(self.state_dir):
            self._create_parent()
            with self._as_owner():
                disk.Disk(self.state_dir).begin(former)
                with contextlib.suppress(StateDirectoryError):  # a damaged file is replaced
                    if wishes.Wishes.read(self.state_dir) == wanted:
                        return False
                wanted.write(self.state_dir)
        return True

    def write_moves(self, stored: StoredNode, moves: Moves) -> None:
        """Change addresses in the state directory of a node whose daemon has ended."""
        with (
            writing(self.state_dir),
            self._as_owner(),
            contextlib.closing(StateDirectory(self.state_dir, stored.cluster, stored.node)) as directory,
        ):
            if directory.record is not None:
                directory.write(StateRecord.decode(directory.record).moved(moves).encode(), is_same_ring=True)
            latest = self.stored() or stored  # the daemon may have stored new keys before it ended
            Folder(self.state_dir).write(latest._replace(node_list=latest.node_list.moved(moves)))
            if (before := wishes.Wishes.read(self.state_dir)) and before.addresses and stored.node in moves:
                replace(before, addresses=moves[stored.node]).write(self.state_dir)

    def locks_last_us(self, warn: Callable[[str], None]) -> int:
        """Return for how long locks can be valid after the daemon has ended; 0 if the settings are unknown."""
        stored = self.stored()
        if stored is None or stored.node_list.settings is None:
            return 0
        # The key store's copy of the settings may be outdated, and a lock may be older than the current ones.
        timing = stored.node_list.settings.timing
        directory = StateReader(self.state_dir, stored.cluster, stored.node)  # it works on a full disk

        def at_least(setting: int, read: Callable[[], int]) -> int:
            try:
                with self._as_owner():
                    return max(setting, read())
            except (StateDirectoryError, OSError):  # a corrupt directory must not prevent its deletion
                warn(
                    f"Cannot read from {self.state_dir} for how long locks stay valid. "
                    "Before you create a new cluster, stop all programs that hold locks."
                )
                return setting

        keep = at_least(timing.keep, lambda: directory.former_keep() or 0)
        return at_least(timing.lease, directory.longest_lease) + keep

    def write_config(
        self,
        cluster: str,
        transport: Mapping[str, Any],
        listen: Sequence[str] = (),
        log_file: bool = True,
        timing: Mapping[str, Any] | None = None,
    ) -> None:
        """Write the file of a new node. ``transport``: further keys of ``[cluster]``.

        Without ``log_file``, the daemon logs to its standard error.
        """
        paths = {} if self.socket == DEFAULT_SOCKET else {"socket": self.socket}
        paths |= {"log_file": self.log} if self.log and log_file else {}
        tables: dict[str, Mapping[str, Any]] = {
            "cluster": {"name": cluster, **{key: value for key, value in transport.items() if value}},
            "daemon": {key: str(path) for key, path in ({"state_dir": self.state_dir} | paths).items()},
        }
        if listen:
            tables["node"] = {"listen": list(listen)}
        if timing:
            tables["timing"] = timing
        text = _HEAD
        for name, table in tables.items():
            rows = (f"{key} = {json.dumps(value, ensure_ascii=False)}\n" for key, value in table.items())
            text += f"\n[{name}]\n{''.join(rows)}"
        with writing(self.config):
            replace_file(self.config, text.encode(), 0o640)

    def directories_with_keys(self) -> list[Path]:
        """Return those from which ``clear`` would delete a key store."""
        return [each for each in (self.state_dir, self._former_state_dir) if Folder(each).exists()]

    def clear(self) -> None:
        """Delete the keys and the state of a node whose daemon has ended, and rename its configuration.

        The keys go first and the configuration last, so an interruption leaves a wiped host.
        """
        for directory in (self.state_dir, self._former_state_dir):
            with writing(directory):
                _delete_own_files(directory, with_data=True)
            with contextlib.suppress(OSError):
                directory.rmdir()
        with writing(self.config):
            if os.path.lexists(secret := self.config.with_name(_SECRET_FILE)):  # the directory may be read-only
                secret.unlink()
        if self.config.exists():
            self.set_config_aside()
        for marker in self._markers:  # the renamed file is the history now
            with contextlib.suppress(OSError):
                marker.unlink()

    def set_config_aside(self) -> None:
        """Give the configuration the ending ``.old``. It may have tables that the operator wrote."""
        with writing(self.config):
            try:
                self.config.replace(self.former_config)
            except OSError as e:
                if e.errno not in _READ_ONLY or not (markers := list(filter(os.path.lexists, self._markers))):
                    raise
                raise ConfigError(
                    f"{self.config} is read-only, and stays; to let this host found a new cluster once the old one "
                    f"has ceased to exist, delete {' and '.join(map(str, markers))}"
                ) from None

    def note_no_cluster(self) -> None:
        """Record that the cluster of the previous configuration has ceased to exist, or never had this host."""
        with writing(self.former_config), contextlib.suppress(FileNotFoundError):
            replace_file(self.former_config, self._read_former_config() + _NO_CLUSTER, 0o640)

    @property
    def former_config(self) -> Path:
        return self.config.with_name(f"{self.config.name}.old")

    @property
    def _markers(self) -> tuple[Path, Path]:
        """The second is for a configuration in a read-only directory."""
        return Path(f"{self.config}.used"), Path(f"{self.state_dir}.used")

    @property
    def _former_state_dir(self) -> Path:
        return self.state_dir.with_name(f"{self.state_dir.name}.old")

    def _read_former_config(self) -> bytes:
        return read_file(self.former_config, 5)  # the largest configuration file, and the note

    def _move_aside(self, old: Path) -> None:
        """Both directories may hold files of the user, so only the node's own are deleted and moved."""
        if os.path.ismount(self.state_dir):
            raise ConfigError(
                f"{self.state_dir} contains a previous node's files; move them elsewhere, and repeat the command"
            )
        if Folder(old).exists() and not Folder(self.state_dir).exists():  # an interrupted command has left these
            _delete_own_files(self.state_dir, with_data=False)
            return
        old.mkdir(mode=0o700, exist_ok=True)
        _delete_own_files(old, with_data=False)  # release 0.7.0 has moved databases there too
        keep_data(self.state_dir)
        for name in (*disk.FILES, "lock", *node_files(self.state_dir)):
            with contextlib.suppress(FileNotFoundError):
                shutil.move(self.state_dir / name, old / name)  # the directory may be a link to another disk

    def _create_parent(self) -> None:
        if self.is_system:
            _SYSTEM_STATE.mkdir(mode=0o700, parents=True, exist_ok=True)
            shutil.chown(_SYSTEM_STATE, USER, USER)

    def _as_owner(self) -> AbstractContextManager[object]:
        return as_user(USER) if self.is_system else contextlib.nullcontext()


def _can_be_created(path: Path) -> bool:
    return os.access(next(each for each in path.absolute().parents if os.path.exists(each)), os.W_OK)


def _delete_own_files(directory: Path, with_data: bool) -> None:
    (directory / wishes.FILE).unlink(missing_ok=True)  # with it, a daemon would join again
    delete_node(directory, with_data=with_data)
    for name in (*disk.FILES, "lock"):
        (directory / name).unlink(missing_ok=True)


@contextlib.contextmanager
def writing(path: Path) -> Iterator[None]:
    """Turn a refusal of the file system into one sentence."""
    try:
        yield
    except OSError as e:
        if e.errno is None:
            raise
        raise ConfigError(
            f"{path} cannot be written: {e.strerror}; fix the cause, and repeat the command"
        ) from None
