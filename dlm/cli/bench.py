"""``dlm bench``: how many uncontended locks one caller gets per second, on a name's master and off it."""

from __future__ import annotations

from contextlib import ExitStack, closing, suppress

import dlm
from dlm.cli.node_requests import connection
from dlm.client.session.refusals import connecting
from dlm.table.constants import DEMOTE_AFTER
from vsync.errors import VsyncError
from vsync.testing import benchmark
from vsync.testing.benchmark import Row

PROGRAM = "dlm bench"
SIZES = (2, 3)  #: of the temporary clusters
KEEP_S = 0.1  #: If a remote run is killed, its kept lock expires this long after its leases.
COLUMNS = {"nodes": "NODES", "case": "CASE", "per_second": "LOCKS/S", "p50_us": "P50, US", "p99_us": "P99, US"}
LEGEND = (
    "One caller locks and releases, uncached. On the master, its node decides alone; off it, the name is "
    "replicated and all nodes take part."
)
NOT_KEPT = "Off the master: not measured. Through one node, that needs a kept lock, and this lock was not kept."


def run(url: str | None, seconds: float, as_json: bool) -> int:
    """Measure the cluster at ``url``, or temporary ones, and print the results. Raises ``DLMError``."""
    benchmark.check_url(url)
    rows: list[Row] = []
    try:
        with benchmark.ending_on_signals():
            if url is not None:
                rows += measure_cluster(url, None, seconds)
            else:
                for size in SIZES:
                    with benchmark.own_nodes(size) as urls:
                        rows += measure_cluster(urls[0], urls[1], seconds)
    except dlm.LockTimeout:
        if url is not None:
            _count_members(url)  # If the daemon no longer responds, that is the error.
        raise
    except dlm.NotConnected:  # it is a ``VsyncError`` too, but has an exit code of its own
        raise
    except VsyncError as error:
        raise dlm.DLMError(str(error)) from error
    notes = [LEGEND, NOT_KEPT] if len(rows) == 1 else [LEGEND]
    benchmark.print_rows(rows, COLUMNS, notes, temporary=url is None, as_json=as_json)
    return 0


def measure_cluster(url: str, other_url: str | None, seconds: float) -> list[Row]:
    """Return the rows of a caller at ``url``. ``other_url`` is another node of the cluster, if one is known.

    A name that only one node uses becomes private to it. An NL lock, which blocks nobody, prevents that if it is
    at another node, or if it is kept.
    """
    name = benchmark.unique_name("dlm")
    with ExitStack() as stack:
        caller = stack.enter_context(
            closing(dlm.connect(url, name=PROGRAM, create=False, reconnect=False, keep=False))
        )
        nodes = _count_members(url)
        rows = [_row(caller, name, "on the master", "private", seconds)]
        other = stack.enter_context(closing(dlm.connect(other_url or url, name=PROGRAM, create=False, patience=0)))
        keep = False if other_url else KEEP_S
        stack.callback(_make_private, other, name)
        with other.lock(name, dlm.Mode.NL, timeout=benchmark.PATIENCE_S, no_quorum="fail", keep=keep) as anchor:
            if other_url or anchor.kept:
                rows.append(_row(caller, name, "off the master", "shared", seconds))
    return [{"nodes": nodes, **row} for row in rows]


def _make_private(client: dlm.Client, name: str) -> None:
    """Let the name leave the table. Only a private name is given back soon after its last lock."""
    with suppress(dlm.DLMError):
        for _ in range(DEMOTE_AFTER):
            client.acquire(name, dlm.Mode.NL, timeout=0, keep=False).release()


def _count_members(url: str) -> int:
    try:
        with connection(url, PROGRAM) as channel, connecting(url):
            return sum(row["member"] for row in channel.call("node", "members", {}, benchmark.PATIENCE_S))
    except TimeoutError as error:
        raise dlm.NotConnected("the daemon does not respond; it may be paused or overloaded") from error


def _row(caller: dlm.Client, name: str, case: str, state: str, seconds: float) -> Row:
    """Measure one case, and check in the node's own listing that the name has the state that the case means."""
    lock = caller.lock(name, timeout=benchmark.PATIENCE_S, no_quorum="fail", cache=False)

    def lock_and_release() -> None:
        with lock:
            pass

    figures = benchmark.measure(lock_and_release, seconds)
    with lock:
        info = caller.show(name)
    if info is None or info.state != state:
        raise dlm.DLMError(f"the measurement {case} is not valid, because its name was not {state}; try again")
    return {"case": case, **figures._asdict()}
