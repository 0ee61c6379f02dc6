"""The API for programs: a session with a node, which shows the cluster and lets the program join process groups.

``vsync.connect()`` opens one with the local daemon; ``vsync.Node`` offers the same for a node in this process. All
objects may be used from several threads. ``vsync.client.events`` has what is read from the streams.
"""

from __future__ import annotations

import contextlib
import os
import threading
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from queue import SimpleQueue
from typing import Any, Literal, Protocol, Self, runtime_checkable

from vsync.client.events import ClusterView
from vsync.client.group import Group
from vsync.client.list_changes import change_list
from vsync.client.redial import Redial, ThreadRedial
from vsync.client.session_groups import FINISH_S, SessionGroups, explained, join_timed_out
from vsync.client.watch import GroupWatch
from vsync.errors import ForkedProcess, NotConnected, RequestFailed, VsyncError
from vsync.helpers.forked import close_in_child
from vsync.helpers.timeouts import countdown
from vsync.ipc.channel import Channel
from vsync.ipc.reply import Reply
from vsync.ipc.socket_channel import connect as connect_channel
from vsync.ipc.socket_channel import program_name, url_of

__all__ = ["Client", "connect"]

_RECORD_S = 60.0
_CALL_S = 30.0  # only a stopped daemon takes this long
_Nodes = Iterable[str | int]


@runtime_checkable
class _Embedded(Protocol):
    def channel(self, name: str = ...) -> Channel: ...


def connect(url: str | os.PathLike[str] | _Embedded | None = None, name: str | None = None) -> Client:
    """Open a session with the daemon at ``url`` (default: $VSYNC_URL, else unix:///run/vsync/vsyncd.sock).

    ``name`` is what operators see of this program. Raises ``NotConnected``, which names the URL and the remedy.
    An embedded ``Node`` can stand in place of the URL.
    """
    if isinstance(url, _Embedded):
        return Client(url.channel(name or program_name()))
    client = Client(connect_channel(url, name))
    client.redial = ThreadRedial(url_of(url), name, client.channel)
    return client


def _view_args(nodes: _Nodes, off: _Nodes, after: int | None, timeout: float) -> dict[str, Any]:
    if isinstance(nodes, str | bytes) or isinstance(off, str | bytes):
        raise TypeError("nodes and off are lists of names or ids, as in ['a', 'b']")
    if not 0 < timeout <= 3600:
        raise RequestFailed("invalid", "the timeout must be more than 0 and at most an hour")
    return {"nodes": list(nodes), "off": list(off), "after": after, "wait_ms": max(round(timeout * 1000), 1)}


