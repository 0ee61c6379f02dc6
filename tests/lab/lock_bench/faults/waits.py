"""``bystander``: the longest lock and release at a healthy node while another node is in trouble.

The clusters take turns. Each round hurts another node of ours. In etcd a follower is hurt, and its leader is
killed, too; the bystander is at another follower.
"""

from __future__ import annotations

import contextlib
import signal
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import NamedTuple

from tests.lab.lock_bench.faults.bystander import Bystander
from tests.lab.lock_bench.faults.systems import NODES, EtcdCluster, Ours, System
from tests.lab.lock_bench.measuring import Bench
from tests.lab.lock_bench.peers.services import ETCD, present_peers
from tests.lab.ring_bench.report.rows import Row, sample_ms

BYSTANDER = "bystander"
ANSWERS: Sequence[str] = ("delivery", "stable")
FOLLOWER, LEADER = "etcd, follower", "etcd, leader"
KILL = "kill -9"
MOST_ROUNDS = 3
WATCHED_S = 1.0  #: of each fault, at least
AFTER_S = 0.2  #: the bystander goes on for so long when the nodes have settled
RUNS_S, STANDS_S = 0.01, 0.09  #: a slow node


def _nothing(system: System, node: int) -> None:
    pass


def _end(number: int, system: System, node: int) -> None:
    system.process(node).send_signal(number)
    system.process(node).wait()


def _signal(number: int, system: System, node: int) -> None:
    system.process(node).send_signal(number)


def _start(system: System, node: int) -> None:
    system.start(node)


def _slow_down(system: System, node: int) -> None:
    for _ in range(round(WATCHED_S / (RUNS_S + STANDS_S))):
        _signal(signal.SIGSTOP, system, node)
        time.sleep(STANDS_S)
        _signal(signal.SIGCONT, system, node)
        time.sleep(RUNS_S)


Step = Callable[[System, int], None]


class Fault(NamedTuple):
    """What is done to a node before the bystander's watch, during it, and after it."""

    during: Step
    removes: bool = False  #: the others go on without the node
    before: Step = _nothing
    after: Step = _nothing


FAULTS = {
    "nothing": Fault(_nothing),
    KILL: Fault(partial(_end, signal.SIGKILL), removes=True, after=_start),
    "silent host": Fault(partial(_signal, signal.SIGSTOP), removes=True, after=partial(_signal, signal.SIGCONT)),
    "clean stop": Fault(partial(_end, signal.SIGTERM), removes=True, after=_start),
    "join": Fault(_start, before=partial(_end, signal.SIGTERM)),
    "slow node": Fault(_slow_down),
}


def waits(bench: Bench) -> Iterator[Row]:
    """Yield the rows of each fault. Raises ``VsyncError``."""
    rounds = min(bench.options.rounds, MOST_ROUNDS)
    with contextlib.ExitStack() as stack:
        bench.tell("the clusters are started")
        bystander = stack.enter_context(Bystander())
        ours = {answer: stack.enter_context(Ours(bench.transport, answer)) for answer in ANSWERS}
        etcd = stack.enter_context(EtcdCluster()) if present_peers(bench.options.peers, [ETCD]) else None
        for name, fault in FAULTS.items():
            longest: dict[str, list[float]] = defaultdict(list)
            for number in range(rounds):
                bench.tell(f"{name}, {number + 1} of {rounds}")
                for answer, system in ours.items():
                    longest[answer].append(_longest_ms(bystander, fault, system, number - 1, number))
                if etcd is not None:
                    leader = etcd.leader()
                    longest[FOLLOWER].append(_longest_ms(bystander, fault, etcd, leader + 1, leader + 2))
                if etcd is not None and name == KILL:
                    leader = etcd.leader()
                    longest[LEADER].append(_longest_ms(bystander, fault, etcd, leader, leader + 1))
            peers = {peer: sample_ms(times) for peer, times in longest.items() if peer not in ours}
            for answer in ours:
                yield from bench.rows(BYSTANDER, f"{name}, {answer}", sample_ms(longest[answer]), peers, unit="ms")


def _longest_ms(bystander: Bystander, fault: Fault, system: System, victim: int, healthy: int) -> float:
    """Return the longest pair at the healthy node. The numbers of both nodes count round the cluster."""
    victim, healthy = victim % len(NODES), healthy % len(NODES)

    def hurt() -> None:
        until = time.monotonic() + WATCHED_S
        fault.during(system, victim)
        time.sleep(max(until - time.monotonic(), 0))  # questions to the nodes would be in their way
        system.settle([node for node in NODES if node != victim or not fault.removes])
        time.sleep(AFTER_S)

    fault.before(system, victim)
    seen = bystander.watch(system.target(healthy), hurt)
    fault.after(system, victim)
    system.settle(NODES)
    return max(seen.times_us) / 1000
