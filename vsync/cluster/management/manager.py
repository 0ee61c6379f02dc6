"""Puts the parts of the management together."""

from __future__ import annotations

import ssl

from vsync.cluster.keystore.folder import Folder
from vsync.cluster.management.answers import Answers
from vsync.cluster.management.autopilot.duties import Duties
from vsync.cluster.management.autopilot.environment import Runtime
from vsync.cluster.management.certificates import Roster, port_context
from vsync.cluster.management.changes import Changes
from vsync.cluster.management.commands import Commands
from vsync.cluster.management.conflict_board import ConflictBoard
from vsync.cluster.management.follower import Follower
from vsync.cluster.management.local_store import LocalStore
from vsync.cluster.management.lookout import Lookout
from vsync.cluster.management.member_calls import Members
from vsync.cluster.management.own_node import OwnNode
from vsync.ipc.remote.key_watch import StoredLists


class Management:
    """It opens no port before ``start``. Raises ``VsyncError`` if the key store cannot be read."""

    def __init__(self, node: OwnNode, folder: Folder | None, lists: StoredLists, runtime: Runtime) -> None:
        members = Members(node, runtime)
        self.local = local = LocalStore(node, members, folder, lists, runtime)
        self.changes = changes = Changes(node, members, local, runtime)
        self.duties = duties = Duties(node, local, changes, runtime)
        self.board = board = ConflictBoard()
        self.commands = Commands(node, members, local, changes, duties, board)
        self._node = node
        self._port = runtime.new_port(self._context, Answers(node, members, local, changes, duties, board).answer)
        self.lookout = Lookout(node, members, local)
        self.follower = Follower(node, members, local, changes, self._port, self.lookout, duties, runtime)

    def start(self) -> None:
        self.follower.start()
        self.lookout.start()

    def close(self) -> None:
        self.follower.close()
        self.lookout.close()
        self._port.close()
        self.local.close()

    def _context(self) -> ssl.SSLContext:
        if (stored := self.local.stored) is None:
            return port_context(self._node.keys, 0)
        join_secret = stored.store.autopilot and stored.store.autopilot.secret
        return port_context(self._node.keys, stored.store.serial, Roster.of(stored), join_secret)
