"""A network that queues UDP but not TCP, under nodes that choose between them as the ``zmq`` transport does.

During the faults, the delays of the direct paths change at random, so frames over TCP overtake datagrams. Once the
cluster is calm, the rule ``DIRECT`` checks that exactly the slow paths are suspended, and that they recover.
"""

from __future__ import annotations

from collections import Counter
from itertools import permutations
from random import Random
from typing import TYPE_CHECKING

from tests.lab.ring.simulator.direct_port import DATAGRAM, KINDS, DirectPort
from tests.lab.ring.simulator.network import Link
from tests.lab.ring.simulator.options import SECOND, LinkOptions
from tests.lab.ring.simulator.plugin import Plugin
from vsync.testing.evs_views import Violation
from vsync.transport.bundles import WORKING_RING
from vsync.transport.direct.proof import MAX_SUSPENSION_US

if TYPE_CHECKING:
    from tests.lab.ring.simulator.cluster import SimCluster
    from tests.lab.ring.simulator.host import SimNode


TICK_US = 100_000  #: between two runs of the transports' timers
CHANGE_US = 2 * SECOND  #: mean time between two changes of the delays
HARMLESS_US, HARMFUL_US = 3_000, 15_000  #: delays on either side of the threshold
VERDICT_S = 6  #: a path that carries messages is suspended or reopened within this time


class SlowPaths(Plugin):
    """Gives each process its direct paths, and delays their datagrams."""

    def begin(self, cluster: SimCluster) -> None:
        self._cluster, self._rng = cluster, Random(f"slow paths/{cluster.options.seed}")
        self._ports: dict[int, DirectPort] = {}
        self._delays: dict[Link, int] = {}
        self._queued_until: dict[Link, int] = {}
        self._direct_frames: Counter[Link] = Counter()
        self._has_settled = False
        network = cluster.network
        self._deliver_frame, network.deliver, network.divert = network.deliver, self._deliver, self._divert
        cluster.scheduler.after(0, self._change_delays)
        cluster.scheduler.after(0, self._tick)

    def started(self, node: SimNode) -> None:
        port = DirectPort(node, self._send)
        for other in self._ports.values():
            port.connect(other.node.id)
            other.connect(node.id)
        self._ports[node.id] = port

    def stopped(self, node: SimNode) -> None:
        self._ports.pop(node.id, None)
        for other in self._ports.values():
            other.disconnect(node.id)

    def settle(self, cluster: SimCluster) -> None:
        """Use only TCP while the run checks its bounds, which assume that nothing is lost or overtaken."""
        self._has_settled, self._delays, cluster.network.divert = True, {}, None

    def finish(self, cluster: SimCluster) -> None:
        links, network = list(permutations(sorted(self._ports), 2)), cluster.network
        network.options, network.divert = LinkOptions(delay_high=1_000), self._divert
        losses_forgiven_s = MAX_SUSPENSION_US // SECOND + VERDICT_S
        for _ in range(2):  # a path learns of its last losses only when it is used again, and is then suspended
            self._expect(set(links), losses_forgiven_s, "after the faults")
        self._delays = dict.fromkeys(links, HARMLESS_US)
        for _ in range(VERDICT_S):
            self._expect(set(links), 1, "with a small delay")
        slow = self._rng.sample(links, min(2, len(links)))
        self._delays = dict.fromkeys(slow, HARMFUL_US)
        self._expect(set(links) - set(slow), VERDICT_S, f"while {slow} are slow")
        self._delays = {}
        self._expect(set(links), VERDICT_S, "after the delay has ended")

    def _expect(self, wanted: set[Link], seconds: int, when: str) -> None:
        """Send messages until a second has passed in which exactly these direct paths carried frames."""
        for _ in range(seconds):
            self._direct_frames.clear()
            for _ in range(SECOND // TICK_US):
                for port in self._ports.values():
                    port.node.send(b"direct")
                self._cluster.advance(TICK_US / SECOND)
            if not (wrong := wanted ^ self._direct_frames.keys()):
                return
        raise Violation("DIRECT", f"{when}: {sorted(wrong & wanted)} are unused, {sorted(wrong - wanted)} are used")

    def _change_delays(self) -> None:
        if not self._has_settled:
            cluster, rng = self._cluster, self._rng
            longest = cluster.options.slow_udp
            self._delays = {
                link: rng.choice((0, rng.randint(0, longest))) for link in permutations(cluster.nodes, 2)
            }
            cluster.scheduler.sometime(rng, CHANGE_US, self._change_delays)

    def _tick(self) -> None:
        for port in self._ports.values():
            if not port.node.paused and self._cluster.network.divert is not None:
                port.paths.fire(port.node.clock())
        self._cluster.scheduler.after(TICK_US, self._tick)

    def _divert(self, src: int, dst: int, frame: bytes) -> bool:
        port = self._ports.get(src)
        if port is None or frame[:4] not in WORKING_RING or port.paths.send((dst,), (frame,)):
            return False
        self._direct_frames[src, dst] += 1
        return True

    def _send(self, src: int, dst: int, message: bytes) -> None:
        scheduler, link = self._cluster.scheduler, (src, dst)
        leaves_at = max(scheduler.now + self._delays.get(link, 0), self._queued_until.get(link, 0))
        if message.startswith(DATAGRAM) and leaves_at > scheduler.now:
            self._queued_until[link] = leaves_at
            self._cluster.disturbed()
            self._cluster.network.on_fault(link)
            scheduler.at(leaves_at, self._leave_queue, src, dst, message)
        else:
            self._leave_queue(src, dst, message)

    def _leave_queue(self, src: int, dst: int, message: bytes) -> None:
        if self._cluster.network.divert is not None:
            self._cluster.network.send(src, dst, message)

    def _deliver(self, src: int, dst: int, message: bytes) -> None:
        if not message.startswith(KINDS):
            self._deliver_frame(src, dst, message)
        elif (port := self._ports.get(dst)) is not None:
            port.node.when_running(lambda: port.take(src, message))
