"""Networks of namespaces on this machine, one namespace a node, so that cables can be cut for real. Needs root.

Every link is a bridge ``<prefix>b<link>``; node *n* lives in namespace ``<prefix><n>``, with interfaces
``e<link>`` and addresses ``<net>.<link>.<n>``. The Unix sockets of what runs there are reached from outside.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import time
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Self

from vsync.errors import VsyncError
from vsync.testing.local_cluster import LocalCluster, LocalNode

NOBODY = "02:00:00:00:00:ee"  #: a link-layer address that no interface has
_IFF_UP = 1
_UDP_TABLE = "7"  # a routing table whose only route leads to ``NOBODY``


def missing() -> str:
    """Why there can be no namespaces here; empty if there can."""
    if os.geteuid() != 0:
        return "needs root"
    if shutil.which("ip") is None:
        return "ip is not installed (package iproute2)"
    probe = f"vsprobe{os.getpid()}"
    allowed = ip("netns", "add", probe, check=False)
    ip("netns", "del", probe, check=False)
    return "" if allowed else "network namespaces are not allowed here"


def ip(*words: str, check: bool = True) -> bool:
    """Run ``ip``; whether it succeeded. Raises ``VsyncError`` if it did not, unless told not to."""
    done = subprocess.run(["ip", *words], capture_output=True, text=True, check=False)
    if check and done.returncode:
        raise VsyncError(f"ip {' '.join(words)}: {done.stderr.strip()}")
    return done.returncode == 0


class Network:
    """``nodes`` (their names) joined by ``links`` bridges. ``prefix`` has at most 9 characters."""

    def __init__(self, prefix: str, net: str, nodes: Iterable[str], links: int = 1) -> None:
        self._prefix = prefix
        self._net = net
        self._nodes = {name: number for number, name in enumerate(nodes, 1)}
        self._links = range(links)

    def add_host(self, name: str) -> None:
        """One namespace more; before ``make``."""
        self._nodes[name] = len(self._nodes) + 1

    def address(self, node: str, link: int = 0) -> str:
        """Of a node on a link."""
        return f"{self._net}.{link}.{self._nodes[node]}"

    def inside(self, node: str) -> list[str]:
        """What to put before a command that is to run there; replaced by it, so that the process id is its."""
        return ["ip", "netns", "exec", self._space(node)]

    def cut(self, node: str, link: int = 0) -> None:
        """The cable of this node is pulled: its interface loses the carrier."""
        ip("link", "set", self._port(node, link), "down")

    def mend(self, node: str, link: int = 0) -> None:
        """The cable is back."""
        ip("link", "set", self._port(node, link), "up")

    def unplug(self, node: str, link: int = 0) -> None:
        """The node's port leaves the bridge: the carrier stays, so no program notices."""
        ip("link", "set", self._port(node, link), "nomaster")

    def plug(self, node: str, link: int = 0) -> None:
        """The reverse of ``unplug``."""
        ip("link", "set", self._port(node, link), "master", self._bridge(link))

    def split(self, groups: Sequence[Iterable[str]], link: int = 0) -> None:
        """The switch falls apart: each group has one of its own from now on. The carriers stay."""
        for number, group in enumerate(groups):
            bridge = self._island(number) if number else self._bridge(link)
            if number:
                ip("link", "add", bridge, "type", "bridge", check=False)
                ip("link", "set", bridge, "up")
            for node in group:
                ip("link", "set", self._port(node, link), "master", bridge)

    def join(self, link: int = 0) -> None:
        """The reverse of ``split``."""
        for node in self._nodes:
            self.plug(node, link)
        self._remove_islands()

    def blackhole(self, sender: str, receiver: str) -> None:
        """``sender`` has no way to ``receiver``, and its own kernel tells it so; the other way is open."""
        ip("-n", self._space(sender), "route", "replace", "blackhole", f"{self.address(receiver)}/32")

    def unblackhole(self, sender: str, receiver: str) -> None:
        """The reverse of ``blackhole``."""
        ip("-n", self._space(sender), "route", "del", "blackhole", f"{self.address(receiver)}/32")

    def deafen(self, sender: str, receiver: str) -> None:
        """What ``sender`` sends to ``receiver`` goes nowhere; no program notices, and the other way is open."""
        words = ("neigh", "replace", self.address(receiver), "lladdr", NOBODY, "dev", "e0", "nud", "permanent")
        ip("-n", self._space(sender), *words)

    def undeafen(self, sender: str, receiver: str) -> None:
        """The reverse of ``deafen``."""
        ip("-n", self._space(sender), "neigh", "del", self.address(receiver), "dev", "e0")

    def block_udp(self, sender: str, receiver: str) -> None:
        """The datagrams from ``sender`` to ``receiver`` go nowhere; no program notices, and TCP passes."""
        inside, gateway = ("-n", self._space(sender)), f"{self._net}.0.254"
        ip(*inside, "neigh", "replace", gateway, "lladdr", NOBODY, "dev", "e0", "nud", "permanent")
        ip(*inside, "route", "replace", "default", "via", gateway, "table", _UDP_TABLE)
        ip(*inside, "rule", "add", *self._udp_rule(receiver))

    def unblock_udp(self, sender: str, receiver: str) -> None:
        """The reverse of ``block_udp``."""
        ip("-n", self._space(sender), "rule", "del", *self._udp_rule(receiver))

    def lose(self, node: str, share: float) -> None:
        """The node drops this share of the packets that reach it, at random. Needs ``nft``."""
        rule = f'iifname "e0" numgen random mod 10000 < {round(share * 10000)} drop'
        table = "add table ip loss; add chain ip loss input { type filter hook input priority 0; }"
        ip("netns", "exec", self._space(node), "nft", f"{table}; add rule ip loss input {rule}")

    def narrow(self, node: str, mtu: int, link: int = 0) -> None:
        """The switch port of this node drops larger packets, and no host is told."""
        for name in self._nodes:  # as on a wire, a packet is one segment
            ip("-n", self._space(name), "link", "set", "dev", f"e{link}", "gso_max_segs", "1")
        ip("link", "set", "dev", self._port(node, link), "mtu", str(mtu))

    def drop_fragments(self) -> None:
        """All hosts drop the IP fragments that reach them. Needs ``nft``."""
        chain = "add chain ip fragments early { type filter hook prerouting priority -450; }"
        rule = "add rule ip fragments early ip frag-off & 0x3fff != 0 drop"
        for node in self._nodes:
            ip("netns", "exec", self._space(node), "nft", f"add table ip fragments; {chain}; {rule}")

    def outage(self, seconds: float) -> None:
        """The first switch passes nothing for this time. The carriers stay. Blocks until it is over."""
        # A system call keeps the length exact on a busy machine, where starting ``ip`` takes its time.
        flags = Path("/sys/class/net", self._bridge(0), "flags")
        working = int(flags.read_text(), 16)
        flags.write_text(str(working & ~_IFF_UP))
        time.sleep(seconds)
        flags.write_text(str(working))

    def take_address(self, node: str) -> None:
        """The node's host loses its address."""
        ip("-n", self._space(node), "addr", "del", f"{self.address(node)}/24", "dev", "e0")

    def give_address(self, node: str) -> None:
        """The reverse of ``take_address``."""
        ip("-n", self._space(node), "addr", "add", f"{self.address(node)}/24", "dev", "e0")

    def make(self) -> None:
        """Build it; what a run that was killed left behind is removed."""
        self.remove()
        for link in self._links:
            ip("link", "add", self._bridge(link), "type", "bridge")
            ip("link", "set", self._bridge(link), "up")
        for node in self._nodes:
            space = self._space(node)
            ip("netns", "add", space)
            ip("-n", space, "link", "set", "lo", "up")
            for link in self._links:
                port, end = self._port(node, link), f"e{link}"
                ip("link", "add", port, "type", "veth", "peer", "name", end, "netns", space)
                ip("link", "set", port, "master", self._bridge(link), "up")
                ip("-n", space, "addr", "add", f"{self.address(node, link)}/24", "dev", end)
                ip("-n", space, "link", "set", end, "up")

    def remove(self) -> None:
        """Take it away, as far as it is there."""
        for node in self._nodes:
            ip("netns", "del", self._space(node), check=False)
            for link in self._links:
                ip("link", "del", self._port(node, link), check=False)
        for link in self._links:
            ip("link", "del", self._bridge(link), check=False)
        self._remove_islands()

    def _remove_islands(self) -> None:
        for number in range(1, len(self._nodes)):
            ip("link", "del", self._island(number), check=False)

    def _udp_rule(self, receiver: str) -> tuple[str, ...]:
        return "to", self.address(receiver), "ipproto", "udp", "lookup", _UDP_TABLE

    def _space(self, node: str) -> str:
        return f"{self._prefix}{self._nodes[node]}"

    def _port(self, node: str, link: int) -> str:
        return f"{self._prefix}p{self._nodes[node]}l{link}"

    def _bridge(self, link: int) -> str:
        return f"{self._prefix}b{link}"

    def _island(self, number: int) -> str:
        return f"{self._prefix}s{number}"


class NetnsCluster(LocalCluster):
    """Nodes a, b, c, … in a ``network`` of their own."""

    def __init__(
        self,
        timing: Mapping[str, float] | None = None,
        *,
        nodes: int = 3,
        folder: str | os.PathLike[str] | None = None,
        links: int = 1,
        prefix: str = "vsnet",
        net: str = "10.96",
        **more: str,
    ) -> None:
        super().__init__(nodes, folder=folder, timing=timing, settings=more)
        self.network = Network(prefix, net, self.names, links)
        for node in self.nodes:
            node.addresses = tuple(f"{self.network.address(node.name, link)}:7400" for link in range(links))
        for node in self.nodes:
            self._configure(node)

    def __enter__(self) -> Self:
        try:
            self.network.make()
            super().__enter__()
        except BaseException:
            self.network.remove()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        super().__exit__()
        self.network.remove()

    def _command(self, node: LocalNode) -> list[str]:
        return [*self.network.inside(node.name), *super()._command(node)]
