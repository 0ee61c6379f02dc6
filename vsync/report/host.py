"""The parts of a report that need no daemon. Each function returns the text of one."""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import stat
import subprocess
import sys
from collections.abc import Iterable
from datetime import UTC, datetime
from importlib import metadata
from pathlib import Path

import vsync
from vsync.config.plugins import DISTRIBUTION
from vsync.helpers.text import one_line

COMMAND_S = 20
LOG_BYTES = 4 << 20
_KERNEL = (
    "uptime", "loadavg", "meminfo", "pressure/cpu", "pressure/io", "pressure/memory", "net/dev", "net/snmp",
    "sys/net/core/rmem_max", "sys/net/core/wmem_max", "sys/fs/file-nr",
)  # fmt: skip


def machine() -> str:
    """Versions, load, memory and network counters."""
    lines = [f"vsync {vsync.__version__}", f"Python {sys.version}"]
    for wanted in metadata.requires(DISTRIBUTION) or ():
        if "extra" not in wanted:
            name = re.split(r"[^\w.-]", wanted)[0]
            lines.append(f"{name} {metadata.version(name)}")
    lines += [" ".join(os.uname()), f"{os.cpu_count()} processors", ""]
    return "\n".join(lines) + _contents([Path("/etc/os-release"), *(Path("/proc", name) for name in _KERNEL)])


def process(pid: int) -> str:
    """State and limits of the daemon, and where its threads wait. Its environment may have secrets."""
    folder = Path(f"/proc/{pid}")
    return _contents([folder / "status", folder / "limits", *sorted(folder.glob("task/*/wchan"))])


def listing(folder: Path) -> str:
    """Free space, and the names, owners and sizes of the files. Raises ``OSError``."""
    lines = [f"{shutil.disk_usage(folder).free} bytes are free"]
    for path in sorted([folder, *folder.iterdir(), *folder.glob("*/*")]):
        with contextlib.suppress(FileNotFoundError):
            state = path.lstat()
            when = f"{datetime.fromtimestamp(state.st_mtime, UTC):%Y-%m-%dT%H:%M:%SZ}"
            owner = f"{stat.filemode(state.st_mode)} {state.st_uid}:{state.st_gid}"
            lines.append(one_line(f"{owner} {state.st_size:>9} {when} {path}"))
    return "\n".join(lines) + "\n"


def tail(path: Path) -> str:
    """The last whole lines of a log. Raises ``OSError``, also for a link: the daemon's user could have made it."""
    with open(path, "rb", opener=lambda name, flags: os.open(name, flags | os.O_NOFOLLOW | os.O_NONBLOCK)) as file:
        state = os.fstat(file.fileno())
        if not stat.S_ISREG(state.st_mode):
            raise OSError(f"{path} is not a file")
        cut = file.seek(max(0, state.st_size - LOG_BYTES))
        text = file.read(LOG_BYTES).decode(errors="backslashreplace")
    return text.partition("\n")[2] if cut else text


def output(*command: str) -> str:
    """What a command prints, and its exit code. Raises ``OSError``, ``TimeoutExpired``."""
    done = subprocess.run(
        command, stdin=subprocess.DEVNULL, capture_output=True, errors="backslashreplace", timeout=COMMAND_S
    )
    return f"{done.stdout}{done.stderr}(exit code {done.returncode})\n"


def _contents(paths: Iterable[Path]) -> str:
    text = ""
    for path in paths:
        with contextlib.suppress(OSError):
            text += f"\n# {path}\n{path.read_text(errors='replace').rstrip()}\n"
    return text
