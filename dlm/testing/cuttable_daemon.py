"""``vsyncd`` with a network that a test can cut without root: ``python -m … CUTS RING ARGUMENT…``.

The file CUTS has one byte for each node id. While it is not 0, all frames to that node vanish. Ring numbers begin
above RING.
"""

from __future__ import annotations

import mmap
import sys
from typing import Any

from vsync import daemon
from vsync.helpers.clock import first_ring_seq
from vsync.runtime import thread
from vsync.transport.direct.paths import DirectPaths
from vsync.transport.zmq import ZmqTransport


def main() -> int:
    """Run the daemon. Return its exit code."""
    with open(sys.argv[1], "rb") as file:
        cuts = mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ)
    put, put_datagram = ZmqTransport._put, DirectPaths._put

    def put_unless_cut(self: ZmqTransport, node: int, link: int, wire: bytes) -> bool:
        return any(cuts[node : node + 1]) or put(self, node, link, wire)

    def put_datagram_unless_cut(self: DirectPaths, path: Any, datagram: bytes) -> bool:
        node = path.remote.node
        return any(cuts[node : node + 1]) or put_datagram(self, path, datagram)

    ZmqTransport._put = put_unless_cut  # type: ignore[method-assign]
    DirectPaths._put = put_datagram_unless_cut  # type: ignore[method-assign]
    start_seq = int(sys.argv[2])
    thread.first_ring_seq = lambda: max(first_ring_seq(), start_seq)  # type: ignore[attr-defined]
    return daemon.main(sys.argv[3:])


if __name__ == "__main__":
    sys.exit(main())
