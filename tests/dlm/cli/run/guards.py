"""Finds the processes of ``dlm run``."""

from __future__ import annotations

import contextlib
from pathlib import Path

from tests.waiting import until

PF_EXITING = 4  #: among the flags in /proc/PID/stat; zombies have it too


def alive(pid: int) -> bool:
    """True if it can still run its program. The kernel closes its connections before it becomes a zombie."""
    try:
        return not int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[6]) & PF_EXITING
    except (FileNotFoundError, ProcessLookupError):
        return False


def guard_of(run: int) -> int:
    """The process that ends the command's group when process ``run`` is killed. It is found by its name."""
    found: list[int] = []

    def there() -> bool:
        for path in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):  # it has just ended
                parent = int((path / "stat").read_bytes().rpartition(b")")[2].split()[1])
                if parent == run and (path / "cmdline").read_bytes().strip(b"\0") == b"job-guard":
                    found.append(int(path.name))
        return bool(found)

    until(there, "there is no guard")
    return found[0]
