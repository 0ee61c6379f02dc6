"""One connection to the corosync daemon of this host, through libcpg, libquorum and libcmap."""

from __future__ import annotations

import contextlib
import ctypes
from collections.abc import Callable
from ctypes import CFUNCTYPE, POINTER, byref, c_char_p, c_int, c_size_t, c_uint32, c_uint64, c_void_p
from typing import Any, NamedTuple

from vsync.errors import TransportError

OK, LIBRARY, TRY_AGAIN, ACCESS, EXIST = 1, 2, 6, 11, 14  # cs_error_t
_DISPATCH_ALL, _DISPATCH_ONE_NONBLOCKING = 2, 4
_AGREED = 2
_TRACK_CURRENT_AND_CHANGES = 3
_PROCESS_ENDED = (2, 5)  # CPG_REASON_LEAVE, CPG_REASON_PROCDOWN
_TIMERS = (b"runtime.config.totem.token", b"runtime.config.totem.consensus")
_MEANINGS = {
    LIBRARY: "corosync is not running on this host: start it",
    TRY_AGAIN: "corosync is not ready",
    ACCESS: "corosync does not admit the user of this daemon: list it in a file in /etc/corosync/uidgid.d",
    EXIST: "corosync has not yet closed the previous connection",
}


class NotAdmitted(TransportError):
    """Corosync refuses the user of this process, and writes each such attempt to its log."""


class _Name(ctypes.Structure):
    _fields_ = (("length", c_uint32), ("value", ctypes.c_char * 128))


class Address(ctypes.Structure):
    """A process in a group, and why it came or left."""

    _fields_ = (("node", c_uint32), ("pid", c_uint32), ("reason", c_uint32))


class _Buffer(ctypes.Structure):
    _fields_ = (("base", c_char_p), ("length", c_size_t))


_LIST = (POINTER(Address), c_size_t)
_Deliver = CFUNCTYPE(None, c_uint64, c_void_p, c_uint32, c_uint32, c_void_p, c_size_t)
_Changed = CFUNCTYPE(None, c_uint64, c_void_p, *_LIST, *_LIST, *_LIST)
_Notify = CFUNCTYPE(None, c_uint64, c_uint32, c_uint64, c_uint32, POINTER(c_uint32))


class _GroupCallbacks(ctypes.Structure):
    _fields_ = (("deliver", _Deliver), ("changed", _Changed))


class _QuorumCallbacks(ctypes.Structure):
    _fields_ = (("notify", _Notify),)


class Libraries(NamedTuple):
    """The client libraries of corosync."""

    cpg: Any
    quorum: Any
    cmap: Any


def load() -> Libraries:
    """Raises ``TransportError`` if one is missing."""
    try:
        return Libraries(*map(ctypes.CDLL, ("libcpg.so.4", "libquorum.so.5", "libcmap.so.4")))
    except OSError as e:
        remedy = "install them (Debian: libcpg4 libquorum5 libcmap4)"
        raise TransportError(f"engine corosync needs the corosync libraries ({e}): {remedy}") from e


