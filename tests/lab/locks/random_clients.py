"""Simulated clients that lock at random: with every flag and mode, with conversions, sudden ends and orphans.

All random choices come from the seed of the run. At its end ``drain`` releases everything.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import Any

from dlm.node.locks.cached_locks import CACHED_FOR_US
from dlm.node.locks.private_names import GIVE_BACK_AFTER_US, YIELD_AFTER_US
from dlm.protocol.modes import EX, MODES, NL, PR, PW, QUECVT_FROM
from dlm.table.lockspace_options import PLAIN, Options
from tests.lab.locks.client_requests import ClientRequests
from tests.lab.locks.node_failures import draw_options
from tests.lab.locks.programs.habits import Habits
from tests.lab.locks.simulated_clients import Client, Handle, join_name
from tests.lab.ring.simulator.host import SimNode

ANYWHERE = ("headque", "noorder", "altpr", "altcw", "noqueuebast", "nodlckwt", "nodlckblk", "persistent")


@dataclass(frozen=True, slots=True)
class LockOptions:
    """How the clients behave; drawn from the seed unless a test sets it."""

    clients: int  #: per node
    names: int
    interval: int  #: mean µs between two actions of a client
    own: float  #: share of requests for a name that only this node uses
    end: float  #: chance that a client ends instead of its next action
    late: int  #: µs until a slow client reads its socket, at most; half of the clients are slow
    modes: tuple[int, ...]
    flags: float = 0.0  #: chance of each flag in each request
    together: float = 0.0  #: share of requests that are multi-locks
    yielding: float = 0.0  #: chance that a client yields after a blocking callback
    contended: int = YIELD_AFTER_US  #: µs until a node yields a private name for which others wait
    idle: int = GIVE_BACK_AFTER_US  #: µs until a node returns a private name without locks
    space: Options = PLAIN  #: options of lockspace ``default``
    sudden: float = 0.0  #: chance that a daemon crashes right after it has sent a grant
    cached_for: int = CACHED_FOR_US  #: µs until a node takes a cached lock back
    unheard: int = 0  #: mean µs between two faults of ``tests.lab.locks.unheard_node``; 0: none
    unknown: float = 0.0  #: share of fence agents whose result cannot be known
    breaking: float = 0.0  #: chance that a client breaks somebody's lock before its next action
    programs: Habits | None = None  #: of the programs with the real client (``tests.lab.locks.programs``)

    @staticmethod
    def draw(seed: int, chaos: int, token: int) -> LockOptions:
        """Draw the options of a seed. ``chaos``, ``token``: duration of the faults and token timeout in µs."""
        rng = Random(f"locks/options/{seed}")
        return LockOptions(
            clients=rng.choice([1, 2, 3]),
            names=rng.choice([1, 3, 8, 8]),
            interval=chaos // rng.choice([20, 60, 120]),
            own=rng.choice([0.0, 0.3, 0.8]),
            end=rng.choice([0.0, 0.02, 0.1]),
            late=rng.choice([0, token // 10, 2 * token]),
            modes=rng.choice([(EX,), (EX, EX, PR), MODES, MODES]),
            flags=rng.choice([0.0, 0.03, 0.15]),
            yielding=rng.choice([0.0, 0.5, 1.0]),
            together=rng.choice([0.0, 0.1, 0.4]),
            contended=rng.choice([YIELD_AFTER_US, token // 5, token // 20]),
            idle=rng.choice([GIVE_BACK_AFTER_US, token, token // 10]),
            space=draw_options(rng, token),
            sudden=rng.choice([0.0, 0.0, 0.03]),
            unheard=rng.choice([0, 0, 0, chaos // 4]),
            cached_for=rng.choice([CACHED_FOR_US, token, token // 10]),
            unknown=rng.choice([0.0, 0.5]),
            breaking=rng.choice([0.0, 0.0, 0.05, 0.3]),
            programs=Habits.draw(seed, chaos, token, 3),
        )


class RandomClients:
    """Decides what the clients do, and how fast they read."""

    def __init__(self, clients: ClientRequests, options: LockOptions, rng: Random) -> None:
        self._clients = clients
        self._options = options
        self._rng = rng
        self.over = False  #: no new requests
        self.most_handles = 3  #: of one client
        self._scheduler = clients.cluster.scheduler

    def started(self, node: SimNode) -> None:
        """Let the clients of a node connect, one after the other."""
        for _ in range(self._options.clients):
            self._scheduler.after(self._rng.randint(1, 5_000), self._appear, node, node.incarnation)

    def deliver(self, client: Client, read: Callable[[], None]) -> None:
        """Put a message into a client's socket. ``read()`` happens now, or later if the client is slow."""
        if not client.lag and not client.inbox and not client.stopped:
            read()
            return
        client.inbox.append(read)
        self._scheduler.after(self._rng.randint(0, client.lag), self._read, client)

    @staticmethod
    def _read(client: Client) -> None:
        if client.alive and client.inbox and not client.stopped:
            client.inbox.popleft()()

    def grant_sent(self, node: SimNode) -> None:
        """Crash some daemons right after a grant; at times no other node has received their last messages."""
        cluster, rng = self._clients.cluster, self._rng
        if self.over or not self._options.sudden or rng.random() >= self._options.sudden:
            return
        if rng.random() < 0.6:
            for other in cluster.nodes:
                if other != node.id:
                    cluster.network.cut(node.id, other)
            self._scheduler.after(cluster.options.timing.token, cluster.heal)
        self._scheduler.at(self._scheduler.now, node.crash)
        self._scheduler.after(rng.randint(1, 3 * cluster.options.timing.token), self._clients.switch_on, node)

    def asked_to_yield(self, handle: Handle) -> None:
        """After a blocking callback some clients yield, some time later."""
        if self._rng.random() < self._options.yielding:
            self._scheduler.after(self._rng.randint(1, self._options.interval), self._yield, handle)

    def _appear(self, node: SimNode, incarnation: int) -> None:
        if node.up and node.incarnation == incarnation and not self.over:
            client = self._clients.connect(node)
            self._scheduler.sometime(self._rng, self._options.interval, self._act, client)

    def _act(self, client: Client) -> None:
        if self.over or not client.connected:
            return
        rng = self._rng
        if rng.random() < self._options.end:
            self._clients.end(client)
            self._scheduler.after(rng.randint(1, 50_000), self._appear, client.node, client.incarnation)
            return
        if self._options.breaking and rng.random() < self._options.breaking:
            self._break(client)
        handles = list(client.handles.values())
        if rng.random() < self._options.flags / 4:
            self._clients.purge(client, rng.choice(sorted(self._clients.cluster.nodes)))
        elif len(handles) < self.most_handles and (not handles or rng.random() < 0.4):
            if self._options.together and rng.random() < self._options.together:
                self._lock_all(client)
            else:
                self._lock(client)
        elif len(handles) > 1 and self._options.together and rng.random() < self._options.together:
            self._clients.unlock_all(client, rng.sample(handles, rng.randint(2, len(handles))))
        else:
            self._use(rng.choice(handles))
        self._scheduler.sometime(rng, self._options.interval, self._act, client)

    def _break(self, client: Client) -> None:
        held = [handle for other in self._clients.clients for handle in other.handles.values() if handle.held]
        if held or self._clients.orphans:
            self._clients.break_lock(client, self._rng.choice([*held, *self._clients.orphans]))

    def _lock(self, client: Client) -> None:
        rng, options = self._rng, self._options
        if rng.random() < options.own:
            name = f"own{client.node.id}".encode()
        else:
            name = f"r{rng.randrange(options.names)}".encode()
        name = join_name(client.space, name)
        more: dict[str, Any] = {"no_quorum": "fail"} if rng.random() < 0.2 else {}
        mode, noqueue = rng.choice(options.modes), rng.random() < 0.2
        more |= self._flags(ANYWHERE if mode != NL or noqueue else (*ANYWHERE, "expedite"))
        orphans = [handle for handle in self._clients.left if handle.client.node is client.node]
        if orphans and rng.random() < 0.3:
            orphan = rng.choice(orphans)
            self._clients.left = [other for other in self._clients.left if other is not orphan]
            name, mode, more["orphan"] = orphan.name, orphan.mode, True
            more.pop("expedite", None)
        self._clients.lock(client, name, mode, noqueue, **more)

    def _lock_all(self, client: Client) -> None:
        rng, options = self._rng, self._options
        known = [f"own{client.node.id}".encode(), *(f"r{i}".encode() for i in range(options.names))]
        names = rng.sample(known, min(len(known), rng.choice([1, 2, 2, 3, 5])))
        more: dict[str, Any] = {"no_quorum": "fail"} if rng.random() < 0.2 else {}
        more |= self._flags(("nodlckwt", "nodlckblk"))
        asked = [(join_name(client.space, name), rng.choice(options.modes)) for name in names]
        self._clients.lock_all(client, asked, rng.random() < 0.2, **more)

    def _flags(self, words: tuple[str, ...]) -> dict[str, Any]:
        """Draw some of these flags, and at times a timeout."""
        rng, share = self._rng, self._options.flags
        if not share:
            return {}
        found: dict[str, Any] = {word: True for word in words if rng.random() < share}
        if rng.random() < 2 * share:
            found["timeout_us"] = rng.randint(1, 4 * self._options.interval)
        return found | {"blocking": rng.random() < 0.7, "valblk": rng.random() < 0.7}

    def _use(self, handle: Handle) -> None:
        """Release or convert the lock, cancel its request, or do nothing."""
        rng = self._rng
        choice = rng.random()
        if handle.operation is not None:
            if choice < 0.1 and not handle.canceling:
                self._clients.cancel(handle)
            elif choice < 0.14:
                self._release(handle)
        elif choice < 0.6:
            self._release(handle)
        elif choice < 0.85:
            self._convert(handle)

    def _convert(self, handle: Handle) -> None:
        rng = self._rng
        mode, noqueue = rng.choice([*self._options.modes, NL]), rng.random() < 0.3
        words: tuple[str, ...] = ANYWHERE if noqueue else (*ANYWHERE, "convdeadlk")
        if handle.granted in MODES and mode in QUECVT_FROM[handle.granted]:
            words = (*words, "quecvt")
        if handle.granted >= PW:
            words = (*words, "ivvalblk")
        self._clients.convert(handle, mode, noqueue, **self._flags(words))

    def _yield(self, handle: Handle) -> None:
        client = handle.client
        if self.over or not client.connected or client.stopped or handle.over or handle.operation is not None:
            return
        if handle.granted > PR and self._rng.random() < 0.5:
            self._clients.convert(handle, NL, False, valblk=True)
        else:
            self._release(handle)

    def _release(self, handle: Handle) -> None:
        """Release the lock. A holder of PW or EX may write the value block."""
        writes = handle.granted >= PW and handle.operation is None and self._rng.random() < 0.3
        self._clients.unlock(handle, **({"valblk": True} if writes else {}))

    # -- the end of a run

    def drain(self) -> None:
        """Release all locks, also those with a conversion that may wait for ever."""
        requests, timing = self._clients, self._clients.cluster.options.timing
        for locker in requests.lockers.values():
            locker.cached.cached_for = 0
            locker.schedule.invalidate()  # the stored deadline is too late now
        for client in list(requests.clients):
            client.lag, client.stopped = 0, False
            while client.inbox:
                self._read(client)
            if not client.connected:
                continue
            for handle in list(client.handles.values()):
                operation = handle.operation
                waited = self._scheduler.now - operation.since if operation is not None else 0
                if operation is None or (operation.verb == "convert" and waited > timing.token):
                    self._release(handle)
        for node in requests.with_orphans():
            there = [client for client in requests.clients if client.node is node and client.connected]
            client = there[0] if there else requests.connect(node)
            if not any(operation.verb == "purge" for operation in client.pending.values()):
                requests.purge(client, node.id)
        self._scheduler.after(timing.join, self.drain)
