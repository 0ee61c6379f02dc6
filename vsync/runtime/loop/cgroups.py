"""Finds the control groups of a process (versions 1 and 2), and reads its CPU limit."""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Iterator
from pathlib import Path, PurePosixPath

SELF = Path("/proc/self")


def cpu_share(process: Path = SELF) -> float:
    """Return the share of one CPU that a process's cgroup and its ancestors allow; 1 without a lower limit."""
    shares = [1.0]
    with contextlib.suppress(OSError):
        for version, folders in cgroups(process, "cpu"):
            names = ("cpu.cfs_quota_us", "cpu.cfs_period_us") if version == 1 else ("cpu.max",)
            for folder in folders:
                text = " ".join(read(folder / name) for name in names)
                if found := re.fullmatch(r"([1-9]\d*)\s+([1-9]\d*)\s*", text):
                    shares.append(int(found[1]) / int(found[2]))
    return min(shares)


def cgroups(process: Path, controller: str) -> Iterator[tuple[int, list[Path]]]:
    """Yield the version of each mounted hierarchy, and the folders of the process's cgroup and its ancestors."""
    groups = read(process / "cgroup")
    own = {
        1: re.search(rf"(?m)^\d+:(?:[^:\n]*,)?{controller}(?:,[^:\n]*)?:(/.*)$", groups),
        2: re.search(r"(?m)^0::(/.*)$", groups),
    }
    mounts = (line for line in read(process / "mountinfo").splitlines() if " - cgroup" in line)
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


def read(path: Path) -> str:
    """Return the text of a file, or nothing if this kernel or user does not have it."""
    try:
        return os.fsdecode(path.read_bytes())
    except (FileNotFoundError, NotADirectoryError, PermissionError):
        return ""
