"""What all hosts of a run share: the clock, the network, the seeds and the join secret."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from itertools import count
from random import Random
from typing import TYPE_CHECKING

from tests.lab.ring.autopilot.founding_rules import FoundingRules
from tests.lab.ring.autopilot.plan import Plan
from tests.lab.ring.autopilot.ring import Ring
from tests.lab.ring.simulator.network import Network
from tests.lab.ring.simulator.options import SECOND, LinkOptions
from tests.lab.ring.simulator.plugin import Plugin
from vsync.cluster.keystore.contents import KeyStore
from vsync.cluster.keystore.folder import StoredNode
from vsync.testing.virtual_node import Scheduler
from vsync.transport.cluster_key import KEY_BYTES, ClusterKey, Keys

if TYPE_CHECKING:
    from tests.lab.ring.autopilot.host import Host


_LINKS = LinkOptions(1_000, 4_000)


class World:
    """The network knows a host by its number. ``tell`` gets a line for each step."""

    def __init__(self, plan: Plan, tell: Callable[[str], None] | None = None) -> None:
        self.plan = plan
        self.rng = Random(f"autopilot/world/{plan.seed}")
        self.scheduler = Scheduler()
        self.network = Network(self.scheduler, _LINKS, plan.seed, self._arrive)
        self.network.changed = self._disturbed
        self.hosts: dict[int, Host] = {}  #: those that exist, running or not
        self.at: dict[str, Host] = {}  #: the same by address
        self.rings: dict[bytes, Ring] = {}  #: by the id of each cluster that has been founded
        #: Returns the plug-ins of a new ring. They get only the hooks that concern a node.
        self.new_plugins: Callable[[Ring], Sequence[Plugin]] = lambda ring: ()
        self.secret = self.new_key()  #: the join secret that is in force
        self.rules = FoundingRules()
        self.met: Counter[str] = Counter()  #: how often which case has occurred
        self.is_troubled = False  #: calls are lost, steps crash, and seeds are wrong
        self.is_gentle = False  #: only planned operations happen
        self.is_routine = False  #: only routine operations happen, one at a time
        self.is_over = False  #: the garbage collector may still run the cleanup of a thread
        self.on_step: Callable[[], None] = lambda: None  #: called around each durable step of a host
        self.numbers = count(1)  #: for hosts and addresses
        self._tell = tell
        self._former_seeds: list[list[str]] = [[]]

    @property
    def now(self) -> int:
        """True time in µs."""
        return self.scheduler.now

    def advance(self, time: int) -> None:
        """Let this many µs pass. Raises ``Violation``."""
        until = self.now + time
        while self.scheduler.step(until):
            pass

    def note(self, who: object, what: str, details: object = "") -> None:
        """Count an event, and show it in the trace."""
        self.met[what] += 1
        self.trace(who, what, details)

    def trace(self, who: object, what: str, details: object = "") -> None:
        """Show an event in the trace."""
        if self._tell is not None:
            self._tell(f"{self.now / SECOND:8.3f} {who}: {what} {details}".rstrip())

    def happens(self, chance: float) -> bool:
        """Draw a fault."""
        return self.is_troubled and self.rng.random() < chance

    def call_time(self) -> int:
        """Draw the µs that a request, a reply or a write takes."""
        return self.rng.randint(500, self.plan.slowest_call if self.is_troubled else 5_000)

    def new_key(self) -> ClusterKey:
        return ClusterKey(self.rng.randbytes(KEY_BYTES))

    def new_store(self) -> KeyStore:
        return KeyStore(1, self.rng.randbytes(8), Keys(self.new_key()), "")

    def ring_of(self, stored: StoredNode) -> Ring:
        """Return the cluster of a node. Clusters have different keys, so their nodes never hear each other."""
        if stored.store.cluster not in self.rings:
            self.rings[stored.store.cluster] = Ring(self, stored)
        return self.rings[stored.store.cluster]

    def reaches(self, caller: Host, address: str) -> Host | None:
        """Return the host that a connection to this address reaches now."""
        host = self.at.get(address)
        return host if host is not None and self.network.connected(caller.number, host.number) else None

    # -- seeds -------------------------------------------------------------------------------

    def true_seeds(self) -> list[str]:
        """Return the addresses that the seeds should name."""
        addresses = [host.address for host in self.hosts.values() if host.is_seed]
        if addresses != self._former_seeds[-1]:
            self._former_seeds.append(addresses)
        return addresses

    def draw_seeds(self, caller: Host) -> list[str]:
        """Return the answer to a lookup, or the list in a new host's configuration."""
        addresses = self.true_seeds()
        if not self.happens(self.plan.wrong_seeds):
            if self.plan.split_seeds and self.is_troubled:
                return [address for address in addresses if self.at[address].half == caller.half]
            return addresses
        kind = self.rng.choice(("outdated", "partial", "running"))
        self.met[f"seeds {kind}"] += 1
        if kind == "outdated":
            return self.rng.choice(self._former_seeds)
        if kind == "running":  # as in Compose and Kubernetes
            return [address for address in addresses if self.at[address].is_on]
        return [address for address in addresses if self.rng.random() < 0.7]

    def _arrive(self, src: int, dst: int, frame: bytes) -> None:
        sender, host = self.hosts.get(src), self.hosts.get(dst)
        if sender is not None and host is not None and host.member is not None:
            daemon = host.member.daemon
            if daemon.ring is sender.last_ring and sender.has_other_key == host.has_other_key:
                daemon.receive(src, frame)

    def _disturbed(self) -> None:
        for ring in self.rings.values():
            ring.disturbed()
