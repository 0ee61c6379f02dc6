"""What a fuzz target is."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from pathlib import Path


class Target:
    """Code that reads bytes from outside. Each case begins in the same state, so it can be repeated alone."""

    inputs: int  #: in a full run
    seeds: list[bytes]  #: valid cases
    sweep: Sequence[bytes] = ()  #: more cases that are run before the search begins
    errors: tuple[type[Exception], ...] = ()  #: by which it refuses an input; any other exception is a finding
    msgpack_at: int | None = 0  #: where msgpack begins in a case; ``None``: nowhere

    def __init__(self, folder: Path) -> None:
        self.folder = folder  #: for its files
        self.counts: Counter[str] = Counter()
        self.prepare()

    def prepare(self) -> None:
        """Make ``seeds``."""

    def file(self, name: str) -> Path:
        """Return a path in the folder, whatever the name is."""
        return self.folder / ("file-" + name.replace("/", "-"))

    def take(self, data: bytes) -> bool:
        """Hand one input to the code. False if it was dropped."""
        raise NotImplementedError

    def run(self, data: bytes) -> None:
        """Run one case, and count how it has ended."""
        try:
            self.counts["taken" if self.take(data) else "dropped"] += 1
        except self.errors:
            self.counts["refused"] += 1
