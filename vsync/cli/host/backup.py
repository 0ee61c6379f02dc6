"""``vsync backup`` and ``vsync restore``."""

from __future__ import annotations

import os
import zlib
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

import click

from vsync.cli.host.common import listen_option, node_options, opened_place, report_invitations, report_node, tell
from vsync.cli.options import daemon_options, manage, print_json
from vsync.client.client import Client, connect
from vsync.errors import ConfigError
from vsync.helpers.files import replace_file
from vsync.helpers.text_table import say

if TYPE_CHECKING:
    from vsync.cluster.keystore.backup import Backup
    from vsync.cluster.setup.place import Place
    from vsync.types.status.node import Status

_ACCEPT = (
    "Job records, counters and lockspaces are {state}, so a job could run again and a number could repeat. Jobs "
    "and counters raise an error until you have checked that and run: dlm accept-loss"
)
_NO_STATES = (
    "Replicated states are not in a backup. Every name raises StateLost until you have imported your exports with "
    "vsync states import, and run: vsync states accept-loss"
)


@click.command()
@click.argument("file")
@click.option("--dir", "folder", metavar="DIR", help="Connect to the node whose files are in this directory.")
@daemon_options
def backup(file: str, folder: str | None, url: str | None, as_json: bool) -> int:
    """Save a managed cluster's client keys, settings, lockspaces, job records and counters in FILE.

    Keep the file secret, and store it somewhere other than on the nodes. Make a new backup regularly, and after
    each change to client keys, settings or nodes. The command overwrites an earlier backup of the same cluster,
    unless a loss has yet to be accepted. It overwrites no other file.

    The backup has no replicated states. Save those with "vsync states export".
    """
    from vsync.cluster.keystore.backup import MAX_MIB, Backup
    from vsync.cluster.setup.place import Place, writing
    from vsync.monitoring.health.stores import STORE, outdated

    with connect(url if folder is None else Place.of(folder).configured().socket, "vsync") as client:
        reply = manage(client, "backup")
        stores = {STORE: _rows(client, STORE)} if STORE in client.status(brief=True).get("stores", ()) else {}
        is_outdated = bool(outdated(cast("Status", client.status(brief=True))))  # now: the rows wait for a view
    try:
        saved = Backup.unpack(zlib.decompress(reply["zlib"])) if "zlib" in reply else Backup.parse(reply["text"])
    except (ValueError, zlib.error) as e:
        raise ConfigError(f"the daemon's backup cannot be checked: {e}") from None
    target, text = Path(os.path.realpath(file)), (saved := replace(saved, stores=stores)).text()
    if len(text) > MAX_MIB << 20:
        raise ConfigError(f"vsync restore cannot read more than {MAX_MIB} MiB; delete unused counters first")
    with writing(target):
        _check_replaceable(target, saved, is_outdated)
        replace_file(target, text.encode(), 0o600)
    if as_json:
        print_json({"file": target, **_summary(saved)})
    else:
        say(f"Wrote {file} (cluster {saved.cluster}, client keys: {len(saved.clients)}). Keep it secret.")
    if not stores:
        tell("The backup has no lockspaces, job records or counters, because this daemon does not store them.")
    return 0


