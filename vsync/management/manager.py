"""Puts the parts of the management together."""

from __future__ import annotations

import ssl

from vsync.ipc.remote.stored_lists import StoredLists
from vsync.keystore.folder import Folder
from vsync.management.answers import Answers
from vsync.management.autopilot.duties import Duties
from vsync.management.certificates import Roster, port_context
from vsync.management.changes import Changes
from vsync.management.commands import Commands
from vsync.management.conflict_board import ConflictBoard
from vsync.management.follower import Follower
from vsync.management.local_store import LocalStore
from vsync.management.lookout import Lookout
from vsync.management.members import Members
from vsync.management.own_node import OwnNode
from vsync.management.port import JoinPort

__all__ = ["Management"]


class Management:
    """It opens no port before ``follower.start``. Raises ``VsyncError`` if the key store cannot be read."""

    def __init__(self, node: OwnNode, folder: Folder | None, lists: StoredLists) -> None:
        members = Members(node)
        self.local = LocalStore(node, members, folder, lists)
        changes = Changes(node, members, self.local)
        self.duties = duties = Duties(node, self.local, changes)
        self.board = board = ConflictBoard()
        self.commands = Commands(node, members, self.local, changes, duties, board)
        self._node = node
        self._port = JoinPort(self._context, Answers(node, members, self.local, changes, duties, board).answer)
        self.lookout = Lookout(node, members, self.local)
        self.follower = Follower(node, members, self.local, changes, self._port, self.lookout, duties)

    def close(self) -> None:
        self.follower.close()
        self._port.close()
        self.local.close()

    def _context(self) -> ssl.SSLContext:
        if (stored := self.local.stored) is None:
            return port_context(self._node.keys, 0)
        join_secret = stored.store.autopilot and stored.store.autopilot.secret
        return port_context(self._node.keys, stored.store.serial, Roster.of(stored), join_secret)
