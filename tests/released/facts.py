"""What this release reads in the state directories of a folder: ``python -m tests.released.facts FOLDER``."""

from __future__ import annotations

import json
import shutil
import sys
import tempfile
import tomllib
from dataclasses import asdict
from pathlib import Path
from typing import Any

from vsync.ring.state_record import StateRecord
from vsync.runtime.storage.state_directory import StateDirectory

#: Fields that have another name in the facts of releases.
NAMED = {
    "node_list": "roster",
    "last_primary": "mark",
    "cluster_id": "lineage",
    "voter_sets": "bases",
    "pending_views": "attempts",
    "new_list": "pending",
    "added": "born",
    "removed_ids": "gone",
}
#: Fields that a former release may lack, with what they are read as then.
ADDED = (
    ("settings", None),
    ("files", None),
    ("word", None),
    ("keep", 0),
    ("key_store", b""),
    ("answer", "delivery"),
)


def facts(folder: Path) -> dict[str, Any]:
    """All that each node's record says, by node; and the incarnation of the life before."""
    config = tomllib.loads((folder / "cluster.toml").read_text())
    found = {}
    with tempfile.TemporaryDirectory() as temporary:
        for node in config["nodes"]:
            # To open a directory locks it and begins a new life there.
            copy = shutil.copytree(folder / f"{node['name']}.state", Path(temporary) / node["name"])
            directory = StateDirectory(copy, config["cluster"]["name"], node["id"])
            directory.close()
            assert directory.record is not None
            record = StateRecord.decode(directory.record)
            found[node["name"]] = asdict(record, dict_factory=_named)
    plain: dict[str, Any] = json.loads(json.dumps(found))
    return plain


def _named(fields: list[tuple[str, Any]]) -> dict[str, Any]:
    return {NAMED.get(name, name): value for name, value in fields if (name, value) not in ADDED}


if __name__ == "__main__":
    print(json.dumps(facts(Path(sys.argv[1])), indent=1))
