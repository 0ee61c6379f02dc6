"""``vsync install``: makes a service of the installed package."""

from __future__ import annotations

import os
import re
import sys
from pathlib import Path

import click

from vsync.errors import VsyncError
from vsync.helpers.text_table import say

__all__ = ["install"]

_OWN_UNIT = Path("/etc/systemd/system/vsyncd.service")


def _plain_path(context: click.Context, parameter: click.Parameter, text: str | None) -> Path | None:
    """Such a path needs no quotes in a unit, and stays below the root folder."""
    if text is not None and (not re.fullmatch(r"/[\w./+@-]*", text) or ".." in text.split("/")):
        raise click.BadParameter(
            f"{text!r} is not an absolute path of letters, digits and . _ + @ -", context, parameter
        )
    return None if text is None else Path(text)


def _own_folder() -> str:
    program = Path(sys.argv[0]).resolve()
    return str(program.parent if program.name == "vsync" else Path(sys.executable).parent)


@click.command()
@click.option("--root", metavar="DIR", help="Write below this folder and run nothing, as for a package.")
@click.option(
    "--prefix",
    default="/usr/local",
    show_default=True,
    metavar="DIR",
    callback=_plain_path,
    help="A package has /usr.",
)
@click.option(
    "--bin-dir", default=_own_folder, metavar="DIR", callback=_plain_path,
    help="Where vsyncd is on the host. Default: beside this program.",
)  # fmt: skip
@click.option("--list", "only_list", is_flag=True, help="Write nothing; print the paths.")
def install(root: str | None, prefix: Path, bin_dir: Path, only_list: bool) -> int:
    """Install the systemd service, man pages and shell completion.

    It also makes the user vsync, links to the programs, a file for logrotate and an example configuration. It
    starts nothing, and replaces no file in /etc. Run it again after an upgrade.
    """
    from vsync.install.layout import layout, write

    if root == "":
        raise click.UsageError("--root is empty; name a folder, or leave it out to install on this host")
    files = layout(prefix, bin_dir)
    if only_list:
        for path in sorted(files):
            say(f"{(root or '').rstrip('/')}{path}")
        return 0
    if root is None and not (bin_dir / "vsyncd").exists():
        raise VsyncError(f"there is no vsyncd in {bin_dir}; name its folder with --bin-dir")
    for path, contents in files.items():
        try:
            write(Path(root or "/"), path, contents)
        except OSError as e:
            remedy = "; run this as root, or give --root DIR" if isinstance(e, PermissionError) else ""
            raise VsyncError(f"{root or ''}{path}: cannot be written: {e.strerror}{remedy}") from e
    say(f"{len(files)} files are installed below {root or f'{prefix} and /etc'}")
    if root is None:
        _set_up(prefix, bin_dir)
    return 0


def _set_up(prefix: Path, bin_dir: Path) -> None:
    """Do what a package does after its files are unpacked."""
    _run(["systemd-sysusers", "vsync.conf"])
    _run(["systemd-tmpfiles", "--create", "vsync.conf"])
    if os.path.isdir("/run/systemd/system"):
        _run(["systemctl", "daemon-reload"])
        _run(["systemctl", "try-restart", "vsync-metrics*.service"])  # a pattern, as there may be no such unit
    _run([f"{bin_dir}/vsyncd", "--version"], "vsync", "; put Python and the package where all users can read them")
    if _OWN_UNIT.exists():
        say(
            f"vsync: {_OWN_UNIT} goes before the installed unit: remove it, then systemctl reenable vsyncd",
            err=True,
        )
    if not os.path.exists("/etc/vsync/vsyncd.toml"):
        say(f"Next: copy {prefix}/share/vsync/vsyncd.toml to /etc/vsync/ and edit it")
        say("Then: systemctl enable --now vsyncd")


def _run(command: list[str], user: str | None = None, remedy: str = "") -> None:
    import subprocess

    try:
        done = subprocess.run(command, user=user, group=user, cwd="/", capture_output=True, errors="replace")
        if done.returncode == 0:
            return
        why = done.stderr.strip().rpartition("\n")[2]
    except OSError as e:
        why = str(e.strerror)
    raise VsyncError(f"{' '.join(command)} fails{f' as user {user}' if user else ''}: {why}{remedy}")
