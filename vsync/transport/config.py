"""How a node talks to the others: transport, key and addresses. What must hold of them is checked here."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

from vsync.errors import ConfigError
from vsync.transport.address import check_loopback, doubt_about, ip_version
from vsync.transport.cluster_key import ClusterKey, Keys
from vsync.transport.host_names import HostNames
from vsync.types.node_list import MAX_LINKS, parse_address
from vsync.types.views import ClusterConfig

TRANSPORTS = ("zmq", "udp")
NEEDS_KEY = "engine corosync needs a key, because corosync may not protect messages: make one with vsync keygen"


@dataclass(frozen=True, slots=True)
class TransportConfig:
    """The settings with which a node communicates with the other nodes.

    ``kind`` and ``key`` must be the same on all nodes. The other fields apply only to this node.
    """

    kind: str = "zmq"  #: The transport, one of ``"zmq"``, ``"udp"`` and ``"corosync"``.
    key: ClusterKey | None = None  #: The cluster key. Only a single node on the loopback needs none.
    listen: tuple[str, ...] = ()  #: Addresses to listen on instead of the node's own, one for each link.
    mtu: int = 0  #: The largest UDP packet to send, in bytes, even if the path allows more. 0 sets no such limit.
    #: A new key that is accepted in addition to ``key`` before the nodes start to use it.
    next_key: ClusterKey | None = None
    #: An old key that is accepted in addition to ``key`` until no node uses it any more.
    previous_key: ClusterKey | None = None
    file: str = field(default="", compare=False)  #: The configuration file that names the keys, if there is one.

    @property
    def _keys(self) -> Keys:
        """The current, next and previous keys with which the node starts."""
        return Keys(self.key, self.next_key, self.previous_key) if self.key else Keys()

    def _with_keys(self, keys: Keys) -> TransportConfig:
        """Return the same with other keys."""
        return replace(self, key=keys.key, next_key=keys.next_key, previous_key=keys.previous_key)


def check_key(config: ClusterConfig, options: TransportConfig) -> None:
    """Raise ``ConfigError`` if several nodes have no key. Every user of a host can reach its loopback addresses."""
    if options.key is None and len(config.peers) > 1:
        raise ConfigError(
            "several nodes need a cluster key, or any user could act as one of them: run vsync keygen -o "
            'cluster.key next to the configuration file, write key = "cluster.key" under [cluster] for all nodes, '
            "and restart them together; with a ClusterConfig, pass "
            'transport=vsync.TransportConfig(key=vsync.load_key("cluster.key"))'
        )


def check_addresses(config: ClusterConfig, options: TransportConfig) -> None:
    """Raise ``ConfigError`` if the addresses of the nodes do not fit together or do not fit the options."""
    if options.key is None and options.kind == "corosync":
        raise ConfigError(NEEDS_KEY)
    if options.key is None:
        check_loopback(config.peers)
    counts = {len(peer.addresses) for peer in config.peers}
    if len(counts) > 1 or not 1 <= max(counts) <= MAX_LINKS:
        raise ConfigError(
            f"every node needs the same number of addresses, 1 to {MAX_LINKS}, in the same order of links; "
            "found " + ", ".join(f"{len(peer.addresses)} ({peer.name})" for peer in config.peers)
        )
    if options.listen and len(options.listen) not in counts:
        raise ConfigError(f"listen: {len(options.listen)} addresses for {max(counts)} links; give one for each")
    if options.kind == "udp":
        _check_ip_versions(config)
    used: dict[tuple[str, int], str] = {}
    for peer in config.peers:
        for address in peer.addresses:
            host, port = parse_address(address)
            for each in (port, port + 1) if options.kind == "udp" else (port,):
                other = used.setdefault((host, each), address)
                if other != address or each > 65535:
                    raise ConfigError(
                        f"node {peer.name!r}: address {address} "
                        + (f"overlaps with {other}" if other != address else "has too high a port")
                        + (": udp uses this port and the next one" if options.kind == "udp" else "")
                    )


def _check_ip_versions(config: ClusterConfig) -> None:
    """A datagram leaves from the node's own address, so it reaches only addresses of the same kind."""
    for link in zip(*(peer.addresses for peer in config.peers), strict=True):
        by_version = {ip_version(parse_address(address)[0]): address for address in link}
        if 4 in by_version and 6 in by_version:
            raise ConfigError(
                f"{by_version[6]} is an IPv6 address and {by_version[4]} an IPv4 address: with transport udp all "
                "addresses of a link must use the same IP version"
            )


def name_warnings(config: ClusterConfig, options: TransportConfig) -> list[str]:
    """Look up the host names of the nodes, and return what is wrong with the addresses. Blocks for a moment."""
    if options.kind == "corosync":
        return []  # it uses no address
    rows = [peer.addresses for peer in config.peers if not (options.listen and peer.node == config.node)]
    names = HostNames()
    names.wait(address for row in rows for address in row)
    doubts = {address: doubt_about(address) for peer in config.peers for address in peer.addresses}
    found = [each for link in zip(*rows, strict=True) for each in names.warnings(link)]
    return list(dict.fromkeys([*filter(None, doubts.values()), *(why for _, at, why in found if not doubts[at])]))
