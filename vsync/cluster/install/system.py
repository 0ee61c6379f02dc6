"""Installs the files, and does on a host what a package does after it has unpacked them."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

from vsync.errors import VsyncError

PREFIX = Path("/usr/local")
OWN_UNIT = Path("/etc/systemd/system/vsyncd.service")  #: an operator's; it goes before the installed one
_PACKAGE_UNIT = Path("/usr/lib/systemd/system/vsyncd.service")


def is_plain(path: str) -> bool:
    """True if the path needs no quotes in a unit, and stays below the root folder."""
    return re.fullmatch(r"/[\w./+@-]*", path) is not None and ".." not in path.split("/")


def own_folder() -> Path:
    """Return the folder of this program, where ``vsyncd`` is, too."""
    program = Path(sys.argv[0]).resolve()
    return program.parent if program.name == "vsync" else Path(sys.executable).parent


def install_service() -> None:
    """Install the service as ``vsync install`` does, unless a package has done it. Raises ``VsyncError``."""
    if not _PACKAGE_UNIT.exists():
        write_all(None, PREFIX, own_folder())
        set_up(own_folder(), restart_exporter=False)  # a playbook repeats this without any upgrade


def write_all(root: str | None, prefix: Path, bin_dir: Path) -> int:
    """Write the files below ``root``, or for this host. Return how many. Raises ``VsyncError``."""
    from vsync.cluster.install.layout import layout, write

    if root is None and not (bin_dir / "vsyncd").exists():
        raise VsyncError(f"there is no vsyncd in {bin_dir}; specify its directory with vsync install --bin-dir")
    if not is_plain(str(bin_dir)):
        remedy = "install the package elsewhere, such as in /opt/vsync"
        raise VsyncError(
            f"the service needs a path that contains only letters, digits and . _ + @ -, not {bin_dir}; {remedy}"
        )
    files = layout(prefix, bin_dir)
    for path, contents in files.items():
        try:
            write(Path(root or "/"), path, contents)
        except OSError as e:
            remedy = "; run this as root, or use --root DIR" if isinstance(e, PermissionError) else ""
            raise VsyncError(f"{root or ''}{path}: cannot be written: {e.strerror}{remedy}") from e
    return len(files)


def set_up(bin_dir: Path, restart_exporter: bool = True) -> None:
    """Make the user and the folders, and tell systemd. Raises ``VsyncError``."""
    run(["systemd-sysusers", "vsync.conf"])
    run(["systemd-tmpfiles", "--create", "vsync.conf"])
    if os.path.isdir("/run/systemd/system"):
        run(["systemctl", "daemon-reload"])
        if restart_exporter:
            run(["systemctl", "try-restart", "vsync-metrics*.service"])  # a pattern, as there may be no such unit
    run([f"{bin_dir}/vsyncd", "--version"], "vsync", "; put Python and the package where all users can read them")


def run(command: list[str], user: str | None = None, remedy: str = "") -> None:
    """Raise ``VsyncError`` with the command's last words if it fails."""
    try:
        done = subprocess.run(command, user=user, group=user, cwd="/", capture_output=True, errors="replace")
        if done.returncode == 0:
            return
        why = done.stderr.strip().rpartition("\n")[2]
    except OSError as e:
        why = str(e.strerror)
    raise VsyncError(f"{' '.join(command)} failed{f' as user {user}' if user else ''}: {why}{remedy}")
