"""Opens the transport that a configuration names. Only that one is imported."""

from __future__ import annotations

from vsync.errors import ConfigError
from vsync.transport import Transport
from vsync.transport.config import TRANSPORTS, TransportConfig, check_addresses
from vsync.types.views import ClusterConfig


def open_transport(config: ClusterConfig, options: TransportConfig, incarnation: int) -> Transport:
    """Return the transport of node ``config.node``. Raises ``ConfigError``, ``TransportError``."""
    check_addresses(config, options)
    if options.kind == "zmq":
        from vsync.transport.zmq import ZmqTransport

        return ZmqTransport(config, options)
    if options.kind == "udp":
        from vsync.transport.udp import UdpTransport

        return UdpTransport(config, options, incarnation)
    if options.kind == "corosync":
        from vsync.transport.corosync.transport import CorosyncTransport

        return CorosyncTransport(config, options)
    raise ConfigError(f"transport {options.kind!r} is not one of {', '.join(TRANSPORTS)}")
