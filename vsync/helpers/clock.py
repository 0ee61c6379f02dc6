"""The one place that reads clocks.

The ring's time is CLOCK_BOOTTIME in microseconds. It also runs while the machine is suspended, so that a lease ends
even if a laptop is closed. And the processes of a host read the same value, so a deadline can be shared as an
absolute number. It differs only in a sandbox, or a time namespace with offsets (``vsync.ipc.lease_page``).

On macOS the clock that runs during sleep is CLOCK_MONOTONIC_RAW (``mach_continuous_time``). Other systems may use
the same names for clocks that stop, so they are refused.
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable

from vsync.errors import ConfigError
from vsync.helpers.cpython import sha256

EPOCH_2024_S = 1_704_067_200  #: 2024-01-01T00:00:00Z in seconds since 1970

_CLOCKS = {"linux": "CLOCK_BOOTTIME", "darwin": "CLOCK_MONOTONIC_RAW"}
_NAMESPACE = b"/proc/self/ns/time"  #: missing if the kernel has no time namespaces
_HOST_NAMESPACE = b"time:[4026531834]"  #: the kernel gives the initial namespace a fixed number


def _refuse(_: int) -> int:
    raise ConfigError(
        f"leases need a clock that runs while the machine sleeps, and none is known on {sys.platform}; "
        "use Linux or macOS"
    )


# Looked up once, because every use of a lock reads the clock.
_BOOT: int = getattr(time, _CLOCKS.get(sys.platform, ""), -1)
_read_ns: Callable[[int], int] = time.clock_gettime_ns if _BOOT >= 0 else _refuse


def boot_us() -> int:
    """Return microseconds since boot, time in suspend included. Raises ``ConfigError`` without such a clock."""
    return _read_ns(_BOOT) // 1_000


def clock_id() -> int:
    """Return 64 bits that are equal for processes of one kernel and one time namespace; 0 if that is not known."""
    try:
        return _id_in(os.readlink(_NAMESPACE) if os.path.lexists(_NAMESPACE) else b"")
    except OSError:
        return 0


def host_clock_id() -> int:
    """Return the ``clock_id`` of the host if this process's time namespace has no offsets, and otherwise 0.

    Docker gives every container such a namespace. Offsets are relative to the host, even in nested namespaces, and
    cannot change once a process is inside.
    """
    try:
        with open("/proc/self/timens_offsets", "rb") as file:
            offsets = {number for line in file for number in line.split()[1:]}
        # That file describes the namespace of future children, which differs from ours after ``unshare``.
        are_ours = os.readlink(_NAMESPACE) == os.readlink(_NAMESPACE + b"_for_children")
        return _id_in(_HOST_NAMESPACE) if are_ours and offsets == {b"0"} else 0
    except OSError:
        return 0


def _id_in(namespace: bytes) -> int:
    with open("/proc/sys/kernel/random/boot_id", "rb") as file:
        return int.from_bytes(sha256(file.read() + namespace).digest()[:8], "little")


def wall_us() -> int:
    """Return microseconds since 1970. Only for numbers that must be new (incarnations), never for timers."""
    return time.time_ns() // 1_000


def first_ring_seq() -> int:
    """Return where the ring sequence starts on a node without a record: seconds since 2024.

    So a node that lost its disk does not use ring ids again, nor the fencing tokens that contain them.
    """
    return max(1, wall_us() // 1_000_000 - EPOCH_2024_S)
