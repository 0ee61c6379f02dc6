"""``vsync clients``: the keys of programs on other hosts."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from urllib.parse import quote

import click

from vsync.cli.options import manage, print_json, url_option
from vsync.client.client import Client, connect
from vsync.cluster.keystore.ports import client_address
from vsync.errors import ConfigError, NotConnected
from vsync.helpers.accounts import user_and_group
from vsync.helpers.text_table import say, show
from vsync.types.node_list import parse_address

_USUAL_CONFIG = "/etc/vsync/vsyncd.toml"
_config = click.option(
    "-c",
    "--config",
    "file",
    metavar="FILE",
    envvar="VSYNC_CONFIG",
    default=_USUAL_CONFIG,
    help="The daemon's configuration file. Default: $VSYNC_CONFIG if set, otherwise /etc/vsync/vsyncd.toml.",
)


@click.group()
def clients() -> None:
    """Create, list and revoke keys for remote clients.

    In a managed cluster, these commands apply to all nodes. With static configuration, they use only this host's
    key list, which you must copy to all other nodes after each change.
    """


@clients.command()
@click.argument("name")
@click.option(
    "--user",
    required=True,
    metavar="USER",
    help="The user (name or id) whose permissions and quotas apply to the key.",
)
@click.option(
    "--group",
    metavar="GROUP",
    help="The group of the key. Default: the user's group if known, otherwise the user's numeric id.",
)
@click.option(
    "--operator",
    is_flag=True,
    help="Allow the key to change the cluster. Required if USER is root or the daemon's user.",
)
@click.option("-o", "--output", metavar="FILE", help="Where to write the key. Default: NAME.key.")
@click.option(
    "--ensure",
    is_flag=True,
    help="Do nothing if the file has the valid key of this name. Otherwise, replace the file and revoke any "
    "previous key of this name. This requires a managed cluster.",
)
@_config
@url_option
def add(
    name: str,
    user: str,
    group: str | None,
    operator: bool,
    output: str | None,
    ensure: bool,
    file: str,
    url: str | None,
) -> int:
    """Create a key for a remote client."""
    from vsync.config.file import key_files
    from vsync.ipc.remote.key_changes import add_key

    (uid, gid), target = user_and_group(user, group), Path(output or f"{name}.key")
    if (client := _manager(url, file)) is not None:
        with client:
            rights = {"uid": uid, "gid": gid, "operator": operator}
            previous = _listed_key(client, name, rights) if ensure else None
            if ensure and _keep_or_delete(target, name, previous):
                say(f"{target} already has the valid key {name}.")
                return 0
            answer = _add_to_cluster(client, name, target, rights, revoke_previous=previous is not None)
            listen = client.status(brief=True).get("remote", {}).get("listen")
        hosts = [client_address(address) for address in answer["addresses"]]
        say(f"Wrote {target} for user {uid}, group {gid}. Give it to the program, and keep it secret.")
        inner = [client_address(answer["listens_at"])] if "listens_at" in answer else []  # differs behind NAT
        if listen and parse_address(listen)[1] in (parse_address(host)[1] for host in (*hosts, *inner)):
            say(f"The program's URL is vsync://{','.join(hosts)}?key={quote(os.fsencode(target.absolute()))}")
        else:  # the file of an adopted node has another port, or none
            say("In the program's URL, use the [remote] listen addresses from the nodes' configuration files.")
        return 0
    if ensure:
        raise ConfigError("--ensure requires a running node of a managed cluster; start the node, or omit --ensure")
    path = _key_list(file)
    like = next((each for each in (path, *key_files(file)) if os.path.exists(each)), None)
    if _may_be_operator(user, like) and not operator:
        raise ConfigError(
            f"user {user} has operator rights over the whole cluster; choose a different user, or add --operator"
        )
    keys = add_key(path, name, uid, gid, target, like, operator)
    say(f"Wrote {target} for user {uid}, group {gid}. Give it to the program, and keep it secret.")
    say(f"Copy {path} to all other nodes. Its fingerprint is {keys.fingerprint}.")
    return 0


@clients.command()
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
@_config
@url_option
def ls(as_json: bool, file: str, url: str | None) -> int:
    """List the client keys."""
    from vsync.ipc.remote.key_list import read_key_list

    if (client := _manager(url, file)) is not None:
        with client:
            answer = manage(client, "clients")
        fingerprint, rows = answer["fingerprint"], answer["clients"]
    else:
        keys, _ = read_key_list(str(_key_list(file)))
        fingerprint = keys.fingerprint
        rows = [key.row() for key in keys.clients]
    if as_json:
        print_json({"fingerprint": fingerprint, "clients": rows})
    else:
        table = [
            (row["name"], row["uid"], row["gid"], row["made"], "yes" if row["operator"] else "no") for row in rows
        ]
        show(("NAME", "USER", "GROUP", "MADE", "OPERATOR"), table)
        say(f"The fingerprint of the list is {fingerprint}.", err=True)
    return 0


@clients.command()
@click.argument("name")
@_config
@url_option
def revoke(name: str, file: str, url: str | None) -> int:
    """Revoke a client key.

    Each node closes the sessions that use the key as soon as it has the updated key list.
    """
    from vsync.ipc.remote.key_changes import revoke_key

    if (client := _manager(url, file)) is not None:
        with client:
            absent = manage(client, "revoke_client", name=name)["absent"]
        later = (
            f" Absent nodes ({', '.join(absent)}) will not serve remote clients until they have the new key list."
            * bool(absent)
        )
        say(f"Revoked {name} on all members.{later}")
        return 0
    path = _key_list(file)
    keys = revoke_key(path, name)
    say(f"Revoked {name} on this host. Other nodes accept it until they have the new list.")
    say(f"Copy {path} to all other nodes. Its fingerprint is {keys.fingerprint}.")
    return 0


def _manager(url: str | None, file: str) -> Client | None:
    """Return a session with the daemon if its cluster is managed, and ``None`` if the key list is a file."""
    from vsync.cluster.keystore.folder import Folder
    from vsync.config.file import DEFAULT_SOCKET, cluster_name, local_daemon

    asked = url or (os.environ.get("VSYNC_URL") if file == _USUAL_CONFIG else None)
    socket, must_answer, cluster = DEFAULT_SOCKET, bool(asked) and not os.path.exists(file), None
    try:
        daemon = local_daemon(file)
        socket = daemon.socket
        must_answer = Folder(daemon.state_dir).exists()
        cluster = cluster_name(file)  # ``vsyncd --state-dir`` may have put the key store elsewhere
    except ConfigError:  # the file may be meant for another host, and name only the key list
        if not asked and file != _USUAL_CONFIG:
            return None
    try:
        client = connect(asked or socket, "vsync")
    except NotConnected:
        if must_answer:
            raise
        return None
    status = client.status(brief=True)
    if "key_store" in status and (must_answer or asked or file == _USUAL_CONFIG or status["cluster"] == cluster):
        return client
    client.close()
    return None


def _listed_key(client: Client, name: str, rights: Mapping[str, Any]) -> str | None:
    """Return the fingerprint of the cluster's key of this name, if there is one. It must have these rights."""
    row = next((row for row in manage(client, "clients")["clients"] if row["name"] == name), None)
    if row is None:
        return None
    if any(row[key] != value for key, value in rights.items()):
        raise ConfigError(
            f"the client key {name} already exists with a different user, group or --operator; "
            "revoke it, or choose another name"
        )
    return str(row["key_fingerprint"])


