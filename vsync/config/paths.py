"""Where the relative paths of ``[daemon]`` begin: in the directory of the configuration file, like a key's.

Earlier releases began them in the working directory, which is ``/`` under systemd and ``vsync start``. A node
that has left files there keeps that base, because an empty state directory would lack its rings and leases.
So does every file with ``[[nodes]]``, because scripts start new nodes from it in directories of their choice.
"""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Mapping
from pathlib import Path

from vsync.config.table import Section

_DESCRIPTOR = re.compile(r"/dev/stdin|/(dev|proc/[^/]+)/fd/\d+")
#: What a host leaves behind, as endings of its paths. The marker of ``vsync up`` outlasts a lost disk.
_TRACES = {"state_dir": ("/record", "/pledge", "/key_store", ".used"), "socket": (".lock",)}


def possible_bases(file: str) -> list[Path]:
    """Return the usual base, and then those under which a state may be stored. A pipe has no directory."""
    has_directory = os.path.isfile(file) and not _DESCRIPTOR.fullmatch(file)
    directory = Path(file).parent
    absolute = os.path.realpath if ".." in directory.parts else os.path.abspath  # ``..`` may follow a link
    bases = [Path(absolute(directory))] if has_directory else []
    with contextlib.suppress(FileNotFoundError):  # it was deleted
        bases.append(Path.cwd())
    return [*bases, Path("/")]


def base_of(table: Section, paths: Mapping[str, Path], lists_nodes: bool) -> Path | None:
    """Return the base of these paths, or ``None`` if all are absolute. Raises ``ConfigError`` if it is in doubt."""
    relative = {key: path for key, path in paths.items() if not path.is_absolute()}
    if not relative:
        return None
    if lists_nodes:
        with contextlib.suppress(FileNotFoundError):  # it was deleted
            return Path.cwd()
        return None
    traces = [f"{path}{ending}" for key, path in relative.items() for ending in _TRACES.get(key, ())]
    if not traces and "log_file" in relative:  # otherwise it proves nothing, because a shell may have created it
        traces = [str(relative["log_file"])]
    usual, *former = possible_bases(table.file)
    seen: set[str] = set()
    used = []
    for base in usual, *former:
        found = {os.path.realpath(base / trace) for trace in traces if os.path.exists(base / trace)}
        if found - seen:
            used.append(base)
        seen |= found
    if used in ([], [usual]):
        return usual
    # Files beside a configuration of the same name may be those of another node.
    namesake = used[-1] / Path(table.file).name
    has_own_file = os.path.isfile(namesake) and not _leads_to(Path(table.file), namesake)
    if len(used) == 1 and not has_own_file:
        return used[0]
    is_other_node = has_own_file and not _leads_to(namesake, Path(table.file))
    if used[:-1] == [usual] and is_other_node and os.path.isdir(usual / paths["state_dir"]):
        return usual
    key, path = next(iter(relative.items()))
    choices = " or ".join(str(anchored(base, path)) for base in dict.fromkeys((usual, *used)))
    table.fail(key, f"could mean {choices}; write the absolute path that you mean")


def _leads_to(link: Path, file: Path) -> bool:
    """True if a chain of links ends at the file or passes through it. Two links to a third file do not count."""
    while link.is_symlink():  # the chain has an end, because both callers have found a file through it
        link = link.parent / link.readlink()
        if link.name == file.name and os.path.realpath(link.parent) == os.path.realpath(file.parent):
            return True
    return False


def anchored(base: Path | None, path: Path) -> Path:
    """Return the absolute path, without ``..``, so that it can be compared with the one in a status."""
    if base is None or path.is_absolute():
        return path
    return Path(os.path.realpath(base / path)) if ".." in path.parts else base / path
