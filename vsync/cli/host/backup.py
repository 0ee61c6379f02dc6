"""``vsync backup`` and ``vsync restore``."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from vsync.cli.host.common import listen_option, node_options, opened_place, report_invitations, report_node, tell
from vsync.cli.options import EXIT_ERROR, daemon_options, output_file, print_json
from vsync.cli.progress import shown_progress
from vsync.client.client import connect
from vsync.errors import ConfigError
from vsync.helpers.text_table import say

if TYPE_CHECKING:
    from vsync.backup.file import SavedBackup
    from vsync.cluster.keystore.backup import Backup
    from vsync.cluster.setup.place import Place

_RECOVER = (
    "Job records, counters and lockspaces are {facts}, and replicated states are {states}. A job could run again, "
    "and a number could repeat. Programs get errors until you have checked that and run: vsync recover"
)


@click.command()
@click.argument("file", callback=output_file)
@click.option("--dir", "folder", metavar="DIR", help="Connect to the node whose files are in this directory.")
@daemon_options
def backup(file: str, folder: str | None, url: str | None, as_json: bool) -> int:
    """Save all stored data in FILE: replicated states, lockspaces, job records and counters.

    The backup of a managed cluster also has its client keys and settings. Keep the file secret, and store it
    somewhere other than on the nodes. Make a new backup regularly, and after each change to client keys, settings
    or nodes. Programs may continue to write meanwhile.

    The command overwrites an earlier backup of the same cluster, unless the cluster has had a loss or a restore
    since. It overwrites no other file.

    Without a quorum or during a loss, it saves the node's own copy, and only to a new file. If a state cannot be
    read, it saves the rest only to a new file, and the exit code is 1.
    """
    from vsync.backup.file import STATES
    from vsync.backup.making import write_backup
    from vsync.cluster.setup.place import Place, writing

    target = Path(os.path.realpath(file))
    address = url if folder is None else Place.of(folder).configured().socket
    with connect(address, "vsync") as client, writing(target), shown_progress("Saving") as progress:
        written = write_backup(client, file, may_replace=True, progress=progress)
    summary = _summary(written.cluster.rpartition("/")[0], written.made, written.managed, written.rows)
    if as_json:
        more = {"states": written.states, "own_copy": written.own_copy, "missing": written.missing}
        print_json({"file": target, **summary, **more})
    else:
        keys = f", client keys: {len(summary['clients'])}" if written.managed else ""
        say(f"Wrote {file} (cluster {summary['cluster']}, states: {len(written.states)}{keys}). Keep it secret.")
    if written.own_copy:
        tell(f"It is only this node's own copy, and may lack confirmed writes: {written.own_copy}.")
    if STATES not in written.rows:
        tell("It has no replicated states, because the daemon is too old. Upgrade it, or run vsync states export.")
    for missing in written.missing:
        tell(f"It lacks {missing}. See vsync check, or run the command on another member.")
    return EXIT_ERROR if written.missing else 0


@click.command()
@click.argument("file")
@node_options
@listen_option
@click.option("--skip-unreadable", is_flag=True, help="Restore what is intact in a corrupt backup.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
def restore(
    file: str,
    folder: str | None,
    name: str,
    addresses: tuple[str, ...],
    listen: tuple[str, ...],
    wait: float,
    as_json: bool,
    skip_unreadable: bool,
    yes: bool,
) -> int:
    """Recreate a cluster from a backup after all disks have been lost.

    Like "vsync init", this command starts one node and prints invitations for more hosts. Programs can connect with
    their existing client keys. All nodes of the old cluster must stay powered off. The stored data may have
    changed after the backup. Job records, counters and replicated states are therefore refused until you run
    "vsync recover". The backup must be that of a managed cluster.

    If FILE is "-", the backup is read from standard input. A pipe then requires --yes.

    If the command is interrupted, run it again to complete the remaining steps.
    """
    from vsync.backup.file import FACTS, STATES, is_standard_input, open_backup
    from vsync.cluster.setup.restore import restore
    from vsync.cluster.setup.service import Daemon

    if is_standard_input(file) and not yes and not os.isatty(0):
        raise click.UsageError("standard input cannot supply both the backup and the confirmation; add --yes")

    def confirm() -> None:
        _describe(saved, managed)
        if not yes:
            click.confirm(
                "Are all old nodes permanently gone, and should these keys become valid?", abort=True, err=True
            )

    with contextlib.ExitStack() as stack:
        with shown_progress("Checking") as progress:
            saved = stack.enter_context(open_backup(file, progress, skip_unreadable))
        managed = _managed_part(saved)
        with opened_place(folder) as place, Daemon(place).search_paused(), shown_progress("Restoring") as progress:
            status, invitations = restore(
                place, managed, saved.stores, name, addresses, wait, tell, confirm, listen, progress
            )
    missing = _missing_settings(place, managed)
    summary = _summary(
        managed.cluster, saved.made, managed, {name: len(each.rows) for name, each in saved.stores.items()}
    )
    report_node(place, status, as_json, invitations=invitations, backup=summary, missing_settings=missing)
    if not as_json:
        if missing:
            words = " ".join(f"{key}={str(value).lower()}" for key, value in missing.items())
            tell(f"When all hosts have joined, restore the remaining settings: vsync config set {words}")
        ages = dict.fromkeys(saved.stores, "as old as the backup")
        tell(_RECOVER.format_map(dict.fromkeys((FACTS, STATES), "not in this backup") | ages))
        report_invitations(place, invitations)
    return 0


def _managed_part(saved: SavedBackup) -> Backup:
    if saved.managed is None:
        raise ConfigError(
            "this backup has no keys or settings, because it is partial or corrupt, or its cluster has static "
            "configuration; start the cluster, and then run vsync recover --from FILE --all"
        )
    return saved.managed


def _summary(cluster: str, made: int, managed: Backup | None, rows: Mapping[str, int]) -> dict[str, Any]:
    from vsync.cluster.management.invited_hosts import time_text
    from vsync.ipc.remote.key_list import ClientKey

    clients = [ClientKey(*client).row() for client in managed.clients] if managed else []
    return {"cluster": cluster, "made": time_text(made), "clients": clients, "rows": rows}


def _describe(saved: SavedBackup, managed: Backup) -> None:
    summary, timing = _summary(managed.cluster, saved.made, managed, {}), managed.settings.timing
    tell(f"This backup of cluster {managed.cluster} was made at {summary['made']}.")
    if saved.own_copy:
        tell(f"It is only one node's own copy, and may lack writes from before that time: {saved.own_copy}.")
    for name, store in saved.stores.items():
        if store.gaps:
            tell(f"Its {name} are incomplete: {store.gaps}.")
    tell(f"Its nodes were {', '.join(f'{node.name} at {node.addresses[0]}' for node in managed.nodes)}.")
    if managed.clients:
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