def _keep_or_delete(target: Path, name: str, valid_fingerprint: str | None) -> bool:
    """Return true if the file has the valid key. Delete any other key of this name: it may have been revoked."""
    from vsync.ipc.remote.key_changes import fingerprint_of_file

    try:
        if valid_fingerprint == fingerprint_of_file(target, name):
            return True
        target.unlink()
    except FileNotFoundError:
        pass
    except OSError as e:
        raise ConfigError(f"{target} cannot be used: {e.strerror}; choose a different file with --output") from None
    return False


def _add_to_cluster(
    client: Client, name: str, target: Path, rights: Mapping[str, Any], revoke_previous: bool
) -> dict[str, Any]:
    """The secret is made here, and never leaves this host."""
    from vsync.ipc.remote.key_changes import check_name, write_key

    check_name(name)
    node_certificate = manage(client, "clients")["node_certificate"]
    try:
        certificate = write_key(target, name, node_certificate, rights["operator"])
    except OSError as e:
        raise ConfigError(
            f"{target} cannot be written: {e.strerror}; choose a different file with --output"
        ) from None
    try:
        if revoke_previous:  # only now, so that a wrong --output does not cost a working key
            manage(client, "revoke_client", name=name)
        return manage(client, "add_client", name=name, certificate=certificate, **rights)
    except BaseException:
        target.unlink()
        raise


def _key_list(file: str) -> Path:
    from vsync.config.file import key_list_path
    from vsync.config.table import Section
    from vsync.config.toml import read_toml

    return Path(key_list_path(Section(file, "", read_toml(file)).table("remote")))


def _may_be_operator(user: str, secret: Path | None) -> bool:
    """The daemon's user is known by its right to read a secret: as the owner, or by its group."""
    uid, gid = user_and_group(user, None)
    if secret is None:
        return uid in (0, os.geteuid())
    state = secret.stat()
    return uid in (0, state.st_uid) or (gid == state.st_gid and bool(state.st_mode & 0o040))
