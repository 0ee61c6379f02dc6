"""The network: delay, loss, duplicates, reordering, one-way cuts, size limits and silences for each link.

A link goes in one direction. Without reordering it is first in, first out, like a TCP connection; but what it loses
is lost. The ring must live with both.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from random import Random

from tests.lab.ring.simulator.options import LinkOptions
from tests.lab.ring.simulator.sick_ports import Link, SickPorts, store_of
from vsync.testing.virtual_node import Scheduler

__all__ = ["Link", "Network"]


class Network:
    """Carries frames between nodes 1..n. ``deliver(src, dst, frame)`` is called at the time of arrival."""

    def __init__(
        self,
        scheduler: Scheduler,
        options: LinkOptions,
        seed: int,
        deliver: Callable[[int, int, bytes], None],
    ) -> None:
        self.options = options
        self.sent = 0
        self._scheduler = scheduler
        self._seed = seed
        self.deliver = deliver
        #: Returns True if it carries a frame in another way.
        self.divert: Callable[[int, int, bytes], bool] | None = None
        self._cut: set[Link] = set()
        self._limits: dict[Link, int] = {}
        self._lossy = 0, 0.0  # a node, and the share of its frames that are lost
        self._rngs: dict[Link, Random] = {}
        self._store_rngs = {"facts": Random(f"link/reports/{seed}"), "states": Random(f"network/states/{seed}")}
        self._last_arrival: dict[Link, int] = {}
        self._still: set[Link] = set()
        self._held: list[tuple[Link, bytes]] = []  # by stalled links, in the order of arrival
        self.changed: Callable[[], None] = lambda: None  #: called when something happens to links
        self.drop: Callable[[int, int, bytes], bool] | None = None  #: a test's own rule: True loses the frame
        self.ports = SickPorts(scheduler, seed, self._travel)
        #: Called with the ends of a link that has a fault for just one frame or report.
        self.on_fault: Callable[[Iterable[int]], None] = lambda ends: None

    # -- cutting and healing ----------------------------------------------------------------

    def partition(self, *groups: Iterable[int], nodes: Iterable[int]) -> None:
        """Only nodes of the same group hear each other. A node in no group is alone. Replaces earlier cuts."""
        self.changed()
        side = {node: index for index, group in enumerate(groups) for node in group}
        self._cut = {
            (a, b)
            for a in nodes
            for b in nodes
            if a != b and side.get(a, ("alone", a)) != side.get(b, ("alone", b))
        }

    def cut(self, src: int, dst: int) -> None:
        """From now on ``dst`` does not receive from ``src``. The other direction is open."""
        self.changed()
        self._cut.add((src, dst))

    def limit(self, src: int, dst: int, size: int) -> None:
        """From now on frames of more than ``size`` bytes do not get from ``src`` to ``dst``."""
        self.changed()
        self._limits[src, dst] = size

    def lose(self, node: int, share: float) -> None:
        """From now on this node, and no other, loses this share of the frames from and to it."""
        self.changed()
        self._lossy = node, share

    def heal(self) -> None:
        """No link is cut or limited any more. A silence lasts until ``go_on``."""
        self.changed()
        self._cut.clear()
        self._limits.clear()

    def connected(self, src: int, dst: int) -> bool:
        """True if frames from ``src`` reach ``dst``."""
        return (src, dst) not in self._cut

    def faulty_links(self) -> tuple[set[Link], ...]:
        """Return the links that are cut, those that are limited, and those that are stalled."""
        return self._cut, set(self._limits), self._still

    def faulty_ports(self) -> set[int]:
        """Return the nodes that have a fault on all their links."""
        node, share = self._lossy
        return self.ports.faults.keys() | ({node} if share else set())

    def widest_limit(self) -> int:
        """Return the largest size to which a link is limited; 0 if none is."""
        return max(self._limits.values(), default=0)

    # -- silences ---------------------------------------------------------------------------

    def stand_still(self, links: Iterable[Link]) -> None:
        """From now on these links hold their frames, also those that are under way. They lose none."""
        self.changed()
        self._still.update(links)

    def go_on(self, links: Iterable[Link] | None = None) -> None:
        """These links, or all, deliver at once what they have held, in the order in which it would have arrived."""
        moving = self._still.intersection(self._still if links is None else links)
        if not moving:
            return
        self.changed()
        self._still -= moving
        held, self._held = self._held, []
        for link, frame in held:
            self._arrive(link, frame)

    # -- frames -----------------------------------------------------------------------------

    def send(self, src: int, dst: int, frame: bytes) -> None:
        """Hand a frame to the link; it arrives later, perhaps twice, perhaps never."""
        if self.divert is not None and self.divert(src, dst, frame):
            return
        self.sent += 1
        link = (src, dst)
        if link in self._cut:
            return
        if self.drop is not None and self.drop(src, dst, frame):
            self.on_fault(link)
            return
        if self._limits and len(frame) > self._limits.get(link, len(frame)):
            return
        if self.ports.is_active:
            self.ports.send(link, frame)
        else:
            self._travel(link, frame, 0)

    def _travel(self, link: Link, frame: bytes, delay: int) -> None:
        options, rng = self.options, self._store_rngs.get(store_of(frame)) or self._rng(link)
        if options.loss and rng.random() < options.loss:
            return
        if self._lossy[0] in link and rng.random() < self._lossy[1]:
            return
        self._schedule(link, frame, rng, delay)
        if options.duplicate and rng.random() < options.duplicate:
            self._schedule(link, frame, rng, delay)

    def _rng(self, link: Link) -> Random:
        """Each link has its own random numbers, so one more frame on a link changes nothing on the others."""
        rng = self._rngs.get(link)
        if rng is None:
            rng = self._rngs[link] = Random(f"link/{self._seed}/{link[0]}/{link[1]}")
        return rng

    def _schedule(self, link: Link, frame: bytes, rng: Random, delay: int) -> None:
        options, start = self.options, self._scheduler.now + delay
        arrival = start + options.delay_low + int(rng.random() * (options.delay_high - options.delay_low))
        if options.reorder and rng.random() < options.reorder:
            arrival += int(rng.random() * options.reorder_delay)  # may be overtaken: not remembered
        else:
            arrival = max(arrival, self._last_arrival.get(link, 0))
            if rng not in self._store_rngs.values():  # a direct frame delays no other frame
                self._last_arrival[link] = arrival
        self._scheduler.at(arrival, self._arrive, link, frame)

    def _arrive(self, link: Link, frame: bytes) -> None:
        if link in self._still:
            self._held.append((link, frame))
        elif not self.options.cut_in_flight or link not in self._cut:
            self.deliver(link[0], link[1], frame)
