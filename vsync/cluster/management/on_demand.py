"""Connects a node with its management, and loads that only when it is needed: TLS takes time and memory."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any

from vsync.cluster.keystore.folder import Folder
from vsync.cluster.management.own_node import OwnNode
from vsync.core.core import Core
from vsync.errors import NotConnected, RequestFailed, VsyncError
from vsync.ipc.local import LocalChannel, LocalHost
from vsync.ipc.remote.key_watch import StoredLists
from vsync.ipc.reply import run_blocking
from vsync.quorum.due_votes import still_due
from vsync.transport.config import TransportConfig
from vsync.transport.redundant import RedundantLinks
from vsync.types.node_list import NodeList
from vsync.types.status.node import KeyStoreStatus
from vsync.types.status.problem import Problem
from vsync.types.views import View

if TYPE_CHECKING:
    from vsync.cluster.management.manager import Management


MOST_COMMANDS = 16  #: at a time; each has a thread
MANAGED = "a managed cluster reads its keys from the key store, not from files; change them with vsync keys rotate"

Reply = Callable[[bool, Mapping[str, Any]], None]


def attach(
    core: Core, loop: LocalHost, links: RedundantLinks, options: TransportConfig, folder: Folder | None
) -> OnDemand:
    """Give a node its management, before its thread starts. Raises ``VsyncError``."""
    transport = {"transport": options.kind, "mtu": options.mtu}
    node = OwnNode(core, links, loop.post, partial(LocalChannel, loop, "key store"), options.listen, transport)
    management, io_status, reload_keys = OnDemand(node, folder), core.io_status, core.reload_keys

    def manage(session: int, rid: int, verb: str, args: Mapping[str, Any]) -> None:
        def reply(ok: bool, data: Mapping[str, Any]) -> None:
            loop.post(partial(loop.session_reply, session, rid, ok, data))

        management.command(verb, args, core.sessions[session].uid, reply)

    def reload_unless_managed(force: bool) -> None:
        if management.lists.managed:
            raise RequestFailed("managed", MANAGED)
        reload_keys(force)

    core.nodes.on_view, core.node.manage, core.reload_keys = management.view, manage, reload_unless_managed
    links.refusals.is_managed = lambda: management.lists.managed
    core.io_status = lambda: {**io_status(), **management.status()}
    return management


class OnDemand:
    """The ring's thread calls the methods. Raises ``VsyncError`` if the key store cannot be read."""

    def __init__(self, node: OwnNode, folder: Folder | None) -> None:
        self.lists = StoredLists(folder is not None and folder.exists())  #: for the port of remote clients
        self._node, self._folder = node, folder
        self._management: Management | None = None
        self._lock = threading.Lock()
        self._commands = threading.Semaphore(MOST_COMMANDS)
        self._following = self._closed = False
        self._problem: Problem | None = None
        self._seen: tuple[View, NodeList] | None = None
        if self.lists.managed:
            self._load()

    def view(self, view: View, node_list: NodeList) -> None:
        """A regular view has been installed."""
        self._seen = view, node_list
        if self._management is not None:
            self._management.duties.observe(view, node_list)
        self.lists.view(view.primary, node_list.key_store if node_list.is_managed else b"")
        if not self._following and (self.lists.managed or node_list.key_store) and self._node.keys.key:
            self._following = True
            threading.Thread(target=self._follow, name="vsync-key-store", daemon=True).start()
        elif self._management is not None:
            self._management.follower.wake()

    def command(self, verb: str, args: Mapping[str, Any], uid: int, reply: Reply) -> None:
        """Begin an operator's command. Another thread calls ``reply``. Raises ``RequestFailed``."""
        if self._node.transport["transport"] == "corosync":
            raise RequestFailed(
                "not_managed", "a cluster with engine corosync cannot be managed: its nodes and keys stay in files"
            )
        if self._node.keys.key is None:
            raise RequestFailed("not_managed", "this cluster has no key; create one with vsync keygen first")
        if not self._commands.acquire(blocking=False):
            raise RequestFailed("busy", "too many commands are in progress: repeat this one later")
        threading.Thread(target=self._run, args=(verb, args, uid, reply), name="vsync-command", daemon=True).start()

    def status(self) -> dict[str, KeyStoreStatus]:
        """Return its part of the node's status; nothing for a node that has its keys from files."""
        if not self.lists.managed:
            return {}
        management = self._management
        store = management.local.present if management else None
        problem = management.follower.problem if management else self._problem
        status: KeyStoreStatus = {
            "serial": store.serial if store else 0,
            "present": False,
            "changing_key": bool(store and store.changes_key),
            "votes_due": [],
            "votes_settled": False,
            "trouble": problem.text(managed=True) if problem else "",
            "problem": problem.row(managed=True) if problem else None,
            "join_ports": management.lookout.rows(str(self._seen[0].id)) if management and self._seen else [],
        }
        standbys: list[int] = []
        awaits_votes = True
        if management is not None and store is not None and self._seen is not None:
            view, node_list = self._seen
            standing = self._node.standing_on_ring()._replace(node_list=node_list)
            is_pending, awaits_votes, standbys = management.duties.report(standing, store)
            due = [each.node for each in still_due(node_list, store.due) if each.gets > each.has]
            status["present"] = view.primary and node_list.key_store == store.digest
            status["votes_due"] = [node for node in due if node not in standbys]
            status["votes_settled"] = not is_pending
        if management and (conflicts := management.board.rows()):
            status["conflicts"] = conflicts
        if autopilot := store and store.autopilot:
            status["autopilot"] = {
                "admits": autopilot.secret is not None,
                "expect": autopilot.expect,
                "remove_after_ms": autopilot.remove_after_ms,
                "voters": autopilot.voters,
                "standbys": standbys,
                "awaits_votes": awaits_votes,
            }
        return {"key_store": status}

    def close(self) -> None:
        """The node has ended."""
        with self._lock:
            self._closed = True
            if self._management is not None:
                self._management.close()

    def _load(self) -> Management:
        from vsync.cluster.management.autopilot.environment import Runtime
        from vsync.cluster.management.manager import Management

        with self._lock:
            if self._closed:
                raise NotConnected("the node has stopped")
            if self._management is None:
                self._management = Management(self._node, self._folder, self.lists, Runtime())
            return self._management

    def _follow(self) -> None:
        try:
            self._load().start()
        except VsyncError as e:
            self._problem = Problem.of(e, "key_store_stuck")

    def _run(self, verb: str, args: Mapping[str, Any], uid: int, reply: Reply) -> None:
        result: Mapping[str, Any] = {"code": "failed", "message": "the command has failed; read the daemon's log"}
        ok = False
        try:
            result, ok = run_blocking(self._load().commands.run(verb, args, uid)), True
        except VsyncError as e:
            result = {"code": e.code if isinstance(e, RequestFailed) else "invalid", "message": str(e)}
        finally:
            self._commands.release()
            with contextlib.suppress(NotConnected):
                reply(ok, result)
