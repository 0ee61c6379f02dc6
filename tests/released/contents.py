"""What this release reads in the binary files of a release: ``python -m tests.released.contents DIRECTORY``.

It covers every state directory, with its key store, replica records, facts and seeds, the backup, the recorded
value blocks, and the snapshot files. ``test_saved_state.py`` checks what is in the saved lock tables.
"""

from __future__ import annotations

import dataclasses
import enum
import json
import shutil
import sys
import tempfile
import tomllib
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from dlm.table.copies.recording import Replay, read
from dlm.table.copies.stored_facts import STORE, load_names, load_spaces
from dlm.table.grants.lock import PIN
from dlm.table.lockspace_options import Configured
from dlm.table.table import Table
from tests.vsync.backup.files import read_backup
from vsync import ClusterKey
from vsync.cluster.keystore.folder import Folder
from vsync.cluster.keystore.wishes import Wishes
from vsync.cluster.seeds.disk import Disk
from vsync.replicas.importing import read as read_snapshot
from vsync.ring.state_record import StateRecord
from vsync.runtime.storage.state_directory import StateDirectory
from vsync.types.views import ClusterConfig, Peer


def contents(release: Path) -> dict[str, Any]:
    """Return the decoded contents by path, as plain JSON values."""
    found: dict[str, Any] = {}
    for state, cluster, node in _state_directories(release):
        found[str(state.relative_to(release))] = read_state_directory(state, cluster, node)
    for file in sorted(release.glob("managed/*/state/seeds")):
        found[str(file.relative_to(release))] = Wishes.read(file.parent)
        found[str(file.with_name("pledge").relative_to(release))] = Disk(file.parent).read_pledge()
    for lock in sorted(release.glob("managed/snapshots/*.lock")):
        found[str(lock.with_suffix("").relative_to(release))] = _read_snapshot(lock.with_suffix(""))
    found["managed/cluster.backup"] = read_backup(str(release / "managed/cluster.backup"))
    for recording in release.glob("locks.record"):
        found[recording.name] = _final_value_blocks(recording)
    return _plain(found)


def _state_directories(release: Path) -> Iterator[tuple[Path, str, int]]:
    """Yield each with the cluster name and the node id of its owner."""
    for file in (*release.glob("cluster.toml"), *release.glob("manual/cluster.toml")):
        config = tomllib.loads(file.read_text())
        for node in config["nodes"]:
            yield file.parent / f"{node['name']}.state", config["cluster"]["name"], node["id"]
    for state in (*sorted(release.glob("managed/*/state")), *release.glob("single/state")):
        if stored := Folder(state).read():  # a waiting host has no node
            yield state, stored.cluster, stored.node


def read_state_directory(state: Path, cluster: str, node: int) -> dict[str, Any]:
    """The facts have a stamp only if the file ``stores`` is understood too."""
    with tempfile.TemporaryDirectory() as temporary:
        # Opening a directory writes to it.
        directory = StateDirectory(shutil.copytree(state, Path(temporary) / "state"), cluster, node)
        try:
            copy = directory.open_store(STORE)
            return {
                "record": StateRecord.decode(directory.record),
                "keep": directory.former_keep() or 0,
                "replicas": directory.former_replicas(),
                "key_store": Folder(state).read(),
                "facts": {"stamp": copy.stamp, **facts_in(copy.rows)},
            }
        finally:
            directory.close()


def facts_in(rows: Mapping[bytes, bytes]) -> dict[str, Any]:
    """Build a table from the rows, as a node does after a crash of all nodes."""
    table = Table(1)
    load_spaces(table, rows, Configured(ClusterConfig("released", 1, (Peer(1, "a", ("127.0.0.1:1",)),))))
    list(load_names(table, rows))
    pinned = {key: entry.resource for key, entry in table.names.items()}
    return {
        "spaces": {name: space.row() for name, space in table.spaces.by_name.items() if name.encode() in rows},
        "pins": {key: (each.locks[PIN].requester.owner, each.value) for key, each in pinned.items()},
    }


def _read_snapshot(path: Path) -> dict[str, Any]:
    file = read_snapshot(str(path), with_state=True)
    assert file is not None
    return {"contents": {"condition": "USED" if file.is_used else "GOOD", **file._asdict()}}


def _final_value_blocks(recording: Path) -> dict[str, bytes]:
    """The value block of a pinned name is the record of a periodic job's last run."""
    rows, _ = read(recording.read_bytes(), recording.name)
    replay = Replay(rows, recording.name)
    replay.run()
    resources = {key: entry.resource for key, entry in replay.table.names.items()}
    return {key.decode(): resource.value for key, resource in resources.items() if resource is not None}


def _plain(value: Any) -> Any:
    if isinstance(value, ClusterKey):
        return value.fingerprint
    if isinstance(value, enum.Enum):
        return value.name
    if isinstance(value, bytes):
        return value.hex()
    if dataclasses.is_dataclass(value):
        return {field.name: _plain(getattr(value, field.name)) for field in dataclasses.fields(value)}
    if hasattr(value, "_asdict"):
        return _plain(value._asdict())
    if isinstance(value, dict):
        return {_plain(key): _plain(each) for key, each in value.items()}
    if isinstance(value, set | frozenset):
        return _plain(sorted(value))
    if isinstance(value, list | tuple):
        return [_plain(each) for each in value]
    return value


def differences(stored: Any, now: Any, path: str = "") -> Iterator[str]:
    """Yield the path of each stored value that is now missing or different. New fields are allowed."""
    if isinstance(stored, dict) and isinstance(now, dict):
        for key, value in stored.items():
            yield from differences(value, now[key], f"{path}.{key}") if key in now else [f"{path}.{key}"]
    elif isinstance(stored, list) and isinstance(now, list) and len(stored) == len(now):
        for index, pair in enumerate(zip(stored, now, strict=True)):
            yield from differences(*pair, f"{path}[{index}]")
    elif stored != now:
        yield path


if __name__ == "__main__":
    rows = (f"{json.dumps(path)}: {json.dumps(value)}" for path, value in contents(Path(sys.argv[1])).items())
    print("{\n" + ",\n".join(rows) + "\n}")
