"""``bast-pingpong``: two clients at two nodes hand one EX lock to each other.

Each releases it in its blocking callback and requests it again at once. A *handover* is the time from the grant of
one client to that of the other. It is compared with clients that need no callback: both release the lock as soon as
they have it, and request it again. The floor is the bare hop, one after the other.
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import pairwise

import dlm
from tests.lab.lock_bench.measuring import Bench, Daemons
from tests.lab.ring_bench.ordering.bare_hop import ONE_BY_ONE, BareHop
from tests.lab.ring_bench.report.rounds import Measure
from tests.lab.ring_bench.report.rows import Row, Sample, sample
from tests.lab.ring_bench.worker_processes import Handler, Workers
from vsync.errors import VsyncError
from vsync.helpers.clock import boot_us

NAME = "bench/pingpong"
PLAY_S = 0.5
HOPS = 400
PATIENCE_S = 10.0
BAST, QUEUE = "blocking callback", "queue handover"


def pingpong(bench: Bench) -> Iterator[Row]:
    """Yield the rows. Raises ``VsyncError``."""
    with contextlib.ExitStack() as stack:
        players = stack.enter_context(Players(bench.cluster(stack)))
        entrants: dict[str, Measure] = {case: partial(players.play, case) for case in (BAST, QUEUE)}
        entrants[ONE_BY_ONE] = partial(stack.enter_context(BareHop()).rate, 64, HOPS)
        found = bench.contest("bast-pingpong", entrants)
        peers = {peer: found[peer] for peer in (QUEUE, ONE_BY_ONE)}
        yield from bench.rows("bast-pingpong", BAST, found[BAST], peers, callers=2)


class Players(Workers):
    """Two processes, each with a client of another node."""

    def __init__(self, daemons: Daemons) -> None:
        super().__init__([(_player, (node.url,)) for node in daemons.nodes[:2]])
        self._daemons = daemons

    def play(self, case: str) -> Sample:
        """Return handovers per second. Raises ``VsyncError`` if there was none."""
        before = self._spent()
        played = self.each(case, PLAY_S)
        cpu, sent = (now - then for now, then in zip(self._spent(), before, strict=True))
        return rated(played, cpu, sent)

    def _spent(self) -> tuple[float, int]:
        cpu, messages, *_ = self._daemons.spent()
        return self.cpu_s() + cpu, messages


def rated(played: Sequence[Sequence[int]], cpu_s: float, messages: float) -> Sample:
    """Return the rate of handovers, from the times of both players' grants. Raises ``VsyncError`` without one."""
    grants = sorted((at, player) for player, times in enumerate(played) for at in times)
    took = [float(after[0] - before[0]) for before, after in pairwise(grants) if before[1] != after[1]]
    if not took:
        raise VsyncError("no lock was handed over")
    count, spent_s = len(took), max(1, grants[-1][0] - grants[0][0]) / 1e6
    return sample(took, value=count / spent_s, cpu_us=cpu_s / count * 1e6, messages=messages / count)


# -- in the players' processes


def _until_asked(client: dlm.Client, until: int) -> int:
    """Hold the lock until the other client wants it or the time is over. Return when it was granted."""
    given = threading.Event()

    def give(held: dlm.Held, mode: dlm.Mode) -> None:
        with contextlib.suppress(dlm.NotHeld):  # the time was over at this moment
            held.release()
        given.set()

    held = client.acquire(NAME, timeout=PATIENCE_S, cache=False, on_blocking=give)
    granted = boot_us()
    if not given.wait(max(0.0, (until - granted) / 1e6)):
        with contextlib.suppress(dlm.NotHeld):  # asked for at this moment
            held.release(wait=True)
    return granted


def _at_once(client: dlm.Client, until: int) -> int:
    held = client.acquire(NAME, timeout=PATIENCE_S, cache=False)
    granted = boot_us()
    held.release()
    return granted


PLAYS: dict[str, Callable[[dlm.Client, int], int]] = {BAST: _until_asked, QUEUE: _at_once}


def _play(client: dlm.Client, case: str, seconds: float) -> list[int]:
    """Play for so long; return the times of all grants."""
    granted: list[int] = []
    until = boot_us() + round(seconds * 1e6)
    while boot_us() < until or not granted:
        granted.append(PLAYS[case](client, until))
    return granted


@contextlib.contextmanager
def _player(url: str) -> Iterator[Handler]:
    """The body of a process."""
    with (
        contextlib.closing(dlm.connect(url, name="bench")) as client,
        client.acquire(NAME, dlm.Mode.NL),
    ):  # shared from the start
        yield partial(_play, client)
