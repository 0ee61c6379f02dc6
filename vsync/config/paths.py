"""Relative paths of ``[daemon]`` begin in the directory of the configuration file, like that of a key."""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Mapping
from pathlib import Path

from vsync.config.table import Section

_DESCRIPTOR = re.compile(r"/dev/stdin|/(dev|proc/[^/]+)/fd/\d+")
#: What a node leaves behind, as endings of ``state_dir``. The marker of ``vsync up`` outlasts a lost disk.
_TRACES = ("/record", "/pledge", "/key_store", ".used")


def possible_bases(file: str) -> list[Path]:
    """Return the base, and then those under which earlier releases stored a state. A pipe has no directory."""
    has_directory = os.path.isfile(file) and not _DESCRIPTOR.fullmatch(file)
    directory = Path(file).parent
    absolute = os.path.realpath if ".." in directory.parts else os.path.abspath  # ``..`` may follow a link
    bases = [Path(absolute(directory))] if has_directory else []
    with contextlib.suppress(FileNotFoundError):  # it was deleted
        bases.append(Path.cwd())
    return [*bases, Path("/")]


def base_of(table: Section, paths: Mapping[str, Path], lists_nodes: bool) -> Path | None:
    """Return the base of these paths, or ``None`` if all are absolute.

    Raises ``ConfigError`` if the state is elsewhere: with an empty directory, the node would forget its rings and
    leases. A file that lists its nodes used to begin at the working directory even if both places had a state.
    """
    if all(path.is_absolute() for path in paths.values()):
        return None
    base, *former = possible_bases(table.file)
    state_dir = anchored(base, paths["state_dir"])
    is_new = not _has_state(state_dir)
    for other in (anchored(each, paths["state_dir"]) for each in former):
        if (is_new or lists_nodes) and _has_state(other) and other.resolve() != state_dir.resolve():
            remedy = "write the absolute path that you mean, or move the state"
            table.fail("state_dir", f"{_meaning(state_dir)}, but {other} has a state; {remedy}")
    if not is_new and paths["state_dir"].is_absolute() and not _was_socket(socket := base / paths["socket"]):
        for other in filter(_was_socket, (each / paths["socket"] for each in former)):  # its clients wait there
            table.fail("socket", f"{_meaning(socket)}, but {other} was used; write the absolute path that you mean")
    if is_new and former and not former[0].is_relative_to(base):
        for key, path in paths.items():  # "n1/state" in n1/vsyncd.toml was written for the working directory
            if not path.is_absolute() and ".." not in path.parts and (former[0] / path).is_relative_to(base):
                table.fail(key, f'{_meaning(base / path)}; write "{(former[0] / path).relative_to(base)}"')
    return base


def _meaning(path: Path) -> str:
    return f"is relative to this file, so it means {path}"


def _was_socket(path: Path) -> bool:
    return os.path.exists(f"{path}.lock")


def _has_state(state_dir: Path) -> bool:
    return any(os.path.exists(f"{state_dir}{ending}") for ending in _TRACES)


def anchored(base: Path | None, path: Path) -> Path:
    """Return the absolute path, without ``..``, so that it can be compared with the one in a status."""
    if base is None or path.is_absolute():
        return path
    return Path(os.path.realpath(base / path)) if ".." in path.parts else base / path
