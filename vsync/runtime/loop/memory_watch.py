"""Measures a daemon's memory, and finds the limit of its container, unit (cgroup versions 1 and 2) or host.

Only the memory of this process counts. The usage of its cgroup would include the page cache, which the kernel
reclaims, and under the limit of an ancestor also unrelated programs. Version 2 also charges TCP buffers and kernel
data to the limit, so the reserve above the thresholds must cover them (docs/limits.md).
"""

from __future__ import annotations

import contextlib
import os
import re
import threading
from collections.abc import Callable, Iterator
from pathlib import Path, PurePosixPath

from vsync.helpers.clock import boot_us

# -- cgroups ---------------------------------------------------------------------------------------------------
# Finds the control groups of a process (versions 1 and 2), and reads its CPU limit.

SELF = Path("/proc/self")


def cpu_share(process: Path = SELF) -> float:
    """Return the share of one CPU that a process's cgroup and its ancestors allow; 1 without a lower limit."""
    shares = [1.0]
    with contextlib.suppress(OSError):
        for version, folders in cgroups(process, "cpu"):
            names = ("cpu.cfs_quota_us", "cpu.cfs_period_us") if version == 1 else ("cpu.max",)
            for folder in folders:
                text = " ".join(_text_of(folder / name) for name in names)
                if found := re.fullmatch(r"([1-9]\d*)\s+([1-9]\d*)\s*", text):
                    shares.append(int(found[1]) / int(found[2]))
    return min(shares)


def cgroups(process: Path, controller: str) -> Iterator[tuple[int, list[Path]]]:
    """Yield the version of each mounted hierarchy, and the folders of the process's cgroup and its ancestors."""
    groups = _text_of(process / "cgroup")
    own = {
        1: re.search(rf"(?m)^\d+:(?:[^:\n]*,)?{controller}(?:,[^:\n]*)?:(/.*)$", groups),
        2: re.search(r"(?m)^0::(/.*)$", groups),
    }
    mounts = (line for line in _text_of(process / "mountinfo").splitlines() if " - cgroup" in line)
    for fields in map(str.split, mounts):
        version = 2 if "cgroup2" in fields[-3:-1] else 1
        group = own[version]
        if group is not None and (version == 2 or controller in fields[-1].split(",")):
            with contextlib.suppress(ValueError):  # this mount shows another part of the hierarchy
                path = PurePosixPath(group[1]).relative_to(_unescaped(fields[3]))
                if ".." not in path.parts:
                    yield version, [Path(_unescaped(fields[4]), each) for each in (path, *path.parents)]


def _unescaped(field: str) -> str:
    return re.sub(r"\\([0-7]{3})", lambda digits: chr(int(digits[1], 8)), field)


def _text_of(path: Path) -> str:
    """Return the text of a file, or nothing if this kernel or user does not have it."""
    try:
        return os.fsdecode(path.read_bytes())
    except (FileNotFoundError, NotADirectoryError, PermissionError):
        return ""


# -- memory watch ----------------------------------------------------------------------------------------------

LONGEST_S, SHORTEST_S = 1.0, 0.05  #: between two measurements
#: The next measurement is due when the free memory would last for so many bytes a second. That is far more than
#: clients can fill, so they get only a small part of it in between.
BYTES_PER_S = 512 << 20
_UNLIMITED = 1 << 60  #: version 1 has a huge number instead of ``max``


class MemoryWatch:
    """Calls ``report`` on its own thread, with the bytes in use and their limit. Both are 0 without a limit."""

    def __init__(self, report: Callable[[int, int], None], process: Path = SELF) -> None:
        self._report, self._process = report, process
        self._limit = self._limit_due = 0
        self._closed = threading.Event()
        self._thread = threading.Thread(target=self._run, name="vsync-memory", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def close(self) -> None:
        self._closed.set()
        self._thread.join(LONGEST_S)

    def measure(self, now: int) -> float:
        """Report once, and return the seconds until the next time."""
        try:
            if now >= self._limit_due:  # limits can be changed, and a process can be moved
                self._limit, self._limit_due = limit_of(self._process), now + int(LONGEST_S * 1e6)
            used = used_by(self._process) if self._limit else 0
        except OSError:  # for example, no descriptor is free: the last report remains valid
            return LONGEST_S
        self._report(used, self._limit)
        return min(max((self._limit - used) / BYTES_PER_S, SHORTEST_S), LONGEST_S) if self._limit else LONGEST_S

    def _run(self) -> None:
        while not self._closed.wait(self.measure(boot_us())):
            pass


def used_by(process: Path) -> int:
    """Return the bytes of a process that no file backs. Swapped ones count, or they would hide its growth."""
    sizes = dict(re.findall(r"(?m)^(\w+):\s+(\d+) kB$", _text_of(process / "status")))
    return 1024 * (int(sizes.get("RssAnon", sizes.get("VmRSS", 0))) + int(sizes.get("VmSwap", 0)))


def limit_of(process: Path) -> int:
    """Return the lowest limit of a process's cgroup, its ancestors and its host; 0 if none can be read."""
    total = re.findall(r"(?m)^MemTotal:\s+(\d+) kB$", _text_of(process.parent / "meminfo"))
    found = [str(1024 * int(each)) for each in total]
    for version, folders in cgroups(process, "memory"):
        if version == 1:  # this includes the ancestors that a container does not see
            found += re.findall(r"(?m)^hierarchical_memory_limit (\d+)$", _text_of(folders[0] / "memory.stat"))
        # Above ``memory.high`` the kernel throttles the daemon, which then drops out of the ring.
        names = ("memory.limit_in_bytes",) if version == 1 else ("memory.max", "memory.high")
        found += [_text_of(folder / name).strip() for folder in folders for name in names]
    return min((int(text) for text in found if text.isdecimal() and 0 < int(text) < _UNLIMITED), default=0)
