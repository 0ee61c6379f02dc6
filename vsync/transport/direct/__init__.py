"""The direct path of the ``zmq`` transport: small frames of a working ring travel as datagrams.

libzmq passes each frame through its I/O thread at both ends, which triples the wake-ups of a hop. A datagram goes
from one node's thread straight to the other's. TCP carries all other frames, and these too whenever the direct path
is not proven, so the cluster never depends on UDP. See ``docs/design/networks.md``.
"""