@click.command()
@click.argument("file")
@node_options
@listen_option
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
def restore(
    file: str,
    folder: str | None,
    name: str,
    addresses: tuple[str, ...],
    listen: tuple[str, ...],
    wait: float,
    as_json: bool,
    yes: bool,
) -> int:
    """Recreate a cluster from a backup after all disks have been lost.

    Like "vsync init", this command starts one node and prints invitations for more hosts. Programs can connect with
    their existing client keys. All nodes of the old cluster must stay powered off. Job records and counters are
    refused until you run "dlm accept-loss", because they may have changed after the backup. Replicated states are
    not in the backup, and are refused until you run "vsync states accept-loss".

    If FILE is "-", the backup is read from standard input. A pipe then requires --yes.

    If the command is interrupted, run it again to complete the remaining steps.
    """
    from vsync.cluster.keystore.backup import is_standard_input, read_backup
    from vsync.cluster.setup.restore import restore
    from vsync.cluster.setup.service import Daemon

    if is_standard_input(file) and not yes and not os.isatty(0):
        raise click.UsageError("standard input cannot supply both the backup and the confirmation; add --yes")
    saved = read_backup(file)

    def confirm() -> None:
        _describe(saved)
        if not yes:
            click.confirm(
                "Are all old nodes permanently gone, and should these keys become valid?", abort=True, err=True
            )

    with opened_place(folder) as place, Daemon(place).search_paused():
        status, invitations = restore(place, saved, name, addresses, wait, tell, confirm, listen)
    missing = _missing_settings(place, saved)
    report_node(place, status, as_json, invitations=invitations, backup=_summary(saved), missing_settings=missing)
    if not as_json:
        if missing:
            words = " ".join(f"{key}={str(value).lower()}" for key, value in missing.items())
            tell(f"When all hosts have joined, restore the remaining settings: vsync config set {words}")
        tell(_ACCEPT.format(state="as old as the backup" if saved.stores else "not in this backup"))
        tell(_NO_STATES)
        report_invitations(place, invitations)
    return 0


def _rows(client: Client, store: str) -> dict[bytes, bytes]:
    """A node lacks a current copy for a moment after each view change."""
    from vsync.cluster.management.changes import persist

    rows: dict[bytes, bytes] = {}
    page = persist(lambda: manage(client, "rows", store=store))["rows"]
    while page:
        rows.update(page)
        page = manage(client, "rows")["rows"]
    return rows


def _check_replaceable(path: Path, saved: Backup, is_outdated: bool) -> None:
    """The nodes' certificate identifies a cluster: it outlasts a restore, and names are often equal."""
    from vsync.cluster.keystore.backup import read_backup

    is_empty = path.is_file() and path.stat().st_size == 0
    if is_empty or not path.exists():
        return
    try:
        earlier = read_backup(str(path)) if path.is_file() else None
    except ConfigError:
        earlier = None
    if earlier is None:
        raise ConfigError(f"{path} exists and is not a backup; choose a different file")
    if earlier.node_pem != saved.node_pem:
        raise ConfigError(
            f"{path} is a backup of a different cluster, possibly its only one; choose a different file"
        )
    if is_outdated:
        raise ConfigError(
            f"{path} may have job records and counters that the cluster has lost; choose a different file, or run "
            "dlm accept-loss first"
        )


def _summary(saved: Backup) -> dict[str, Any]:
    from vsync.cluster.management.invited_hosts import time_text
    from vsync.ipc.remote.key_list import ClientKey

    clients = [ClientKey(*client).row() for client in saved.clients]
    rows = {name: len(rows) for name, rows in saved.stores.items()}
    return {"cluster": saved.cluster, "made": time_text(saved.made), "clients": clients, "rows": rows}


def _describe(saved: Backup) -> None:
    summary, timing = _summary(saved), saved.settings.timing
    tell(f"This backup of cluster {saved.cluster} was made at {summary['made']}.")
    tell(f"Its nodes were {', '.join(f'{node.name} at {node.addresses[0]}' for node in saved.nodes)}.")
    if saved.clients:
        tell("These client keys become valid, even if they were revoked after that date:")
    else:
        tell("It has no client keys.")
    for key in summary["clients"]:
        rights = "operator, " if key["operator"] else ""
        tell(f"  {key['name']} ({rights}user {key['uid']}, made {key['made']})")
    wait_s = (timing.lease + timing.keep) / 1e6
    tell(f"The first lock is granted after about {wait_s:g} s, when the old cluster's locks have expired.")


def _missing_settings(place: Place, saved: Backup) -> dict[str, Any]:
    """Return the settings of the backup that are not in force."""
    with connect(place.socket, "vsync") as client:
        in_force = client.settings()["settings"]
    return {key: value for key, value in saved.settings.by_key().items() if in_force.get(key) != value}
