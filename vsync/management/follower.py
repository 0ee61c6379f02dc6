"""What a managed node does without a command: it follows the key store, gives due votes, and notices a missed key.
"""

from __future__ import annotations

import threading
from dataclasses import replace

from vsync.errors import NotConnected, RequestFailed, VsyncError
from vsync.helpers.logs import get_logger
from vsync.keystore.contents import KeyStore
from vsync.keystore.folder import REJOIN
from vsync.management.changes import PASSING, Changes, Draft
from vsync.management.local_store import LocalStore
from vsync.management.members import Members
from vsync.management.own_node import OwnNode, Standing
from vsync.management.port import JoinPort
from vsync.quorum.due_votes import next_vote, still_due

__all__ = ["Follower"]

AGAIN_S = 1.0  #: while something is wrong
VOTE_S = 0.2  #: while a new node opens its port and fetches its state
QUIET_FAILURES = 10  #: in a row; only more are told

_log = get_logger("vsync.keys")


class Follower:
    """Has a thread, which sleeps until the next view while all is well."""

    def __init__(
        self, node: OwnNode, members: Members, local: LocalStore, changes: Changes, port: JoinPort
    ) -> None:
        self.trouble = ""  #: cause and remedy, for people
        self._node, self._members, self._local, self._changes, self._port = node, members, local, changes, port
        self._woken, self._closed = threading.Event(), False

    def start(self) -> None:
        threading.Thread(target=self._run, name="vsync-key-store", daemon=True).start()

    def wake(self) -> None:
        """There is a new view."""
        self._woken.set()

    def close(self) -> None:
        self._closed = True
        self._woken.set()

    def _run(self) -> None:
        failures = 0
        while not self._closed:
            self._woken.clear()
            trouble, pause = self._port.listen(self._node.addresses), None
            try:
                pause, failures = self._follow(), 0
            except NotConnected:
                return
            except VsyncError as e:
                failures += 1
                if failures <= QUIET_FAILURES and isinstance(e, RequestFailed) and e.code in PASSING:
                    pause = VOTE_S
                else:
                    trouble = str(e)
            if trouble and trouble != self.trouble:
                _log.error("key_store_trouble", why=trouble)
            self.trouble = trouble
            self._woken.wait(pause or (AGAIN_S if trouble else None))

    def _follow(self) -> float | None:
        """Return when to look again; ``None``: with the next view."""
        standing = self._node.standing()
        if not standing.primary:
            self._look_for_missed_key(standing)
            return AGAIN_S
        standing, store = self._local.follow()
        if store is None or not store.due or self._node.id != min(standing.present):
            return None
        standing, store = self._changes.make(self._next_vote, 0)
        return VOTE_S if next_vote(standing.node_list, store.due, standing.present, standing.present) else None

    def _look_for_missed_key(self, standing: Standing) -> None:
        store, own = self._local.present, standing.node_list.peer(self._node.id)
        if store is not None and own is not None and (ahead := self._members.ahead(standing.absent, store)):
            cause = f"this node has missed a change of the cluster key, which {ahead[0].name} has made"
            raise RequestFailed("missed_key", f"{cause}; {REJOIN.format(node=own.name)}")

    def _next_vote(self, standing: Standing, store: KeyStore) -> Draft | None:
        node_list, present = standing.node_list, standing.present
        if still_due(node_list, store.due) != store.due:
            return Draft(store)  # each change drops what has lapsed
        if next_vote(node_list, store.due, present, present) is None:
            return None
        states = self._members.ask_all(standing.members, "state")
        ready = all(state["view"] == standing.view and state["has_state"] for state in states.values())
        if not (ready and standing.has_state):
            return None
        step = next_vote(node_list, store.due, present, present)
        return step and Draft(replace(store, due=step[1]), step[0])
