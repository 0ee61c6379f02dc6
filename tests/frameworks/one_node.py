"""What the tests of programs that run on exactly one node have in common."""

import sys
from pathlib import Path

import dlm
from tests.frameworks.pages import PATIENCE_S
from tests.timers import LiveCluster

BIN = Path(sys.executable).parent


def three_nodes():
    """They keep locks, as new clusters do."""
    return LiveCluster(3)


def holder(node, name):
    """Return who holds the lock as this node sees it, or ``None``."""
    with dlm.connect(node.url, patience=PATIENCE_S) as locks:
        info = locks.show(name)
    return info.holders[0] if info and info.holders else None


def alive(pid):
    """A process that has ended is not alive, even if nobody has reaped it."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] not in "ZX"
    except (FileNotFoundError, ProcessLookupError):
        return False
