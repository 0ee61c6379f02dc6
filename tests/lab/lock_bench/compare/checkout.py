"""Runs the daemons and the client library of a source tree other than the one that is measuring."""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from tests.lab.ring_bench.worker_processes import cpu_s
from vsync.testing.local_cluster import LocalCluster, LocalNode
from vsync.types.settings import DEFAULT_ANSWER
from vsync.types.timing import Timing

PACKAGES = ("vsync", "dlm")
OWN_TREE = Path(__file__).parents[4]


def source_tree(text: str) -> Path:
    """Refuse a directory without both packages, because Python would silently use the installed ones."""
    for file in ("vsync/daemon.py", "dlm/__init__.py"):
        if not Path(text, file).is_file():
            raise argparse.ArgumentTypeError(f"{text} has no {file}; give the top directory of a checkout")
    return Path(text)


class CheckoutCluster(LocalCluster):
    """Daemons that run the code of a source tree, by default with the default transport.

    Their files spell out this tree's keep time and answer, because another tree may have faster defaults.
    """

    def __init__(
        self, tree: Path, transport: str | None = None, timing: Mapping[str, int] | None = None, nodes: int = 3
    ) -> None:
        timing = {"keep_ms": Timing().keep // 1000, **(timing or {})}
        settings = {"transport": transport} if transport else None
        super().__init__(nodes, settings=settings, timing=timing, answer=DEFAULT_ANSWER)
        self.tree = tree.resolve()

    def cpu_us(self) -> float:
        """Return the CPU time of all daemons."""
        return sum(cpu_s(node.pid) for node in self.nodes) * 1e6

    def _next_environment(self, node: LocalNode) -> dict[str, str]:
        return super()._next_environment(node) | {"PYTHONPATH": str(self.tree)}


@contextmanager
def library_of(tree: Path) -> Iterator[None]:
    """Make the ``Workers`` that start in this block use the client library of ``tree``, until the block is left.

    All checkouts must run the same loads, but ``tree`` may have a lab of its own. So the workers import from a
    directory that has only links to its two packages. What workers import must therefore exist in both trees.
    """
    with tempfile.TemporaryDirectory(prefix="vsync-library-") as directory:
        Path(directory).chmod(0o755)  # a worker may become another user
        for package in PACKAGES:
            Path(directory, package).symlink_to((tree / package).resolve())
        sys.path.insert(0, directory)  # multiprocessing passes this list to the processes that it spawns
        try:
            yield
        finally:
            sys.path.remove(directory)
