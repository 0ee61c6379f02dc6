"""The faults of a storm, by name. Each one is caused and repaired here, and checks what must hold meanwhile."""

from __future__ import annotations

import itertools
import random
import re
import signal
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING

from tests.lab.locks.calls import What
from tests.lab.ring.corosync_cluster import CorosyncCluster
from tests.lab.ring.network_namespaces import NetnsCluster, Network
from vsync.client import client
from vsync.errors import NotConnected, RequestFailed
from vsync.helpers.clock import boot_us
from vsync.testing.local_cluster import ClusterError

if TYPE_CHECKING:
    from tests.lab.locks.storm.run import Storm


END_S = 20.0
HEIR_S = 2.0
VIEW_S = 30.0
STILL_S = 7.0  #: after such a stop, corosync has hidden from a program that it missed messages
LEASE = "timing.lease_ms"
LEASES = (0.8, 1.0, 2.0, 3.0)  #: times that of the plan
UDP_BLOCKED = "udp blocked"  #: only the transport zmq can do without UDP
ROUGH_RESTARTS = 8  #: weight of "restart all" in a rough storm


@dataclass(frozen=True, slots=True)
class Fault:
    """One kind of fault. ``weight``: how often a random storm has it, relative to the others; ``nodes``: how many
    nodes it needs; ``network``: it needs network namespaces or a file system of its own, so root.
    """

    name: str
    weight: int
    nodes: int
    network: bool
    act: Callable[[Faults], None]


