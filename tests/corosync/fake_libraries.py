"""libcpg, libquorum and libcmap in memory, with their C signatures and the faults that real daemons have shown."""

import ctypes
import itertools
import os
import threading
from collections import deque

from vsync.transport.corosync.library import LIBRARY, OK, TRY_AGAIN, Address, Libraries

NODEDOWN, PROCDOWN = 3, 5
PID = 1  #: of every process, as in containers
SPINS_AT = 250


class Handle:
    def __init__(self, callbacks):
        self.callbacks, self.events, self.dead = callbacks, deque(), False
        self.fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_SEMAPHORE)

    def push(self, *event):
        self.events.append(event)
        os.eventfd_write(self.fd, 1)


class Corosync:
    """All daemons. ``loses(sender, receiver)`` decides on each message."""

    def __init__(self, nodes):
        self.lock = threading.RLock()
        self.daemons = {node: Daemon(self, node) for node in nodes}
        self.carried = []
        self.loses = lambda sender, receiver: False
        self.ghosts = []  #: nodes in the group that have no process

    def __getitem__(self, node):
        return self.daemons[node]

    def carry(self, sender, message):
        with self.lock:
            self.carried.append((sender, message))
            for daemon in self.daemons.values():
                if daemon.member and daemon.runs.is_set() and not self.loses(sender, daemon.node):
                    daemon.member.push("deliver", None, sender, PID, message, len(message))

    def announce(self, left=(), reason=PROCDOWN, members=None):
        with self.lock:
            joined = [daemon for daemon in self.daemons.values() if daemon.member]
            members = members or [daemon.node for daemon in joined] + self.ghosts
            for daemon in joined:
                daemon.member.push("changed", None, *_list(members, 0), *_list(left, reason), None, 0)


class Daemon:
    """The libraries on one host."""

    def __init__(self, corosync, node):
        self.corosync, self.node = corosync, node
        self.libraries = Libraries(self, self, self)
        self.handles, self._numbers = {}, itertools.count(1)
        self.member = self.tracker = None
        self.admits, self.has_room, self.quorate, self.provider = OK, True, True, 1
        self.timers = {b"runtime.config.totem.token": 3650, b"runtime.config.totem.consensus": 4380}
        self.unread = []
        self.runs = threading.Event()
        self.runs.set()

    def go_on(self):
        with self.corosync.lock:
            self.runs.set()
            while self.unread:
                self.corosync.carry(self.node, self.unread.pop(0))

    def kill(self):
        with self.corosync.lock:
            self.admits, self.member, self.tracker = LIBRARY, None, None
            for handle in self.handles.values():
                handle.dead = True
                handle.push()
            self.corosync.announce([self.node], NODEDOWN)

    def set_quorate(self, quorate):
        with self.corosync.lock:
            self.quorate = quorate
            nodes = list(self.corosync.daemons)
            self.tracker.push("notify", quorate, 5, len(nodes), (ctypes.c_uint32 * len(nodes))(*nodes))

    def _initialize(self, handle, callbacks=None, provider=None):
        self.runs.wait()
        with self.corosync.lock:
            if self.admits == OK:
                _give(handle, number := next(self._numbers))
                self.handles[number] = Handle(callbacks and callbacks._obj)
                if provider:
                    _give(provider, self.provider)
            return self.admits

    def _finalize(self, handle):
        self.runs.wait()
        with self.corosync.lock:
            closed = self.handles.pop(handle.value)
            os.close(closed.fd)
            if closed is self.member:
                self.member = None
                self.corosync.announce([self.node])

    def _fd_get(self, handle, fd):
        return _give(fd, self.handles[handle.value].fd)

    def _dispatch(self, handle, how):
        with self.corosync.lock:
            own = self.handles[handle.value]
            if own.dead or not own.events:
                return LIBRARY if own.dead else TRY_AGAIN
            os.eventfd_read(own.fd)
            name, *arguments = own.events.popleft()
        getattr(own.callbacks, name)(handle, *arguments)
        return OK

    cpg_initialize = quorum_initialize = cmap_initialize = _initialize
    cpg_finalize = quorum_finalize = cmap_finalize = _finalize
    cpg_fd_get = quorum_fd_get = _fd_get
    cpg_dispatch = quorum_dispatch = _dispatch

    def cpg_local_get(self, handle, node):
        return _give(node, self.node)

    def cpg_max_atomic_msgsize_get(self, handle, size):
        return _give(size, 1_000_000)

    def cpg_join(self, handle, name):
        self.member = self.handles[handle.value]
        self.corosync.announce()
        return OK

    def cpg_mcast_joined(self, handle, guarantee, buffer, count):
        if self.handles[handle.value].dead:
            return LIBRARY
        if not self.has_room:
            return TRY_AGAIN
        message = ctypes.string_at(ctypes.c_void_p.from_buffer(buffer._obj), buffer._obj.length)
        if self.runs.is_set():
            self.corosync.carry(self.node, message)
        else:
            self.unread.append(message)
            assert len(self.unread) < SPINS_AT, "libcpg would spin now"
        return OK

    def quorum_trackstart(self, handle, flags):
        self.tracker = self.handles[handle.value]
        self.set_quorate(self.quorate)
        return OK

    def cmap_get_uint32(self, handle, key, value):
        self.runs.wait()
        return _give(value, self.timers[key])


def _give(pointer, value):
    pointer._obj.value = value
    return OK


def _list(nodes, reason):
    return (Address * len(nodes))(*((node, PID, reason) for node in nodes)), len(nodes)
