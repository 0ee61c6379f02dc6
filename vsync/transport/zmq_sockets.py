"""The options of the ZeroMQ sockets between nodes, and their descriptors. ``vsync.transport.zmq`` says why."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Container
from socket import AF_INET, AF_INET6, SOCK_STREAM, socket

import zmq

from vsync.transport import MAX_FRAME

_SEND_QUEUE = 512  # frames per peer and link
_RECEIVE_QUEUE = 2048  # frames per connection
_LINK_MS = 1500  # a connection that is silent for this time is closed and made again
_HEARTBEATS = {zmq.HEARTBEAT_IVL: _LINK_MS // 3, zmq.HEARTBEAT_TIMEOUT: _LINK_MS}
# The receiving end leaves silent connections to the kernel (times in seconds). If libzmq had to send a heartbeat
# on a connection whose queue is full and whose peer has closed it, it would abort the process.
_KEEPALIVE = {zmq.TCP_KEEPALIVE: 1, zmq.TCP_KEEPALIVE_IDLE: 2, zmq.TCP_KEEPALIVE_INTVL: 1, zmq.TCP_KEEPALIVE_CNT: 2}


def open_socket(context: zmq.Context[zmq.Socket[bytes]], kind: int) -> zmq.Socket[bytes]:
    """Return a PUSH or a PULL socket."""
    new = context.socket(kind)
    options = {
        zmq.LINGER: 0,
        zmq.SNDHWM: _SEND_QUEUE,
        zmq.RCVHWM: _RECEIVE_QUEUE,
        zmq.MAXMSGSIZE: MAX_FRAME,
        zmq.IPV6: 1,
        zmq.IMMEDIATE: 1,
        zmq.RECONNECT_IVL: 10,
        zmq.RECONNECT_IVL_MAX: 200,
        zmq.CONNECT_TIMEOUT: _LINK_MS,
        zmq.HANDSHAKE_IVL: _LINK_MS,
        zmq.TCP_MAXRT: _LINK_MS,
    }
    for option, value in (options | (_HEARTBEATS if kind == zmq.PUSH else _KEEPALIVE)).items():
        new.setsockopt(option, value)
    return new


def descriptor_of(sock: zmq.Socket[bytes]) -> int:
    """Return the descriptor that becomes readable when the socket has news."""
    fd = sock.getsockopt(zmq.FD)
    assert isinstance(fd, int)
    return fd


def close_tcp_ports(ports: Container[int]) -> None:
    """Close every TCP socket of this process that has one of these local ports, without the help of libzmq."""
    for fd in map(int, os.listdir("/proc/self/fd")):
        with contextlib.suppress(OSError):  # it is no socket
            sock = socket(fileno=fd)
            tcp = sock.type == SOCK_STREAM and sock.family in (AF_INET, AF_INET6)
            own = tcp and sock.getsockname()[1] in ports
            sock.detach()
            if own:
                os.close(fd)