class Connection:
    """Node ``node`` as a member of ``group``. All methods but ``close`` raise ``TransportError``.

    The constructor, ``read_timers`` and ``close`` wait for the daemon without a limit.
    """

    def __init__(self, libraries: Libraries, group: str, node: int) -> None:
        #: readable when there is something for ``receive``, and for ``read_quorum``
        self.descriptors: list[int] = []
        self.quorate = False
        self.ring = 0  #: the number of corosync's ring
        self.nodes: list[int] = []  #: its members
        self.group: set[int] = set()  #: the nodes that have a process in the group
        self.ended: set[int] = set()  #: nodes whose last process in the group has ended; the caller takes them out
        self.silence_us = 0  #: for this time corosync carries nothing when a host dies
        self._libraries = libraries
        self._cpg, self._quorum, self._cmap = c_uint64(), c_uint64(), c_uint64()
        self._messages: list[tuple[int, bytes]] = []
        self._group_callbacks = _GroupCallbacks(_Deliver(self._delivered), _Changed(self._changed))
        self._quorum_callbacks = _QuorumCallbacks(_Notify(self._notified))
        with contextlib.ExitStack() as opened:
            self._open_group(opened, node)
            #: a larger message is sent in pieces, and libcpg waits for the daemon after each
            self.largest = _number(libraries.cpg.cpg_max_atomic_msgsize_get, self._cpg)
            self._open_quorum(opened)
            _check(libraries.cmap.cmap_initialize(byref(self._cmap)))
            opened.callback(libraries.cmap.cmap_finalize, self._cmap)
            self.read_timers()
            name = group.encode()[:128]
            _check(libraries.cpg.cpg_join(self._cpg, byref(_Name(len(name), name))))
            self._opened = opened.pop_all()

    def send(self, message: bytes) -> bool:
        """Return false if the daemon has no room now. This spins if the daemon has some 250 unread messages."""
        code = self._libraries.cpg.cpg_mcast_joined(self._cpg, _AGREED, byref(_Buffer(message, len(message))), 1)
        return _done(code)

    def receive(self, most: int) -> list[tuple[int, bytes]]:
        """Return messages with the node that sent each. Own ones come, too."""
        for _ in range(most):
            if not _done(self._libraries.cpg.cpg_dispatch(self._cpg, _DISPATCH_ONE_NONBLOCKING)):
                break
        messages, self._messages = self._messages, []
        return messages

    def read_quorum(self) -> None:
        """Update ``quorate``, ``ring`` and ``nodes``."""
        _done(self._libraries.quorum.quorum_dispatch(self._quorum, _DISPATCH_ALL))

    def read_timers(self) -> None:
        """Update ``silence_us``. It has a handle of its own, so another thread may send and receive meanwhile."""
        get = self._libraries.cmap.cmap_get_uint32
        self.silence_us = 1000 * sum(_number(get, self._cmap, key) for key in _TIMERS)

    def close(self) -> None:
        """Leave the group."""
        self._opened.close()

    def _open_group(self, opened: contextlib.ExitStack, node: int) -> None:
        cpg = self._libraries.cpg
        _check(cpg.cpg_initialize(byref(self._cpg), byref(self._group_callbacks)))
        opened.callback(cpg.cpg_finalize, self._cpg)
        self.descriptors.append(_number(cpg.cpg_fd_get, self._cpg))
        # No address tells hosts apart here. Without this, two hosts could both vote as one node.
        if (local := _number(cpg.cpg_local_get, self._cpg)) != node:
            remedy = "set the id of each [[nodes]] entry to its nodeid in corosync.conf"
            raise TransportError(f"this host is node {local} for corosync, but node {node} for vsync: {remedy}")

    def _open_quorum(self, opened: contextlib.ExitStack) -> None:
        quorum, provider = self._libraries.quorum, c_int()
        _check(quorum.quorum_initialize(byref(self._quorum), byref(self._quorum_callbacks), byref(provider)))
        opened.callback(quorum.quorum_finalize, self._quorum)
        self.descriptors.append(_number(quorum.quorum_fd_get, self._quorum))
        if provider.value:
            _check(quorum.quorum_trackstart(self._quorum, _TRACK_CURRENT_AND_CHANGES))
            self.read_quorum()
        else:
            self.quorate = True  # this corosync counts no votes

    def _delivered(self, handle: int, group: int, node: int, pid: int, data: int, size: int) -> None:
        self._messages.append((node, ctypes.string_at(data, size)))

    def _changed(self, handle: int, group: int, members: Any, count: int, left: Any, gone: int, *_: Any) -> None:
        """Only the end of a process counts. When hosts are lost, corosync may name the wrong ones."""
        self.group = {each.node for each in members[:count]}
        self.ended |= {each.node for each in left[:gone] if each.reason in _PROCESS_ENDED}
        self.ended -= self.group

    def _notified(self, handle: int, quorate: int, ring: int, count: int, nodes: Any) -> None:
        self.quorate, self.ring, self.nodes = bool(quorate), ring, sorted(nodes[:count])


def _number(function: Callable[..., int], *arguments: Any) -> int:
    value = c_uint32()
    _check(function(*arguments, byref(value)))
    return value.value


def _done(code: int) -> bool:
    if code != TRY_AGAIN:
        _check(code)
    return code == OK


def _check(code: int) -> None:
    if code != OK:
        kind = NotAdmitted if code == ACCESS else TransportError
        raise kind(_MEANINGS.get(code, f"the connection to corosync failed with corosync error {code}"))
