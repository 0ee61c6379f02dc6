"""Tables that apply a view at once or later."""

from __future__ import annotations

import random
from typing import Any

from dlm.protocol.modes import EX, NL
from dlm.table.effects import FailureStarted
from dlm.table.lockspace_options import PLAIN, Options
from dlm.table.members import Membership
from dlm.table.messages import Kind
from dlm.table.table import Effects, Table
from tests.dlm import ordered
from tests.dlm.ordered import NODES, Order, apply_all, keys_in


class Pair:
    """Two replicas of each node: one does everything at once, the other when somebody looks, or by chance."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        keys = keys_in("default", b"a", b"b", b"c", b"d") + keys_in("web", b"x", b"y")
        self.keys = keys
        options = Options(fencing=True, recovery=bool(seed % 4)) if seed % 2 else PLAIN
        self.order = Order(self.rng, keys, ["web"], options)
        self.now = {node: self.order.first(node) for node in NODES}
        self.later = {node: self.order.first(node) for node in NODES}
        self.put_off = 0

    def step(self) -> None:
        order, before = self.order, dict(self.order.lives)
        event = order.next(self.now[1])
        on = ordered.going_on(event, before, order)
        for node in sorted(on):
            one, other = self.now[node], self.later[node]
            out = ordered.apply(one, event, on)
            apply_all(one)
            assert plain(ordered.apply(other, event, on)) == plain(out), (node, event)
            one.invariants()
            other.invariants()
            order.note(node, out or [], lambda space, table=one: self.busy(table, space))
        live = self.now[min(on)]
        for node in NODES:
            if node not in on:
                self.now[node] = Table.decode(node, live.encode(), 0)
                self.later[node] = Table.decode(node, self.later[min(on)].encode(), 0)
        self.touch()
        assert len({table.encode() for table in (*self.now.values(), *self.later.values())}) == 1, event

    def busy(self, table: Table, space: str) -> bool:
        owned = [table.local(key) for key in self.keys if key.startswith(space.encode())]
        return any(resource is not None and resource.locks for resource in owned)

    def touch(self) -> None:
        """Somebody looks at some names, or there is time for a few."""
        for table in self.later.values():
            self.put_off += bool(table.deferred)
            if self.rng.random() < 0.2:
                table.find(self.rng.choice(self.keys))
            if self.rng.random() < 0.2:
                table.apply_some(self.rng.randrange(1, 30))


def plain(effects: Effects | None) -> list[Any] | None:
    """What can be compared."""
    if effects is None:
        return None
    return [
        [each.name for each in effect.failures] if isinstance(effect, FailureStarted) else effect
        for effect in effects
    ]


class Scene:
    """One table, at node 1, and messages to it."""

    def __init__(self) -> None:
        self.order = Order(random.Random(0), ())
        self.table = self.order.first(1)
        self.h = 0

    def send(self, node: int, kind: Kind, *body: object) -> Effects:
        out = self.table.apply(*self.order.message(node, kind, body))
        assert out is not None
        return out

    def lock(self, node: int, key: bytes, mode: int = EX) -> int:
        self.h += 1
        self.send(node, Kind.LOCK, key, 1, self.h, mode, 0, None, 7, "p", 0, self.h)
        return self.h

    def shared(self, key: bytes, *locks: tuple[int, int]) -> None:
        """A shared name with locks: (node, mode) each."""
        self.lock(2, key, NL)
        name = self.table.names[key]
        self.send(2, Kind.YIELD, key, name.epoch)
        self.send(2, Kind.PUBLISH, key, name.epoch, (b"", True, (), (), ()))
        for node, mode in locks:
            self.lock(node, key, mode)

    def die(self, *nodes: int) -> Effects:
        """A view in which they are not, and then one with new lives of theirs."""
        out: Effects = []
        self.table.begin_epoch(self.table.ring._replace(seq=self.table.ring.seq + 4))
        sum(self.table.removing_members([self.table.members.pop(node) for node in nodes], out))
        for node in nodes:
            self.order.lives[node] += 1
            self.order.serials[node] = 0
            self.order.rings[node] = self.table.ring
            self.table.members[node] = Membership(node, self.order.lives[node], self.table.ring)
        return out


A, B, C = keys_in("default", b"a", b"b", b"c")
