"""One storm: starts the cluster and its clients, causes faults, and judges the clients' histories.

At the end every lock must be free at two nodes.
"""

from __future__ import annotations

import contextlib
import itertools
import math
import os
import random
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Self

import dlm
from tests.lab.locks.calls import Note, Notebook, Problem, Result, Verb, What, read
from tests.lab.locks.linear import Verdict, judge
from tests.lab.locks.register import judge_registers
from tests.lab.locks.storm.faults import COROSYNC_FAULTS, FAULTS, UDP_BLOCKED, Faults, possible_faults
from tests.lab.locks.storm.notes import Notes
from tests.lab.locks.storm.registers import SPACES, Registers, all_names, from_data, in_space, split_name
from tests.lab.locks.storm.space_faults import SPACE_FAULTS
from tests.lab.ring.corosync_cluster import CorosyncCluster
from tests.lab.ring.network_namespaces import NetnsCluster
from vsync.errors import VsyncError
from vsync.helpers.clock import boot_us
from vsync.ring.roll_call.times import pace_of
from vsync.testing.local_cluster import KEEP_LEASES, LocalCluster, LocalNode, start_child
from vsync.types.timing import Timing

#: Timers for more view changes in less time.
FAST_MS = {
    "token_ms": 400,
    "token_retransmit_ms": 100,
    "hold_ms": 80,
    "join_ms": 30,
    "consensus_ms": 150,
    "merge_ms": 100,
    "lease_ms": 800,
}
POLL_S = 0.02
PROGRESS_S = 20.0
PROOF_S = 20.0
END_S = 30.0
WHOLE_S = 40.0  #: until all nodes are in one view again, with the lease of the plan
RECOVERY_SHARE = 0.3  #: of the faults in a rough storm: the cluster recovers before the next one
WRITTEN_US = 500_000  #: the longest time until a note is in its file
SMALL_DISK = "1024k"
DELIVERY = '\n[dlm.lockspace.default]\nanswer = "delivery"\n'
NEMESIS = "nemesis"
PROOF = "proof"


_networks = itertools.count()


class StormError(VsyncError):
    """The storm could not be carried out, or a node or client does not make progress; the text says what."""


@dataclass(frozen=True, slots=True)
class Plan:
    """What a storm consists of. ``hot`` names are locked by all clients, locks on ``kept`` names last for seconds.

    ``fast``: short timers instead of the default ones. ``rough``: most faults come before the cluster has recovered
    from the last one. ``namespaces``: each node has a network namespace, which needs root; else all are on the
    loopback. ``pace``: mean pause of a client between two rounds, in seconds. ``stable``: ``answer = "stable"``.
    ``spaces``: clients lock in named lockspaces too, and operations on these are among the faults.
    ``keep_leases``: the keep time. With one, clients go on in new sessions and resume their locks.
    """

    seed: int = 1
    nodes: int = 3
    clients: int = 5
    hot: int = 3
    kept: int = 3
    fast: bool = False
    rough: bool = False
    namespaces: bool = True
    pace: float = 0.01
    stable: bool = True
    transport: str = "zmq"
    spaces: bool = False
    keep_leases: int = KEEP_LEASES

    @property
    def on_corosync(self) -> bool:
        """True if each node has a corosync daemon. That needs ``namespaces``."""
        return self.transport == "corosync"

    @property
    def lease_s(self) -> float:
        """The lease of the configuration in seconds."""
        return FAST_MS["lease_ms"] / 1000 if self.fast else Timing().lease / 1e6

    def whole_s(self, lease_s: float) -> float:
        """How long a repaired cluster may take to form one view. A longer lease makes probations longer too."""
        return WHOLE_S + self._probation_s(lease_s) - self._probation_s(self.lease_s)

    def _probation_s(self, lease_s: float) -> float:
        timers = {key.removesuffix("_ms"): 1000 * ms for key, ms in FAST_MS.items()} if self.fast else {}
        return pace_of(Timing(**timers | {"lease": round(lease_s * 1e6)})).long_probation / 1e6

    @property
    def parked_s(self) -> float:
        """How long a kept lock may stay after its client has gone: a silence, a lease and the keep time."""
        return self.keep_leases and (self.keep_leases + 3) * self.lease_s

    @property
    def processes(self) -> int:
        """The number of client processes."""
        return self.clients

    @property
    def names(self) -> list[str]:
        """All names that are locked."""
        spaces = ("default", *SPACES) if self.spaces else ("default",)
        return [in_space(name, space) for space in spaces for name in all_names(self.hot, self.kept, self.clients)]


