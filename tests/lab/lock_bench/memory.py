"""``memory``: how much memory the daemons need for a name with one EX lock, from their resident sizes.

One session locks names of 20 bytes. *private*: only the node of that session uses them, and it also has the
session's handles. *shared*: all nodes know them; the largest of the three daemons counts. The result is compared
with a target, as there is no floor to measure.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import ExitStack

from dlm.protocol.modes import EX
from tests.lab.lock_bench.lockers import Holder, until
from tests.lab.lock_bench.measuring import Bench, Daemons
from tests.lab.ring_bench.report.rows import Row, Sample
from vsync.errors import VsyncError

NAMES = 100_000
SIZE = 20  #: bytes of a name
WARM = 12_000  #: names before: buffers have their size then, and the history its 10,000 events
POLL_S = 0.2
TARGET = "target"
TARGETS = {"private, at the owner": 500, "private, elsewhere": 250, "shared": 1200}  #: bytes


def memory(bench: Bench) -> Iterator[Row]:
    """Yield the rows: one measurement, as only the state of the allocator differs. Raises ``VsyncError``."""
    owner, *others = _grown(bench, "private")
    shared = max(_grown(bench, "shared"))
    yield from memory_rows(bench, dict(zip(TARGETS, (owner, sum(others) / len(others), shared), strict=True)))


def memory_rows(bench: Bench, found: Mapping[str, float]) -> Iterator[Row]:
    """Yield the rows of ``found``: bytes by case."""
    for case, size in found.items():
        yield from bench.rows("memory", case, Sample(size), {TARGET: Sample(TARGETS[case])}, unit="B", size=SIZE)


def rss_bytes(pid: int) -> int:
    """Return the resident size of a process."""
    with open(f"/proc/{pid}/status") as status:
        line = next(line for line in status if line.startswith("VmRSS:"))
    return int(line.split()[1]) * 1024


def _grown(bench: Bench, state: str) -> list[float]:
    """Return the bytes of a private or shared name, by node; the first has the session."""
    bench.tell(f"memory: {NAMES} {state} names")
    with ExitStack() as stack:
        daemons = bench.cluster(stack)
        holder, _ = (stack.enter_context(Holder(node.url)) for node in daemons.nodes[:2])
        holder.lock([f"warm/{n:0{SIZE - 5}}" for n in range(WARM)], EX, shared=state == "shared")
        _known(daemons, WARM)
        before = [rss_bytes(node.pid) for node in daemons.nodes]
        holder.lock([f"name/{n:0{SIZE - 5}}" for n in range(NAMES)], EX, shared=state == "shared")
        counts = [status[state] for status in _known(daemons, WARM + NAMES)]
        if min(counts) < NAMES:
            raise VsyncError(f"memory: these names are not {state}: the nodes have {counts}")
        after = [rss_bytes(node.pid) for node in daemons.nodes]
    return [(now - then) / NAMES for now, then in zip(after, before, strict=True)]


def _known(daemons: Daemons, count: int) -> list[dict[str, int]]:
    """Wait until all nodes have so many names, and return the status of their lock tables."""
    found: list[dict[str, int]] = []

    def known() -> bool:
        found[:] = [status["services"]["dlm"] for status in daemons.statuses()]
        return min(state["names"] for state in found) >= count

    until(known, f"memory: not all nodes have {count} names", POLL_S)
    return found
