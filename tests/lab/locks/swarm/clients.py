"""Model clients that lock in several lockspaces, that are stopped at bad moments, and that aim at weak spots."""

from __future__ import annotations

from random import Random
from typing import TYPE_CHECKING, Any

from dlm.protocol.modes import EX
from dlm.table import constants
from dlm.table.messages import key_of, split_key
from dlm.table.table import Table
from tests.lab.locks.programs.names import has_recipes_value
from tests.lab.locks.random_clients import RandomClients
from tests.lab.locks.rules import Believed
from tests.lab.locks.simulated_clients import Client, join_name, split_name
from tests.lab.ring.simulator.host import SimNode

if TYPE_CHECKING:
    from tests.lab.locks.swarm.plugin import SwarmPlugin


class SwarmClients(RandomClients):
    """Decides what the model clients of a swarm run do."""

    def __init__(self, swarm: SwarmPlugin, rng: Random) -> None:
        super().__init__(swarm, swarm.plan.locks, rng)
        self._swarm, self._plan = swarm, swarm.plan
        self.most_handles = swarm.plan.handles
        self.avoided: set[str] = set()  #: lockspaces that an operator is about to release
        self._stopped_until = 0  # when the last stop ends that is served in full

    def started(self, node: SimNode) -> None:
        """Let the clients of a node connect, not before the start of the plan."""
        self._scheduler.at(self._plan.start, super().started, node)

    def newcomer(self, node: SimNode, delay: int) -> None:
        """Let one more client connect soon: the present ones may all be stopped by then."""
        self._scheduler.after(delay, self._appear, node, node.incarnation)

    def maybe_stop(self, client: Client, chance: float, in_full: bool = False) -> None:
        """Stop a client for up to three leases. ``in_full``: the end of the faults does not cut that short."""
        if not self.over and not client.stopped and self._rng.random() < chance:
            client.stopped = True
            until = self._scheduler.now + self._rng.randint(1, 3 * self._plan.ring.timing.lease)
            self._scheduler.at(until, self._go_on, client)
            if in_full:
                self._stopped_until = max(self._stopped_until, until)

    def drain(self) -> None:
        """Release all locks, but let long stops end first: most runs are over before a lease is."""
        if self._scheduler.now < self._stopped_until:
            self._scheduler.at(self._stopped_until, self.drain)
        else:
            super().drain()

    def _go_on(self, client: Client) -> None:
        client.stopped = False
        while client.alive and client.inbox and not client.stopped:
            self._read(client)

    def _act(self, client: Client) -> None:
        if self.over or not client.connected:
            return
        self.maybe_stop(client, self._plan.stops / 100)
        if not client.stopped:
            client.space = self._rng.choice(self._plan.spaces)
            if client.space in client.spaces:
                super()._act(client)
                return
            self._open(client, client.space)
        self._scheduler.sometime(self._rng, self._options.interval, self._act, client)

    def _lock(self, client: Client) -> None:
        """Often ask for a name that lacks a deferred change, or that must wait for a former holder."""
        table = self._swarm.lockers[client.node.id].table
        if len(table.vacant) >= constants.VACANT_KEPT and self._rng.random() < 0.5:
            self._try_with_eldest(client, table)
        names = [each.name for each in self._swarm.relied_on() if _dropped(table, each)]
        names += [join_name(*each) for each in self._swarm.withheld() if each[1].isalnum()]
        if table.deferred:
            mine = ((key, entry) for key, entry in table.names.items() if entry.owner == client.node.id)
            behind = sorted(key for key, entry in mine if entry.change_number != table.change_number)
            names += [join_name(*split_key(key)) for key in behind if split_key(key)[1].isalnum()]
        names = [name for name in names if split_name(name)[0] in client.spaces and not has_recipes_value(name)]
        if names and self._rng.random() < 0.7:
            self._swarm.lock(client, self._rng.choice(names), EX, self._rng.random() < 0.3, valblk=True)
        else:
            super()._lock(client)

    def _try_with_eldest(self, client: Client, table: Table) -> None:
        """The table is about to forget a vacant name. Try a multi-lock with it, a new name and a held one."""
        space, eldest = split_key(next(iter(table.vacant)))
        held = [each.name for each in self._swarm.relied_on() if split_name(each.name)[0] == space]
        if held and space in client.spaces and eldest.isalnum():
            fresh = join_name(space, b"a%d" % self._rng.randrange(100))
            names = {fresh, join_name(space, eldest), self._rng.choice(held)}
            self._swarm.lock_all(client, [(name, EX) for name in names], True)

    def _open(self, client: Client, space: str) -> None:
        if space in self.avoided or any(each.verb.startswith("space_") for each in client.pending.values()):
            return
        rng = self._rng
        args: dict[str, Any] = {"no_quorum": "fail"} if rng.random() < 0.1 else {}
        if rng.random() < 0.1:
            self._swarm.command(client, "space_open", space, args)
            return
        args |= self._plan.created.row() if rng.random() < 0.9 else {}
        args |= {"exclusive": rng.random() < 0.1, "permissions": rng.choice([0o666, 0o666, 0o600])}
        self._swarm.command(client, "space_create", space, args | {"value_limit": rng.choice([64, 1024])})

    def follow_up(self, client: Client, space: str) -> None:
        """A program goes on at once when a lockspace has changed: it makes it again, or locks in it."""
        if self.over or not client.connected or client.stopped or self._rng.random() < 0.1:
            return
        if space in client.spaces:
            client.space = space
            self._lock(client)
            self._swarm.lock(client, join_name(space, b"new%d" % self._rng.randrange(100)))
        elif space in self._plan.spaces:
            self._open(client, space)

    # -- acts of the plan

    def close(self, client: Client, space: str) -> None:
        """Leave a lockspace, with all locks in it."""
        for handle in list(client.handles.values()):
            if split_name(handle.name)[0] == space:
                client.drop(handle)
                if handle.operation is not None:
                    handle.operation.given_up = True
        client.spaces -= {space} - {"default"}
        self._swarm.post(client, "space_close", space=space)

    def purge(self, client: Client, space: str) -> None:
        """Purge the locks of the own process. It relies on them until it is told of their end."""
        client.purged = True
        self._swarm.command(client, "purge", space, {"pid": client.session})

    def burst(self, client: Client, space: str) -> None:
        """Ask for many locks at once, so that long work has something to do."""
        if space in client.spaces and len(client.handles) < 8:
            for index in range(self._rng.randint(3, 8)):
                self._swarm.lock(client, join_name(space, b"many%d" % index), self._rng.choice(self._options.modes))


def _dropped(table: Table, handle: Believed) -> bool:
    entry = table.names.get(key_of(*split_name(handle.name)))
    if entry is None or handle.node not in table.members:
        return True
    return bool(table.deferred) and entry.change_number != table.change_number  # it may be about to be
