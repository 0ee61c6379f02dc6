"""Asks the local network who else has an IPv4 address of this host, with the ARP probe of RFC 5227."""

from __future__ import annotations

import contextlib
import socket
import struct
import time

WAIT_S = 0.3
_ARP, _IPV4, _ETHERNET, _REQUEST = 0x0806, 0x0800, 1, 1
_PACKET = struct.Struct("!HHBBH6s4s6s4s")


def claimants(interface: str, address: str) -> set[str]:
    """Return the hardware addresses that answer. Without ``CAP_NET_RAW`` there are none.

    The probe has no sender address, so it changes no neighbour's cache.
    """
    found, wanted = set(), socket.inet_aton(address)
    with contextlib.suppress(OSError), socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM) as link:
        link.bind((interface, _ARP))
        link.settimeout(WAIT_S)
        probe = _PACKET.pack(_ETHERNET, _IPV4, 6, 4, _REQUEST, link.getsockname()[4], bytes(4), bytes(6), wanted)
        link.sendto(probe, (interface, _ARP, 0, 0, b"\xff" * 6))
        end = time.monotonic() + WAIT_S
        while (left := end - time.monotonic()) > 0:
            link.settimeout(left)
            packet = link.recv(_PACKET.size)
            if len(packet) == _PACKET.size:
                hardware, sender = _PACKET.unpack(packet)[5:7]
                if sender == wanted:
                    found.add(hardware.hex(":"))
    return found
