"""``vsync install``: makes a service of the installed package."""

from __future__ import annotations

import os
from pathlib import Path

import click

from vsync.cluster.install import system
from vsync.helpers.text_table import say


def _plain_path(context: click.Context, parameter: click.Parameter, text: str | None) -> Path | None:
    if text is not None and not system.is_plain(text):
        raise click.BadParameter(
            f"{text!r} must be an absolute path that contains only letters, digits and . _ + @ -",
            context,
            parameter,
        )
    return None if text is None else Path(text)


@click.command()
@click.option(
    "--root",
    metavar="DIR",
    help="Write the files under this directory and run no commands, for example to build a package.",
)
@click.option(
    "--prefix",
    default=str(system.PREFIX),
    show_default=True,
    metavar="DIR",
    callback=_plain_path,
    help="The installation prefix. Use /usr for a package.",
)
@click.option(
    "--bin-dir",
    default=lambda: str(system.own_folder()),
    metavar="DIR",
    callback=_plain_path,
    help="The directory that contains vsyncd on the target host. Default: the directory of this program.",
)
@click.option("--list", "only_list", is_flag=True, help="Print the paths without writing any files.")
def install(root: str | None, prefix: Path, bin_dir: Path, only_list: bool) -> int:
    """Install the systemd service, man pages and shell completion.

    The command also creates the user "vsync", links to the programs, a logrotate file and an example configuration.
    It does not start the service or overwrite any file in /etc. Run it again after an upgrade.
    """
    from vsync.cluster.install.layout import layout, temporary_environment

    if root == "":
        raise click.UsageError("--root is empty; specify a directory, or omit the option to install on this host")
    if only_list:
        for path in sorted(layout(prefix, bin_dir)):
            say(f"{(root or '').rstrip('/')}{path}")
        return 0
    say(f"{system.write_all(root, prefix, bin_dir)} files are installed under {root or f'{prefix} and /etc'}")
    if root is None:
        system.set_up(bin_dir)
        if folder := temporary_environment(bin_dir):
            say(f"vsync: the system may delete {folder}; for permanent use, install in /opt/vsync", err=True)
        if system.OWN_UNIT.exists():
            remedy = "remove it, then run systemctl reenable vsyncd"
            say(f"vsync: {system.OWN_UNIT} overrides the installed unit: {remedy}", err=True)
        if not os.path.exists("/etc/vsync/vsyncd.toml"):
            say("Next: run vsync init on the first host, then one of the lines that it prints on each other host")
    return 0