class Client:
    """A session with a node. ``channel`` is the session itself, for other services' libraries."""

    def __init__(self, channel: Channel, *, owned: bool = False) -> None:
        """``owned``: the session belongs to the one group that is joined or watched with it, and ends with it."""
        self.channel = channel
        self.redial: Redial | None = None  # for replicas, which outlive the session
        self._owned = owned
        self._lock = threading.RLock()  # a signal handler may close the session
        self._watching = False
        self._last_view: ClusterView | None = None
        self._watchers: list[SimpleQueue[ClusterView | NotConnected]] = []
        self._over: str | None = None  #: why the session has ended
        self._forked = False
        self._groups = SessionGroups(channel, self.close) if owned else SessionGroups(channel)
        channel.on_push("node", self._on_node)
        close_in_child(self._on_fork)
        channel.on_close(self._on_close)

    @property
    def node(self) -> str:
        """The name of the node this session is with."""
        return str(self.channel.welcome["node"]["name"])

    @property
    def cluster(self) -> str:
        """The cluster's name."""
        return str(self.channel.welcome["cluster"])

    def status(self, *, brief: bool = False) -> dict[str, Any]:
        """Return the status of the node, its ring and its services. Raises ``NotConnected``, ``TimeoutError``.

        It has as many groups as fit into a reply, or a few if ``brief``. ``more_groups``: some are missing.
        """
        status: dict[str, Any] = self.channel.call("node", "status", {"brief": brief}, _CALL_S)
        return status

    def members(self) -> list[dict[str, Any]]:
        """Return one row for every configured node: id, name, address, votes, state, whether it is a member."""
        rows: list[dict[str, Any]] = self.channel.call("node", "members", {}, _CALL_S)
        return rows

    def groups(self) -> dict[str, list[dict[str, Any]]]:
        """Return every named group that this user may watch, with its processes."""
        try:
            page = self.channel.call("group", "ls", {}, _CALL_S)
        except RequestFailed as error:
            if error.code != "invalid":  # an older daemon wants the name of a group with every verb
                raise
            return dict(self.channel.call("node", "groups", {}, _CALL_S))
        groups = dict(page["groups"])
        while page["more"]:
            page = self.channel.call("group", "ls", {"after": max(page["groups"])}, _CALL_S)
            groups |= page["groups"]
        return groups

    def record(self) -> dict[str, Any]:
        """Write the flight recording of the node. Return ``{"path", "bytes"}`` of the file on the node's host.

        Raises ``RequestFailed`` with code ``off`` or ``failed``.
        """
        written: dict[str, Any] = self.channel.call("node", "record", {}, _RECORD_S)
        return written

    def bootstrap(self, override: bool = False) -> bool:
        """Decide, as the operator, that no other part of the cluster is alive. Return false if the view is primary
        already.

        Without ``override``: nodes that have never been in this cluster may vote, so that a new cluster can begin
        before all of its nodes are there. A majority is still needed.

        With ``override``: the next view is primary whatever the votes. That is safe only if every node outside it
        is off, and stays off until it can join.

        Raises ``RequestFailed`` if this user may not do it, the node has been in a primary view already, or it has
        no view yet.
        """
        answer = self.channel.call("node", "bootstrap", {"override": bool(override)}, _CALL_S)
        return bool(answer["needed"])

    def nodes(self) -> dict[str, Any]:
        """Return the nodes of the cluster: ``version``, ``nodes`` (id, name, addresses, votes, since, state)."""
        listing: dict[str, Any] = self.channel.call("nodes", "ls", {}, _CALL_S)
        return listing

    def change_nodes(
        self,
        kind: Literal["add", "remove", "replace", "set"],
        node: str | int | None = None,
        *,
        name: str = "",
        addresses: Sequence[str] = (),
        votes: int | None = None,
        timeout: float = _CALL_S,
    ) -> dict[str, Any]:
        """Change which nodes belong to the cluster (``docs/nodes.md``). Return the new node list, as ``nodes``
        does.

        ``node``: id or name; a new node gets the next id. Raises ``TimeoutError`` if the change is not in force in
        time, and ``RequestFailed`` with one of these codes:

        * ``invalid``: the text says why, and what to do instead
        * ``busy``, ``overtaken``, ``lost``: names or addresses of nodes have changed meanwhile, or other changes
          took all the time. The call waits for changes that the cluster makes by itself
        * ``no_quorum``, ``denied``
        """
        args = {"node": node, "name": name, "addresses": list(addresses), "votes": votes}
        return change_list(self.channel, kind, args, timeout)

    def add_link(self, addresses: Mapping[str, str], timeout: float = _CALL_S) -> dict[str, Any]:
        """Give every node one more address; ``addresses`` has them by name. Otherwise as ``change_nodes``."""
        return change_list(self.channel, "add_link", {"addresses": dict(addresses)}, timeout)

    def remove_link(self, timeout: float = _CALL_S) -> dict[str, Any]:
        """Take the last address from every node, even if no other link works. Otherwise as ``change_nodes``."""
        return change_list(self.channel, "remove_link", {}, timeout)

    def end_probation(self, node: str | int) -> dict[str, Any]:
        """End the probation of a node, by name or id. It joins as soon as it answers all members in time.

        Return ``node``, ``symptom``, ``failures``, and the ``probation_us`` that remained. Raises ``RequestFailed``
        with the code ``invalid`` if the node is not on probation, ``no_quorum`` outside the primary view,
        ``denied``, or ``unknown_verb`` if the daemon is too old.
        """
        return dict(self.channel.call("nodes", "end_probation", {"node": node}, _CALL_S))

    def settings(self) -> dict[str, Any]:
        """Return the settings that all nodes have alike.

        ``settings`` has their values by key (``"timing.lease_ms"``). ``agreed`` is false until all nodes have been
        members at once. ``differ`` lists which node's file says otherwise.
        """
        listing: dict[str, Any] = self.channel.call("nodes", "settings", {}, _CALL_S)
        return listing

    def change_settings(self, values: Mapping[str, Any], *, timeout: float = _CALL_S) -> dict[str, Any]:
        """Change settings for all nodes, by key. Return what ``settings`` does. Raises as ``change_nodes``."""
        return change_list(self.channel, "configure", {"settings": dict(values)}, timeout)

    def word(self) -> dict[str, Any]:
        """Return who is to be a member under policy ``manual`` (``docs/manual-membership.md``).

        ``word`` is its number. ``named``, ``away`` and ``not_named`` are names of nodes. ``primary`` and ``why``
        are the quorum result. Raises ``RequestFailed`` under another policy, and before the first view.
        """
        return dict(self.channel.call("nodes", "word", {}, _CALL_S))

    def set_view(
        self, nodes: _Nodes, *, off: _Nodes = (), after: int | None = None, timeout: float = 10.0
    ) -> dict[str, Any]:
        """Make exactly these nodes the members, by name or id. Return what ``word`` does, when that is in force.

        ``off``: the caller vouches that these nodes are switched off. If one runs, a lock can have two holders.
        ``after``: refuse unless this is the number of the last word. Raises ``RequestFailed`` with the code
        ``invalid``, ``no_quorum``, ``overtaken``, ``busy``, ``denied`` or ``timeout``.
        """
        return dict(
            self.channel.call("nodes", "set_view", _view_args(nodes, off, after, timeout), timeout + _CALL_S)
        )

    async def word_async(self) -> dict[str, Any]:
        """``word`` for asyncio."""
        return await self._call_async("word", {}, _CALL_S)

    async def set_view_async(
        self, nodes: _Nodes, *, off: _Nodes = (), after: int | None = None, timeout: float = 10.0
    ) -> dict[str, Any]:
        """``set_view`` for asyncio. A cancelled command goes on until its timeout or ``close``."""
        return await self._call_async("set_view", _view_args(nodes, off, after, timeout), timeout + _CALL_S)

    async def _call_async(self, verb: str, args: Mapping[str, Any], seconds: float) -> dict[str, Any]:
        import asyncio  # other programs start faster without it

        return dict(await asyncio.wait_for(asyncio.wrap_future(self.channel.start("nodes", verb, args)), seconds))

    def views(self) -> Iterator[ClusterView]:
        """Return the views of the cluster: the current one first, as soon as there is one, then every change.

        The iterator raises ``NotConnected`` when the session ends.
        """
        queue: SimpleQueue[ClusterView | NotConnected] = SimpleQueue()
        self._check_fork()
        with self._lock:
            if self._over is not None:
                raise NotConnected(self._over)
            first = not self._watching
            self._watching = True
            self._watchers.append(queue)
            if self._last_view is not None:
                queue.put(self._last_view)
        if first:
            self.channel.call("node", "watch", {}, _CALL_S)
        return self._iterate(queue)

    def join(
        self,
        group: str,
        data: bytes | str | None = None,
        *,
        permissions: int | None = None,
        timeout: float | None = None,
    ) -> Group:
        """Join a named group (1..128 bytes). The first event of its stream is the view that contains this program.

        All members and watchers see ``data``, up to 1024 bytes, as ``Process.data``. Text becomes UTF-8.

        With ``permissions`` such as ``0o660`` a new group belongs to this user, like a file. A group that exists
        must have these already. Without them a new group is open to all users.

        Raises ``NotConnected``, and ``RequestFailed`` with code ``exists`` if this session is a member already:
        open another session for a second membership. Other codes are ``denied`` and ``too_many``.
        Raises ``TimeoutError`` after ``timeout`` seconds. A join that times out or is interrupted is undone.
        """
        groups, channel = self._groups, self.channel
        joined, reply = groups.new_group(Group, group), Reply()
        request, is_sent = None, False
        try:
            rest, gone = countdown(timeout), groups.pending_leave(group)
            if gone is not None and not self._forked and not channel.wait_for(gone, rest()):
                raise join_timed_out(group, timeout)
            request = groups.join(joined, data, permissions)
            channel.request("group", *request, reply.settle)
            is_sent = True
            if not channel.wait_for(reply, rest()):
                raise join_timed_out(group, timeout)
            if reply.error is not None:
                raise explained(reply.error, request[0])
        except BaseException:
            if request is None or reply.error is not None or self._owned:
                groups.forget(joined)
            else:
                groups.undo_join(joined, reply, None if is_sent else request)
            raise
        joined.permissions = reply.result.get("permissions")
        return joined

    def watch(self, group: str) -> GroupWatch:
        """Return the views of a group without joining it: the current one first, even if it has no members.

        Its members do not notice that. Raises ``NotConnected``, ``RequestFailed``.
        """
        watch, request = self._groups.watch(GroupWatch, group)
        try:
            self._call_group(*request)
        except BaseException:
            watch.close()
            raise
        return watch

    def close(self) -> None:
        """End the session: groups are left, replicas end, iterators raise ``NotConnected``. Idempotent.

        Messages that were sent go to the node first. If that fails, and no call has raised it yet, the session ends
        and this one raises ``NotConnected``.
        """
        try:
            self.finish_sending()
        finally:
            self.channel.close()
            if self.redial is not None:
                self.redial.close()

    def finish_sending(self) -> bool:
        """Wait until the node has what was sent, and raise as ``close``. Return whether anything was sent."""
        limit = time.monotonic() + FINISH_S
        buffers = self._groups.send_buffers()
        for buffer in buffers:
            buffer.finish(max(limit - time.monotonic(), 0))
        return any(buffer.used for buffer in buffers)

    def forget(self, group: Group) -> None:
        """A group was left, or could not be joined. A session that was made for it ends, too."""
        self._groups.forget(group)

    def _call_group(self, verb: str, args: Mapping[str, Any]) -> None:
        try:
            self.channel.call("group", verb, args)
        except RequestFailed as error:
            raise explained(error, verb) from None

    def _iterate(self, queue: SimpleQueue[ClusterView | NotConnected]) -> Iterator[ClusterView]:
        try:
            while True:
                self._check_fork()
                item = queue.get()
                if isinstance(item, NotConnected):
                    raise item
                yield item
        finally:
            with self._lock:
                if queue in self._watchers:
                    self._watchers.remove(queue)

    def _on_node(self, kind: str, data: Mapping[str, Any]) -> None:
        if kind == "view":
            view = ClusterView.from_dict(data)
            with self._lock:
                self._last_view = view
                for queue in self._watchers:
                    queue.put(view)

    def _on_close(self, reason: str) -> None:
        with self._lock:
            self._over = reason
            for queue in self._watchers:
                queue.put(NotConnected(reason))

    def _on_fork(self) -> None:
        self._forked, self._lock = True, threading.RLock()  # a thread of the parent may have held it

    def _check_fork(self) -> None:
        if self._forked:
            raise ForkedProcess(f"these views are for the process that connected; connect again in {os.getpid()}")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object = None, *_: object) -> None:
        with contextlib.suppress(*([VsyncError] if kind else [])):
            self.close()
