"""What a soak consists of, and the files in which it is kept."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, Self

from tests.lab.locks.storm.run import Plan

PROCESSES = 4
PLAN = "plan.json"
PROBLEMS = "problems.jsonl"  #: those that were found during the run: rule and text
SAMPLES = "samples.jsonl"
SUMMARY = "summary.jsonl"  #: one row, once the clients have ended in order


@dataclass(frozen=True, slots=True)
class SoakPlan(Plan):
    """``clients`` are threads of a few processes here. The last process is killed now and then."""

    @property
    def processes(self) -> int:
        """The number of client processes."""
        return min(PROCESSES, self.clients)

    def save(self, folder: Path) -> None:
        """Write the plan into the folder of its soak."""
        (folder / PLAN).write_text(json.dumps(asdict(self)))

    @classmethod
    def load(cls, folder: Path) -> Self:
        """Read the plan of the soak in this folder. Raises ``OSError``."""
        return cls(**json.loads((folder / PLAN).read_text()))


def append(path: Path, row: object) -> None:
    """Add a line of JSON to a file."""
    with open(path, "ab", buffering=0) as file:
        file.write(json.dumps(row).encode() + b"\n")


def rows(path: Path) -> list[Any]:
    """Return the whole lines of such a file; none if it is missing."""
    return [json.loads(line) for line in path.read_bytes().split(b"\n")[:-1]] if path.exists() else []
