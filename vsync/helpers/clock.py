"""The one place that reads clocks.

The ring's time is CLOCK_BOOTTIME in microseconds. It also runs while the machine is suspended, so that a lease ends
even if a laptop is closed. And the processes of a host read the same value, so a deadline can be shared as an
absolute number. Only in a time namespace or a sandbox it is another one (``vsync.ipc.lease_page``).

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
        with open("/proc/sys/kernel/random/boot_id", "rb") as file:
            kernel = file.read()
        namespace = os.readlink(_NAMESPACE) if os.path.lexists(_NAMESPACE) else b""
    except OSError:
        return 0
    return int.from_bytes(sha256(kernel + namespace).digest()[:8], "little")


def wall_us() -> int:
    """Return microseconds since 1970. Only for numbers that must be new (incarnations), never for timers."""
    return time.time_ns() // 1_000


def first_ring_seq() -> int:
    """Return where the ring sequence starts on a node without a record: seconds since 2024.

    So a node that lost its disk does not use ring ids again, nor the fencing tokens that contain them.
    """
    return max(1, wall_us() // 1_000_000 - EPOCH_2024_S)
