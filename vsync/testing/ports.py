"""Ports of the loopback for tests that run side by side."""

from __future__ import annotations

import contextlib
import fcntl
import functools
import itertools
import os
import random
import socket
from collections import deque

from vsync.errors import VsyncError

#: Below the range from which the kernel takes the ports of outgoing connections: a node that is down must find its
#: port free when it comes back.
PORTS = range(20_000, 32_000, 2)
RESERVED = 600  #: A process keeps this many of its newest ports from other processes.
_reserved: deque[int] = deque()


class ClusterError(VsyncError):
    """A test cluster did not reach the expected state, or cannot carry out the requested action.

    If the cluster failed to settle, the message includes the last lines of the nodes' logs.
    """


def free_ports(count: int) -> list[int]:
    """Return ports that are free for TCP and UDP, as is the next port after each. Raises ``ClusterError`` if there
    are not enough.

    A port that is not bound yet, or whose node is down, looks free. So the ports are also reserved against all
    other callers of this function, by a lock on one byte of a file each. The locks end with the process.
    """
    found: list[int] = []
    for port in random.sample(PORTS, len(PORTS)):
        if len(found) == count:
            return found
        if port in _reserved:
            continue
        with contextlib.ExitStack() as probes, contextlib.suppress(OSError):
            _lock(port, fcntl.LOCK_EX | fcntl.LOCK_NB)
            _reserved.append(port)
            if len(_reserved) > RESERVED:
                _lock(_reserved.popleft(), fcntl.LOCK_UN)
            for kind, each in itertools.product((socket.SOCK_STREAM, socket.SOCK_DGRAM), (port, port + 1)):
                probes.enter_context(socket.socket(type=kind)).bind(("127.0.0.1", each))
            found.append(port)
    raise ClusterError(f"there are no {count} free ports on 127.0.0.1")


def _lock(port: int, operation: int) -> None:
    if (descriptor := _lock_file()) is not None:
        fcntl.lockf(descriptor, operation, 1, port)


@functools.cache
def _lock_file() -> int | None:
    """The path does not follow ``TMPDIR``, as ports do not. Without the file nothing is reserved."""
    try:
        return os.open(f"/tmp/vsync-ports-{os.getuid()}", os.O_CREAT | os.O_WRONLY | os.O_NOFOLLOW, 0o600)
    except OSError:
        return None
