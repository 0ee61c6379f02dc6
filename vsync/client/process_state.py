"""What Linux shows of a daemon that does not answer. What cannot be read counts as nothing unusual."""

from __future__ import annotations

import os
import re


def holder_of(lock_file: str) -> int | None:
    """Return the process that has locked this file."""
    try:
        file = os.stat(lock_file)
    except OSError:
        return None
    name = f"{os.major(file.st_dev):02x}:{os.minor(file.st_dev):02x}:{file.st_ino}"
    found = re.search(rf" ([1-9]\d*) {name} ", _read("/proc/locks"))
    return int(found[1]) if found else None


def thread_states(pid: int | None) -> set[str]:
    """Return the letters that ``ps`` shows: T is stopped, t is traced, D waits for a device."""
    tasks = f"/proc/{pid}/task"
    return {_read(f"{tasks}/{task}/stat").rpartition(") ")[2][:1] for task in _names(tasks)}


def is_frozen(pid: int | None) -> bool:
    """True if its control group is frozen, as by ``systemctl freeze`` or ``docker pause``."""
    group = re.search(r"^0::(.*)$", _read(f"/proc/{pid}/cgroup"), re.MULTILINE)
    return group is not None and "frozen 1" in _read(f"/sys/fs/cgroup{group[1]}/cgroup.events")


def lacks_descriptors(pid: int | None) -> bool:
    """True if it has too few for one more session."""
    limit = re.search(r"Max open files +(\d+)", _read(f"/proc/{pid}/limits"))
    return limit is not None and len(_names(f"/proc/{pid}/fd")) + 3 > int(limit[1])


def _names(folder: str) -> list[str]:
    try:
        return os.listdir(folder)
    except OSError:
        return []


def _read(path: str) -> str:
    try:
        with open(path, errors="replace") as file:
            return file.read()
    except OSError:
        return ""