@dataclass(slots=True)
class _Client:
    """One of the clients. ``life`` counts its processes: a killed one is replaced."""

    index: int
    life: int
    process: subprocess.Popen[bytes]

    @property
    def name(self) -> str:
        return f"c{self.index + 1}.{self.life}"


class Storm:
    """One storm. ``with`` starts the cluster and its clients and ends them.

    ``folder`` must be empty; logs, notes and registers stay in it. Use it in the main thread, as the processes end
    with the thread that started them.
    """

    def __init__(self, plan: Plan, folder: Path) -> None:
        self.plan = plan
        self.folder = folder
        self.lease_s = plan.lease_s
        self.counts: Counter[str] = Counter()  #: how often each fault was caused
        self.refusals = 0  #: operations on lockspaces that were refused
        self.notes = Notes(folder)
        self.cluster = self._cluster()
        self.small_disk = self.cluster.names[-1]  #: the node whose disk can be filled
        self._chance = random.Random(f"{plan.seed}/nemesis")
        self._faults = Faults(self, self._chance)
        self._clients: list[_Client] = []
        self._book = Notebook(NEMESIS, folder / f"{NEMESIS}.notes")
        self._mounted = False
        self._finished = False

    # -- from the start to the verdict

    def start(self) -> None:
        """Start cluster and clients, and wait until each client has had a lock.

        Raises ``StormError``, ``ClusterError``.
        """
        if self.plan.namespaces:
            self._mount_small_disk()
            assert isinstance(self.cluster, NetnsCluster)
            self.cluster.network.make()
        for index in range(self.plan.processes):
            self._clients.append(_Client(index, 1, self._spawn(index, 1)))
        self.cluster.start()
        self.wait_progress(None, "at the start")
        self.note(What.CALM)

    def strike(self, fault: str) -> None:
        """Cause a fault and repair it. Wait until the cluster has recovered, in a rough storm only now and then.

        Raises ``StormError``, ``ClusterError``.
        """
        self.counts[fault] += 1
        self.note(What.TROUBLE, reason=fault)
        self._cause(fault)
        if not self.plan.rough or self._chance.random() < RECOVERY_SHARE:
            self.heal()

    def _cause(self, fault: str) -> None:
        (FAULTS | COROSYNC_FAULTS | SPACE_FAULTS)[fault].act(self._faults)

    def heal(self) -> None:
        """Repair everything and wait until all nodes are in one view and every client gets locks again."""
        self._faults.mend()
        self.cluster.wait_view(self.cluster.names, timeout_s=self.plan.whole_s(self.lease_s))
        self.wait_progress(None, "after healing")
        self.note(What.CALM)

    def blow(self, seconds: float = math.inf, rounds: float = math.inf) -> None:
        """Cause random faults until ``seconds`` have passed, or ``rounds`` locks were granted: at least one."""
        weights = possible_faults(self.plan.nodes, self.plan.namespaces, self.plan.rough)
        if self.plan.transport != "zmq":
            weights.pop(UDP_BLOCKED, None)
        if self.plan.on_corosync:
            weights |= {f.name: f.weight for f in COROSYNC_FAULTS.values() if f.nodes <= self.plan.nodes}
        if self.plan.spaces:
            weights |= {fault.name: fault.weight for fault in SPACE_FAULTS.values()}
        limit = time.monotonic() + seconds
        while time.monotonic() < limit and not (self.counts and len(self.notes.grants) >= rounds):
            self.strike(self._chance.choices(list(weights), list(weights.values()))[0])
            self.pause(self._chance.uniform(0.1, 1.0) * self.lease_s)
            self.notes.poll()
        if self.plan.rough:
            self.heal()

    def finish(self) -> Verdict:
        """Stop the clients, check that every lock is free, and judge the whole history."""
        self._end_clients()
        problems = self._proof()
        self._finished = True
        verdict = self.verdict()
        verdict.problems += problems
        return verdict

    def verdict(self) -> Verdict:
        """Judge the history so far. While clients run, it is judged as if they had been killed a moment ago."""
        now = boot_us() - WRITTEN_US  # the files are read one after the other, so later notes may be missing
        self.notes.poll()
        notes = self.notes.all
        final: Mapping[str, int] | None = None
        if self._finished:
            registers = Registers(self.folder)
            final = {name: from_data(registers[name].data) for name in self.plan.names}
        else:
            notes = [note for note in notes if note.t <= now]
            dead = {note.client for note in notes if note.what is What.DIED}
            notes += [Note(now, name, What.DIED) for name in sorted({note.client for note in notes} - dead)]
        history = read(notes)
        verdict = judge(history, bound_us=int((2 * self.lease_s + 1.5 + self.plan.parked_s) * 1e6))
        verdict.problems += judge_registers(history, verdict.stretches, final)
        return verdict

    def close(self) -> None:
        """End all processes and remove the network. Idempotent."""
        for client in self._clients:
            client.process.kill()
            client.process.wait()
        self.cluster.close()
        if isinstance(self.cluster, NetnsCluster):
            self.cluster.network.remove()
        if self._mounted:
            subprocess.run(["umount", "-l", self.folder / self.small_disk], check=False)
            self._mounted = False

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    # -- waiting

    def pause(self, seconds: float) -> None:
        """Sleep, and check all processes meanwhile. Raises ``StormError`` if one has ended on its own."""
        limit = time.monotonic() + seconds
        while True:
            self._look_after()
            rest = limit - time.monotonic()
            if rest <= 0:
                return
            time.sleep(min(POLL_S, rest))

    def until(self, condition: Callable[[], bool], failure: str, seconds: float) -> None:
        """Wait for a condition, and check all processes meanwhile. Raises ``StormError`` with ``failure``."""
        limit = time.monotonic() + seconds
        while not condition():
            if time.monotonic() > limit:
                raise StormError(f"{failure}, for {seconds:g} s")
            self.pause(POLL_S)

    def wait_progress(self, nodes: Iterable[str] | None, when: str) -> None:
        """Wait until every client was granted a lock that it requested after this call. With ``nodes``, one client
        of each of these nodes is enough. Raises ``StormError``.
        """
        since = boot_us()
        limit_s = PROGRESS_S + self.plan.parked_s
        try:
            self.until(lambda: not self._behind(since, nodes), f"not everybody gets a lock {when}", limit_s)
        except StormError as error:
            states = {name: self.cluster.status(name) for name in self.cluster.names}
            raise StormError(f"{error}: not {self._behind(since, nodes)}; the nodes say {states}") from None

    def _behind(self, since: int, nodes: Iterable[str] | None) -> list[str]:
        self.notes.poll()
        got = {name for name, called in self.notes.granted.items() if called >= since}
        if nodes is None:
            return [name for name in self.client_names if name not in got]
        served = {self.notes.node[name] for name in got}
        present = {self.notes.node.get(name) for name in self.client_names}
        return [node for node in nodes if node in present and node not in served]

    def _look_after(self) -> None:
        for node in self.cluster.nodes:
            if not node.running and node.name not in self._faults.down:
                raise StormError(f"node {node.name} has ended on its own: {_tail(node.log)}")
        for client in self._clients:
            code = client.process.poll()
            if code is not None:
                raise self._ended(client, code)

    def note(self, what: What, **fields: Any) -> None:
        """Note what is done to the cluster."""
        self._book.write(what, **fields)

    # -- clients

    @property
    def client_names(self) -> list[str]:
        """Names of the clients that run now."""
        return [client.name for client in self._clients]

    def signal_client(self, name: str, number: signal.Signals) -> None:
        """Send a signal to a client, if it has not been replaced."""
        for client in self._clients:
            if client.name == name:
                client.process.send_signal(number)

    def kill_client(self, name: str) -> None:
        """Kill a client (SIGKILL) and start its replacement."""
        for client in self._clients:
            if client.name == name:
                client.process.kill()
                client.process.wait()
                with contextlib.closing(Notebook(name, self.folder / f"{name}.notes")) as book:
                    self._end_line(name)
                    book.write(What.DIED)
                client.life += 1
                client.process = self._spawn(client.index, client.life)

    def _end_line(self, name: str) -> None:
        """A client that was killed may have left half a line, which is to be ignored."""
        path = self.folder / f"{name}.notes"
        data = path.read_bytes()
        os.truncate(path, data.rfind(b"\n") + 1)

    def _spawn(self, index: int, life: int) -> subprocess.Popen[bytes]:
        nodes = self.cluster.nodes
        first = index % len(nodes)
        name = f"c{index + 1}.{life}"
        plan = self.plan
        command = [
            sys.executable, "-P", "-m", "tests.lab.locks.storm.client", "--name", name, "--index", str(index),
            "--number", str(index * 1000 + life), "--folder", str(self.folder), "--hot", str(plan.hot),
            "--kept", str(plan.kept), "--seed", f"{plan.seed}/{name}", "--pace", str(plan.pace),
            *(["--spaces"] if plan.spaces else []), *(["--moves"] if plan.keep_leases else []),
            *(f"{node.name}={self._url(index, node)}" for node in (*nodes[first:], *nodes[:first])),
        ]  # fmt: skip
        return start_child([*self._host(index), *command], self.folder / f"{name}.log")

    def _host(self, index: int) -> list[str]:
        """Return what stands before the command of a client."""
        return []

    def _url(self, index: int, node: LocalNode) -> str:
        return node.url

    def _end_clients(self) -> None:
        self.pause(0)
        for client in self._clients:
            client.process.send_signal(signal.SIGTERM)
        limit = time.monotonic() + END_S
        for client in self._clients:
            try:
                code = client.process.wait(max(limit - time.monotonic(), POLL_S))
            except subprocess.TimeoutExpired:
                raise StormError(f"client {client.name} does not end within {END_S:g} s") from None
            if code not in (0, -signal.SIGTERM):  # the latter if it had no handler yet
                raise self._ended(client, code)

    def _ended(self, client: _Client, code: int) -> StormError:
        log = self.folder / f"{client.name}.log"
        return StormError(f"client {client.name} has ended with {code}: {_tail(log)}")

    def _proof(self) -> list[Problem]:
        """Take every lock at two nodes in turn, as all must be free now. It is noted and judged like any client."""
        problems = []
        names, nodes = self.plan.names, self.cluster.nodes
        with contextlib.closing(Notebook(PROOF, self.folder / f"{PROOF}.notes")) as book:
            ops = itertools.count(1, 2)
            for index, node in enumerate(nodes):
                with dlm.connect(node.url, name=PROOF) as locks:
                    for name in (*names[index :: len(nodes)], *names[(index + 1) % len(nodes) :: len(nodes)]):
                        problems += _prove(book, next(ops), node.name, locks, name)
        return problems

    # -- the cluster

    def _cluster(self) -> LocalCluster:
        plan = self.plan
        timing = dict(FAST_MS) if plan.fast else {}
        timing["keep_ms"] = round(1000 * plan.lease_s * plan.keep_leases)
        if plan.namespaces:
            prefix = f"v{os.getpid()}{chr(97 + next(_networks) % 26)}"  # several storms may run at once
            make = CorosyncCluster if plan.on_corosync else partial(NetnsCluster, transport=plan.transport)
            cluster: LocalCluster = make(timing, nodes=plan.nodes, folder=self.folder, prefix=prefix, net="10.97")
        else:
            settings = {"transport": plan.transport}
            cluster = LocalCluster(plan.nodes, folder=self.folder, name="storm", timing=timing, settings=settings)
        for node in () if plan.stable else cluster.nodes:
            node.config.write_text(node.config.read_text() + DELIVERY)
        return cluster

    def _mount_small_disk(self) -> None:
        path = self.folder / self.small_disk
        path.mkdir(mode=0o700)
        options = f"size={SMALL_DISK},mode=700"
        done = subprocess.run(
            ["mount", "-t", "tmpfs", "-o", options, "tmpfs", path], capture_output=True, text=True, check=False
        )
        if done.returncode:
            raise StormError(f"no small disk: {done.stderr.strip()}")
        self._mounted = True

    def fill_disk(self) -> None:
        """Fill the disk of the node ``small_disk``."""
        with open(self._filling, "ab", buffering=0) as file, contextlib.suppress(OSError):
            while True:
                file.write(bytes(4096))

    def free_disk(self) -> None:
        """Make room on that disk again."""
        self._filling.unlink()

    @property
    def _filling(self) -> Path:
        return self.folder / self.small_disk / "filling"


def _prove(book: Notebook, op: int, node: str, locks: dlm.Client, name: str) -> list[Problem]:
    book.write(What.CALL, op=op, verb=Verb.ACQUIRE, handle=op, name=name, mode="EX", node=node, patient=True)
    try:
        space, lock = split_name(name)
        held = locks.space(space).acquire(lock, timeout=PROOF_S)
    except (dlm.LockError, dlm.NotConnected) as error:
        book.write(What.RETURN, op=op, result=Result.NO, reason=str(error))
        return [Problem("proof", f"{name} is not free at node {node}: {error}")]
    deadline = locks._latest_session.lease()[1]
    book.write(What.RETURN, op=op, result=Result.OK, mode="EX", fence=held.fence, deadline=deadline)
    book.write(What.CALL, op=op + 1, verb=Verb.RELEASE, handle=op)
    held.release()
    book.write(What.RETURN, op=op + 1, result=Result.OK)
    return []


def _tail(log: Path) -> str:
    lines = log.read_text(errors="replace").splitlines() if log.exists() else []
    return "\n".join(lines[-12:]) or "it says nothing"