class Faults:
    """Causes and repairs faults. Raises ``ClusterError`` if the cluster does not react as it must."""

    def __init__(self, storm: Storm, chance: random.Random) -> None:
        self.storm = storm
        self.cluster = storm.cluster
        self.chance = chance
        self.down: set[str] = set()  #: nodes that do not run, on purpose
        self.stopped: set[str] = set()
        self._cut = False

    def mend(self) -> None:
        """Repair everything that is still broken."""
        if self._cut:
            self.net.join()
            self._cut = False
        for name in sorted(self.stopped):
            self._cont(name)
        for name in sorted(self.down):
            self._start(name)

    @property
    def net(self) -> Network:
        """The network, which the cluster has for itself."""
        assert isinstance(self.cluster, NetnsCluster)
        return self.cluster.network

    # -- the network

    def minority(self) -> None:
        """Cut off a minority. The others must install a primary view and grant locks."""
        first = self._one()
        others = [name for name in self.cluster.names if name != first]
        few = [first, *self.chance.sample(others, self.chance.randint(0, (len(others) + 1) // 2 - 1))]
        most = [name for name in self.cluster.names if name not in few]
        self._apart(most, few)
        self.cluster.wait_view(most, VIEW_S)
        self.pause(1.4)
        self.storm.wait_progress(most, "in the majority")
        self._together()

    def alone(self) -> None:
        """Cut off every node from all others. No lock may be granted, as no node has a majority."""
        self._apart(*([name] for name in self.cluster.names))
        self.storm.until(self._nobody_is_primary, "nodes that are alone are primary", VIEW_S)
        began = boot_us()
        self.pause(1.2)
        ended = boot_us()
        self._together()
        self.storm.notes.poll()
        granted = [t for t in self.storm.notes.grants if began < t < ended]
        if granted:
            raise ClusterError(f"granted while every node was alone, at {granted} µs")

    def one_way(self) -> None:
        """Lose everything that one node sends to another one, without an error."""
        self._one_way(self.net.deafen, self.net.undeafen)

    def black_hole(self) -> None:
        """Take away one node's route to another one; the other direction works."""
        self._one_way(self.net.blackhole, self.net.unblackhole)

    def udp_blocked(self) -> None:
        """Lose the datagrams on some paths between nodes, without an error. With ``zmq``, TCP takes over."""
        paths = list(itertools.permutations(self.cluster.names, 2))
        with ExitStack() as blocked:
            for sender, receiver in self.chance.sample(paths, self.chance.randint(1, len(paths))):
                self.net.block_udp(sender, receiver)
                blocked.callback(self.net.unblock_udp, sender, receiver)
            self.pause(0.7)
            self.storm.wait_progress(self.cluster.names, "without the direct path")

    def _one_way(self, cut: Callable[[str, str], None], mend: Callable[[str, str], None]) -> None:
        sender, receiver = self.chance.sample(self.cluster.names, 2)
        cut(sender, receiver)
        try:
            self.pause(2.5)
        finally:
            mend(sender, receiver)

    def stopped_client_cut_off(self) -> None:
        """Stop a client and cut off its node until others have its locks; then both continue."""
        with self._client_stopped() as name:
            node = self.storm.notes.node[name]
            rest = [other for other in self.cluster.names if other != node]
            self._apart(rest, [node])
            self.cluster.wait_view(rest, VIEW_S)
            self.pause(1.6)
            self._together()

    # -- processes

    def stop(self) -> None:
        """Stop a daemon until others have its locks."""
        name = self._one()
        self._stop(name)
        self.cluster.wait_view([other for other in self.cluster.names if other != name], VIEW_S)
        self.pause(1.3)
        self._cont(name)

    def blink(self) -> None:
        """Stop a daemon for a moment that the others do not notice."""
        name = self._one()
        self._stop(name)
        self.pause(0.3)
        self._cont(name)

    def stopped_client(self) -> None:
        """Stop a client. Its node keeps its locks."""
        with self._client_stopped():
            self.pause(1.5)

    @contextmanager
    def _client_stopped(self) -> Iterator[str]:
        name = self.some_client()
        self.storm.signal_client(name, signal.SIGSTOP)
        try:
            yield name
        finally:
            self.storm.signal_client(name, signal.SIGCONT)

    @contextmanager
    def node_failed(self, name: str) -> Iterator[None]:
        """Kill a daemon, stop it or cut it off, and repair that afterwards."""
        ways = [self._kill, self._stop]
        if self.storm.plan.namespaces:
            ways.append(lambda name: self._apart([other for other in self.cluster.names if other != name], [name]))
        self.chance.choice(ways)(name)
        yield
        self.mend()

    def kill(self) -> None:
        """Kill a daemon (SIGKILL)."""
        name = self._one()
        self._kill(name)
        self.pause(self.chance.choice((0.0, 0.2, 1.3)))
        self._start(name)

    def kill_client(self) -> None:
        """Kill a client (SIGKILL); another one replaces it."""
        self.storm.kill_client(self.some_client())

    def leave(self) -> None:
        """Stop a daemon cleanly (SIGTERM) and start it again."""
        name = self._one()
        self._leave(name)
        self.pause(0.3)
        self._start(name)

    def restart_all(self) -> None:
        """Kill all daemons within a moment and start them again."""
        names = self.chance.sample(self.cluster.names, len(self.cluster.names))
        for name in names:
            self._kill(name)
        for name in self.chance.sample(names, len(names)):
            self._start(name)

    def leave_all(self) -> None:
        """Stop all daemons gracefully, together or one after another, and start them again."""
        names = self.chance.sample(self.cluster.names, len(self.cluster.names))
        for together in self.chance.choice(([names], [[name] for name in names])):
            self._leave(*together)
        for name in self.chance.sample(names, len(names)):
            self._start(name)

    # -- corosync

    def stop_corosync(self) -> None:
        """Stop a corosync daemon until others have the locks of its node. That node must go on answering."""
        assert isinstance(self.cluster, CorosyncCluster)
        name, end = self._one(), time.monotonic() + STILL_S
        self.cluster.corosync[name].send_signal(signal.SIGSTOP)
        self._go_on_without(name)
        self.storm.pause(end - time.monotonic())
        self.cluster.corosync[name].send_signal(signal.SIGCONT)

    def kill_corosync(self) -> None:
        """Kill a corosync daemon, and start it when others have the locks of its node."""
        assert isinstance(self.cluster, CorosyncCluster)
        name = self._one()
        self.cluster.kill_corosync(name)
        self._go_on_without(name)
        self.cluster.start_corosync(name)

    def wipe_corosync(self) -> None:
        """Kill all corosync daemons, and start them with empty state directories."""
        assert isinstance(self.cluster, CorosyncCluster)
        for name in self.cluster.names:
            self.cluster.kill_corosync(name)
        self.storm.until(self._nobody_is_primary, "nodes without corosync are primary", VIEW_S)
        for name in self.cluster.names:
            self.cluster.start_corosync(name, wiped=True)

    def _go_on_without(self, name: str) -> None:
        rest = [other for other in self.cluster.names if other != name]
        self.cluster.wait_view(rest, VIEW_S)
        self.pause(1.3)
        self.storm.wait_progress(rest, "in the majority")

        def knows() -> bool:
            view = (self.cluster.status(name) or {}).get("view")
            return view is not None and not view["primary"]

        self.storm.until(knows, f"node {name} does not say that it has no quorum", VIEW_S)

    # -- configurations

    def configure(self) -> None:
        """Change the lease at all nodes by a command, while locks are held. Then a daemon dies."""
        lease_ms = self._other_lease_ms()

        def changed() -> bool:
            try:
                with client.connect(self.cluster[self._one()].url, "storm") as session:
                    now = session.settings()["settings"][LEASE]
                    return now == lease_ms or bool(session.change_settings({LEASE: lease_ms}))
            except (NotConnected, RequestFailed, TimeoutError):
                return False  # a view change came between

        self.storm.until(changed, "the lease cannot be changed", VIEW_S)
        self.kill()

    def other_file(self) -> None:
        """Start a daemon again whose configuration file has another lease."""
        name = self._one()
        self._kill(name)
        path, line = self.cluster[name].config, f"lease_ms = {self._other_lease_ms()}"
        text = re.sub(r"^lease_ms = .*\n", "", path.read_text(), flags=re.MULTILINE)
        text = text if "[timing]\n" in text else f"{text}\n[timing]\n"
        path.write_text(text.replace("[timing]\n", f"[timing]\n{line}\n"))
        self._start(name)

    def _other_lease_ms(self) -> int:
        lease_s = self.storm.plan.lease_s * self.chance.choice(LEASES)
        self.storm.lease_s = max(self.storm.lease_s, lease_s)
        return round(1000 * lease_s)

    # -- disks

    def wipe(self) -> None:
        """Kill a daemon and start it with an empty disk."""
        self.cluster.wait_view(self.cluster.names, VIEW_S)  # the others must know what this node forgets
        name = self._one()
        self._kill(name)
        for path in (self.cluster.folder / name).iterdir():
            path.unlink()
        self.pause(self.chance.choice((0.0, 0.5)))
        self._start(name)

    def disk_full(self) -> None:
        """Fill the disk of one node. It may continue, or end because it could not store a view. When it is started
        again it must end, as it cannot store its new incarnation.
        """
        full = self.storm.small_disk
        other = self.chance.choice([name for name in self.cluster.names if name != full])
        self.down.add(full)
        self.storm.fill_disk()
        try:
            self._leave(other)  # a view change makes the full node write
            self.pause(0.5)
            self._start(other)
            self.pause(1.0)
            self._kill(full)
            self.storm.fill_disk()  # the end of its process has freed some space
            self.cluster.restart(full)
            self.storm.until(lambda: not self.cluster[full].running, "a node starts on a full disk", END_S)
        finally:
            self.storm.free_disk()
        self._start(full)

    # -- single steps

    def pause(self, leases: float) -> None:
        """Wait for so many times the lease."""
        self.storm.pause(leases * self.storm.lease_s)

    def _one(self) -> str:
        """Return a node; most of the time one whose client keeps a lock, for which a rough storm does not wait."""
        if not self.storm.plan.rough and self.chance.random() < 0.7:
            return self.storm.notes.node[self.some_client()]
        return self.chance.choice([name for name in self.cluster.names if name not in self.down])

    def some_client(self) -> str:
        """Return a client that keeps a lock, if possible one for which others wait."""
        keepers: list[str] = []
        limit = time.monotonic() + HEIR_S

        def found() -> bool:
            self.storm.notes.poll()
            wanted = time.monotonic() < limit
            keepers[:] = self.storm.notes.keepers(self.storm.client_names, wanted)
            return bool(keepers)

        self.storm.until(found, "nobody keeps a lock", END_S + self.storm.plan.parked_s)
        return self.chance.choice(keepers)

    def _apart(self, *groups: Sequence[str]) -> None:
        self._cut = True
        self.net.split(groups)

    def _together(self) -> None:
        self.net.join()
        self._cut = False

    def _nobody_is_primary(self) -> bool:
        views = [(self.cluster.status(name) or {}).get("view") for name in self.cluster.names]
        return all(view is not None and len(view["members"]) == 1 and not view["primary"] for view in views)

    def _kill(self, name: str) -> None:
        self.down.add(name)
        self.cluster.kill(name)

    def _leave(self, *names: str) -> None:
        for name in names:
            self.storm.note(What.LEAVING, name=name)
        self.down.update(names)
        for name, code in zip(names, self.cluster.leave_together(names), strict=True):
            if code not in (0, -signal.SIGTERM):  # the latter if it had no handler yet
                log = self.cluster[name].log
                raise ClusterError(f"node {name} was asked to leave and ended with {code}: {log}")

    def _start(self, name: str) -> None:
        self.cluster.restart(name)
        self.down.discard(name)

    def _stop(self, name: str) -> None:
        self.stopped.add(name)
        self.cluster.stop(name)

    def _cont(self, name: str) -> None:
        self.cluster.cont(name)
        self.stopped.discard(name)


FAULTS: dict[str, Fault] = {
    fault.name: fault
    for fault in (
        Fault("minority", 4, 3, True, Faults.minority),
        Fault("alone", 2, 2, True, Faults.alone),
        Fault("one way", 3, 2, True, Faults.one_way),
        Fault("black hole", 3, 2, True, Faults.black_hole),
        Fault(UDP_BLOCKED, 2, 2, True, Faults.udp_blocked),
        Fault("stopped client cut off", 2, 3, True, Faults.stopped_client_cut_off),
        Fault("stop", 3, 3, False, Faults.stop),
        Fault("blink", 3, 1, False, Faults.blink),
        Fault("stopped client", 2, 1, False, Faults.stopped_client),
        Fault("kill", 5, 1, False, Faults.kill),
        Fault("kill client", 3, 1, False, Faults.kill_client),
        Fault("leave", 3, 1, False, Faults.leave),
        Fault("restart all", 1, 1, False, Faults.restart_all),
        Fault("leave all", 2, 1, False, Faults.leave_all),
        Fault("configure", 2, 1, False, Faults.configure),
        Fault("other file", 2, 1, False, Faults.other_file),
        Fault("wipe", 2, 2, False, Faults.wipe),
        Fault("disk full", 1, 3, True, Faults.disk_full),
    )
}
#: For a cluster on corosync, besides the others.
COROSYNC_FAULTS: dict[str, Fault] = {
    fault.name: fault
    for fault in (
        Fault("stop corosync", 6, 3, True, Faults.stop_corosync),
        Fault("kill corosync", 6, 3, True, Faults.kill_corosync),
        Fault("wipe corosync", 2, 1, True, Faults.wipe_corosync),
    )
}


def possible_faults(nodes: int, network: bool, rough: bool) -> dict[str, int]:
    """Return the faults of a random storm on so many nodes, with their weights."""
    weights = {
        fault.name: fault.weight
        for fault in FAULTS.values()
        if fault.nodes <= nodes and (network or not fault.network)
    }
    return weights | ({"restart all": ROUGH_RESTARTS} if rough else {})
