"""Sick hosts: a minority pauses, hangs on its disk, has a bad port or crashes in a loop, and then recovers.

Between two such spells the whole network may fail for a moment, or an operator restarts one node repeatedly.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from random import Random

from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SESSION, SimNode
from tests.lab.ring.simulator.sick_ports import PortFault
from vsync.testing.observations import Noted

Steps = Iterator[int]  #: yields how many µs it waits
LONGEST_OUTAGE = 1.5  #: token timeouts
#: Token timeouts for which a host is away, and for which it then works.
RHYTHMS = ((0.09, 0.01), (0.3, 0.3), (0.4, 0.001), (0.8, 3.0), (0.9, 0.1), (1.0, 0.001), (1.1, 0.1), (1.5, 1.5))


class SickHosts:
    """Draws one spell after another, beside all other faults and from its own random numbers."""

    def __init__(self, cluster: SimCluster) -> None:
        self._cluster, self._scheduler, self._ports = cluster, cluster.scheduler, cluster.network.ports
        self._rng = Random(f"sick/{cluster.options.seed}")
        self._token = cluster.options.timing.token
        self._spell_ends = 0
        self._sicknesses = (
            self._pauses, self._pauses, self._slow_disk, self._loss, self._delay, self._flapping, self._one_way_cut,
            self._narrow_port, self._crash_loop,
        )  # fmt: skip

    def begin(self) -> None:
        """Schedule the spells, if the run has any. The last one ends a token timeout before the other faults."""
        options = self._cluster.options
        if options.sick_interval:
            self._ports.resend_after = self._rng.choice([0, self._token // 20])
            self._cluster.trace.subscribe(Noted, self._noted)
            self._step(self._spells(self._scheduler.now + options.chaos - self._token))

    def _step(self, steps: Steps) -> None:
        if (delay := next(steps, None)) is not None:
            self._scheduler.after(delay, self._step, steps)

    def _spells(self, end: int) -> Steps:
        rng, options = self._rng, self._cluster.options
        victims: list[SimNode] = []
        yield max(0, options.start_spread + self._about(3) - self._scheduler.now)
        while self._scheduler.now < end:
            nodes, kind = list(self._cluster.nodes.values()), rng.random()
            self._spell_ends = min(end, self._scheduler.now + int(options.sick_interval * rng.uniform(0.5, 1.5)))
            if kind < 0.15:
                yield from self._outage()
            elif kind < 0.25:
                yield from self._suffer(rng.choice(nodes), self._planned_restarts, 0)
            else:
                if not victims or rng.random() < 0.5:
                    victims = rng.sample(nodes, rng.randint(1, max(1, (len(nodes) - 1) // 2)))
                for node in victims:
                    self._step(self._suffer(node, rng.choice(self._sicknesses), rng.randint(0, self._about(1.3))))
                yield self._left()
            yield self._about(rng.choice([0.5, 3, 3]))

    def _suffer(self, node: SimNode, sickness: Callable[[SimNode], Steps], delay: int) -> Steps:
        if delay < self._left():
            yield delay
            self._note(node, sickness.__name__.strip("_").replace("_", " "))
            for wait in sickness(node):
                yield min(wait, self._left())

    def _note(self, node: SimNode, what: str) -> None:
        self._cluster.counted[f"spell: {what}"] += 1
        event = Noted(node.me, f"** {what} **", {"ms": self._left() // 1000})
        self._cluster.trace.add(event, self._scheduler.now)

    def _left(self) -> int:
        return max(0, self._spell_ends - self._scheduler.now)

    def _about(self, tokens: float) -> int:
        return int(tokens * self._token * self._rng.uniform(0.9, 1.1)) + 1

    # -- sicknesses

    def _pauses(self, node: SimNode) -> Steps:
        away, working = self._rng.choice(RHYTHMS)
        while self._left():
            node.pause()
            yield self._about(away)
            node.resume()
            yield self._about(working)

    def _slow_disk(self, node: SimNode) -> Steps:
        """Only a view change writes, so an operator causes one."""
        self._cluster.disturbed()
        node.write_time = self._about(self._rng.choice([0.15, 0.5, 1.5, 100]))
        node.writes_end_by = self._spell_ends
        self._rng.choice(list(self._cluster.nodes.values())).reform()
        yield self._left()
        node.write_time, node.writes_end_by = 0, None

    def _port(self, node: SimNode, fault: PortFault, span: int) -> Steps:
        self._cluster.network.changed()
        self._ports.faults[node.id] = fault
        yield span
        self._cluster.network.changed()
        del self._ports.faults[node.id]

    def _loss(self, node: SimNode) -> Steps:
        share = self._rng.choice([0.05, 0.2, 0.5])
        return self._port(node, PortFault(share, share), self._left())

    def _delay(self, node: SimNode) -> Steps:
        return self._port(node, PortFault(delay=self._about(self._rng.choice([0.05, 0.2, 0.5]))), self._left())

    def _flapping(self, node: SimNode) -> Steps:
        away, working = self._rng.choice(RHYTHMS)
        while self._left():
            yield from self._port(node, PortFault(1, 1), self._about(away))
            yield self._about(working)

    def _one_way_cut(self, node: SimNode) -> Steps:
        return self._port(node, self._rng.choice([PortFault(loss_in=1), PortFault(loss_out=1)]), self._left())

    def _narrow_port(self, node: SimNode) -> Steps:
        mtu = min(self._rng.choice([300, 600, 1_200]), self._cluster.options.packet_bytes)
        return self._port(node, PortFault(mtu=mtu), self._left())

    def _crash_loop(self, node: SimNode) -> Steps:
        down, up = self._rng.choice([0.05, 0.3, 1.0]), self._rng.choice([0.1, 0.5, 1.0])
        while self._left():
            node.crash()
            yield self._about(down)
            node.start()
            yield self._rng.randint(1, self._about(up))

    # -- other events

    def _planned_restarts(self, node: SimNode) -> Steps:
        while self._left():
            node.restart(cleanly=True, wanted=lambda: True)
            yield self._about(self._rng.choice([0.3, 0.7]))

    def _outage(self) -> Steps:
        span = int(self._token * self._rng.choice([LONGEST_OUTAGE, self._rng.uniform(0.2, LONGEST_OUTAGE)]))
        self._spell_ends = min(self._spell_ends, self._scheduler.now + span)
        self._note(next(iter(self._cluster.nodes.values())), "outage")
        self._cluster.network.changed()
        self._ports.has_outage = True
        yield self._left()
        self._cluster.network.changed()
        self._ports.has_outage = False

    def _noted(self, event: Noted) -> None:
        """An operator ends some probations, whether the host has recovered or not."""
        if event.name == "probation_started" and self._rng.random() < 0.3:
            member = self._cluster[event.who.node]
            self._scheduler.sometime(self._rng, 2 * self._token, self._end_probation, member, event.fields["node"])

    def _end_probation(self, member: SimNode, node: int) -> None:
        self._cluster.counted["end of a probation requested"] += 1
        member.request(SESSION, 0, "nodes", "end_probation", {"node": node})
