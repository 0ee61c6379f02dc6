"""``vsync clients``: the keys of programs on other hosts."""

from __future__ import annotations

import grp
import os
import pwd
from pathlib import Path

import click

from vsync.cli.options import print_json
from vsync.errors import ConfigError
from vsync.helpers.text_table import say, show

__all__ = ["clients"]

_config = click.option(
    "-c", "--config", "file", metavar="FILE", envvar="VSYNC_CONFIG", default="/etc/vsync/vsyncd.toml",
    help="The daemon's configuration. Default: $VSYNC_CONFIG, else /etc/vsync/vsyncd.toml.",
)  # fmt: skip


@click.group()
def clients() -> None:
    """Make, list and revoke the keys of programs on other hosts.

    These commands work on the key list of this host. Copy it to all other nodes after each change.
    """


@clients.command()
@click.argument("name")
@click.option("--user", required=True, metavar="USER", help="Whose rights and shares it has: a name or a number.")
@click.option("--group", metavar="GROUP", help="Its group. Default: that of the user, else the user's number.")
@click.option("--operator", is_flag=True, help="Allow root or the daemon's user, who may change the cluster.")
@click.option("-o", "--output", metavar="FILE", help="Where to write the key. Default: NAME.key.")
@_config
def add(name: str, user: str, group: str | None, operator: bool, output: str | None, file: str) -> int:
    """Make a client key."""
    from vsync.config.file import key_files
    from vsync.ipc.remote.key_changes import add_key

    path, (uid, gid), target = _key_list(file), _ids(user, group), Path(output or f"{name}.key")
    like = next((each for each in (path, *key_files(file)) if os.path.exists(each)), None)
    if _may_be_operator(user, like) and not operator:
        raise ConfigError(f"user {user} may change the whole cluster; choose another user, or add --operator")
    keys = add_key(path, name, uid, gid, target, like)
    say(f"Wrote {target} for user {uid}, group {gid}. Give it to the program, and keep it secret.")
    say(f"Copy {path} to all other nodes. Its fingerprint is {keys.fingerprint}.")
    return 0


@clients.command()
@click.option("--json", "as_json", is_flag=True, help="JSON instead of a table.")
@_config
def ls(as_json: bool, file: str) -> int:
    """List the client keys."""
    from vsync.ipc.remote.key_list import read_key_list

    keys, _ = read_key_list(str(_key_list(file)))
    rows = [{"name": key.name, "uid": key.uid, "gid": key.gid, "made": key.made} for key in keys.clients]
    if as_json:
        print_json({"fingerprint": keys.fingerprint, "clients": rows})
    else:
        show(("NAME", "USER", "GROUP", "MADE"), [tuple(row.values()) for row in rows])
        say(f"The fingerprint of the list is {keys.fingerprint}.", err=True)
    return 0


@clients.command()
@click.argument("name")
@_config
def revoke(name: str, file: str) -> int:
    """Revoke a client key. Each node ends its sessions when it has the new list."""
    from vsync.ipc.remote.key_changes import revoke_key

    path = _key_list(file)
    keys = revoke_key(path, name)
    say(f"Revoked {name} on this host. Other nodes accept it until they have the new list.")
    say(f"Copy {path} to all other nodes. Its fingerprint is {keys.fingerprint}.")
    return 0


def _key_list(file: str) -> Path:
    from vsync.config.remote import key_list_path
    from vsync.config.table import Section
    from vsync.config.toml import read_toml

    return Path(key_list_path(Section(file, "", read_toml(file)).table("remote")))


def _may_be_operator(user: str, secret: Path | None) -> bool:
    """The daemon's user is known by its right to read a secret: as the owner, or by its group."""
    uid, gid = _ids(user, None)
    if secret is None:
        return uid in (0, os.geteuid())
    state = secret.stat()
    return uid in (0, state.st_uid) or (gid == state.st_gid and bool(state.st_mode & 0o040))


def _ids(user: str, group: str | None) -> tuple[int, int]:
    try:
        uid = int(user) if _is_id(user) else pwd.getpwnam(user).pw_uid
    except (KeyError, ValueError):
        raise ConfigError(f"there is no user {user!r} on this host; give a number below 2**31") from None
    try:
        if group is None:
            return uid, pwd.getpwuid(uid).pw_gid
        return uid, int(group) if _is_id(group) else grp.getgrnam(group).gr_gid
    except (KeyError, ValueError):
        if group is None:
            return uid, uid
        raise ConfigError(f"there is no group {group!r} on this host; give a number below 2**31") from None


def _is_id(text: str) -> bool:
    return text.isdecimal() and int(text) < 1 << 31
