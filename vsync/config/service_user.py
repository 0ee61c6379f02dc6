"""Lets root look at the files of a node as the user of the service."""

from __future__ import annotations

import contextlib
import os
import pwd
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from vsync.cluster.keystore.folder import Folder
from vsync.config.file import key_files, load_keys
from vsync.config.toml import read_toml
from vsync.errors import ConfigError, StateDirectoryError


@contextlib.contextmanager
def as_service(file: str, state_dir: Path, user: str | None, managed: bool = False) -> Iterator[str | None]:
    """Read the configuration and its keys as ``user``, and run a block as that user. Raises ``ConfigError``.

    The default is the owner of the state directory, or else of the key file. Yield the user's name unless it is
    that of this process. The block should import nothing, as that user may be unable to read this Python.
    """
    if user is None and (os.geteuid() != 0 or not os.path.isfile(file)):  # a pipe cannot be read again
        yield None
        return
    name, uid, groups = _owner(state_dir, *key_files(file)) if user is None else _named(user)
    read = partial(_read_stored, file, state_dir) if managed else partial(load_keys, file)
    if uid == os.geteuid():
        read()
        yield None
        return
    try:
        with _acting_as(uid, groups):
            read()
            yield name
    except OSError as e:
        raise ConfigError(f"cannot check as user {name}: {e.strerror}; run the check as that user") from e
    except ConfigError as e:
        raise ConfigError(f"as user {name} (change with --user NAME): {e}") from e


def as_user(user: str) -> contextlib.AbstractContextManager[None]:
    """Let root run a block as that user. Raises ``ConfigError`` and ``OSError``."""
    return _acting_as(*_named(user)[1:])


def _read_stored(file: str, state_dir: Path) -> None:
    """The key store takes the place of the key files."""
    read_toml(file)
    try:
        Folder(state_dir).read()
    except StateDirectoryError as e:
        raise ConfigError(str(e)) from None


def _named(user: str) -> tuple[str, int, list[int]]:
    try:
        entry = pwd.getpwuid(int(user)) if user.isdecimal() else pwd.getpwnam(user)
    except (KeyError, ValueError):
        raise ConfigError(f"--user: there is no user {user!r}; specify the user who runs vsyncd") from None
    return entry.pw_name, entry.pw_uid, [entry.pw_gid, *os.getgrouplist(entry.pw_name, entry.pw_gid)]


def _owner(*paths: Path) -> tuple[str, int, list[int]]:
    """Return the owner of the first of them that exists, or else root."""
    for path in filter(os.path.exists, paths):
        state = path.stat()
        with contextlib.suppress(ConfigError):
            return _named(str(state.st_uid))
        return str(state.st_uid), state.st_uid, [state.st_gid]
    return "root", 0, [0]


@contextlib.contextmanager
def _acting_as(uid: int, groups: list[int]) -> Iterator[None]:
    own_groups, own_gid, own_uid = os.getgroups(), os.getegid(), os.geteuid()
    with contextlib.ExitStack() as back:
        os.setgroups(groups)
        back.callback(os.setgroups, own_groups)
        os.setegid(groups[0])
        back.callback(os.setegid, own_gid)
        os.seteuid(uid)
        back.callback(os.seteuid, own_uid)
        yield
