"""Group services on a bus in place of a ring."""

from __future__ import annotations

from typing import Any

import msgpack

from vsync.errors import Backpressure, RequestFailed
from vsync.service import Credentials
from vsync.services.groups import GroupService
from vsync.types.views import NO_RING, Entry, Member, QuorumResult, RingId, View


class Bus:
    """Group services on one total order, with views put in by hand. It is every service's host, one object each."""

    def __init__(self, nodes: int) -> None:
        self.queue: list[tuple[Member, bytes]] = []
        self.ports = {n: Port(self, Member(n, 100)) for n in range(1, nodes + 1)}
        self.rings = dict.fromkeys(self.ports, NO_RING)
        self.components: list[set[int]] = []
        self.seq = 0

    def view(self, *components: set[int]) -> None:
        """Each component gets its regular view; what is queued goes on in the sender's component."""
        self.components = list(components)
        for component in components:
            self.seq += 1
            ring = RingId(self.seq, min(component))
            members = tuple(self.ports[n].me for n in sorted(component))
            entries = {m.node: Entry(m, self.rings[m.node], 1, {}, len(self.ports)) for m in members}
            for n in sorted(component):
                port, old = self.ports[n], self.rings[n]
                along = tuple(m for m in members if m.node == n or self.rings[m.node] == old != NO_RING)
                port.service.view(View(ring, along, (), (), QuorumResult(True), True, "test", entries), 0)
                port.view = View(ring, members, (), (), QuorumResult(True), False, "test", entries)
                port.service.view(port.view, 0)
            self.rings.update(dict.fromkeys(component, ring))

    def run(self) -> None:
        """Deliver everything, in order, in each component."""
        position = 0
        while self.queue:
            origin, payload = self.queue.pop(0)
            position += 1
            for n in sorted(next(c for c in self.components if origin.node in c)):
                self.ports[n].service.deliver(origin, position, payload, False, 0)

    def settle(self) -> None:
        """The same, with all work that was deferred."""
        while self.queue or any(port.service.next_deadline() for port in self.ports.values()):
            self.run()
            for port in self.ports.values():
                port.service.fire(port.service.next_deadline() or 0)


class Port:
    """One node."""

    cpus = 1.0

    def __init__(self, bus: Bus, me: Member) -> None:
        self.bus = bus
        self.me = me
        self.view: View | None = None
        self.answers: list[tuple[int, Any]] = []
        self.pushes: list[tuple[int, str, Any]] = []
        self.notes: list[str] = []
        self.service = GroupService()
        self.service.attach(self, 0)

    def submit(self, payload: bytes, urgent: bool = False, safe: bool = False) -> None:
        own = next((i for i, (m, _) in enumerate(self.bus.queue) if m == self.me), len(self.bus.queue))
        self.bus.queue.insert(own if urgent else len(self.bus.queue), (self.me, payload))

    def withdraw(self, beginning: bytes) -> None:
        self.bus.queue[:] = [
            (m, data) for m, data in self.bus.queue if m != self.me or not data.startswith(beginning)
        ]

    def reply(self, session: int, rid: int, result: Any) -> None:
        self.answers.append((rid, result))

    def refuse(self, session: int, rid: int, code: str, message: str, **more: Any) -> None:
        self.answers.append((rid, code))

    def push(self, session: int, service: str, kind: str, data: Any) -> None:
        self.pushes.append((session, kind, data))

    def event(self, name: str, **fields: Any) -> None:
        self.notes.append(name)

    def do(self, session: int, verb: str, rid: int = 1, **args: Any) -> None:
        if session not in self.service.clients.by_session:
            self.service.open(session, Credentials(1, 0, 0, "prog"), 0)
        try:
            self.service.request(session, rid, verb, args, 0)
        except Backpressure:  # the core refuses the request
            self.answers.append((rid, "backpressure"))
        except RequestFailed as error:
            self.answers.append((rid, error.code))

    def story(self, session: int) -> list[str]:
        """What a session saw, in short; forgets it."""
        lines = []
        for number, kind, data in self.pushes:
            if number != session:
                continue
            if kind == "message":
                lines.append(f"{data['sender']['node']}:{data['data'].decode()}")
            elif data["joined"] or data["left"]:
                changes = [f"+{p['node']} {p['reason']}" for p in data["joined"]]
                changes += [f"-{p['node']} {p['reason']}" for p in data["left"]]
                lines.append(", ".join(changes))
        self.pushes.clear()
        return lines


def packed(*texts: bytes) -> bytes:
    return msgpack.packb(list(texts))
