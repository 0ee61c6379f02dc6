"""What a node answers at its join port."""

from __future__ import annotations

import secrets
import time
from collections.abc import Mapping
from typing import Any

from vsync.cluster.keystore.contents import KeyStore
from vsync.cluster.keystore.folder import StoredNode
from vsync.cluster.management.adoption import file_key_list
from vsync.cluster.management.autopilot.duties import Duties
from vsync.cluster.management.certificates import invitation_secret, member_secret
from vsync.cluster.management.changes import Changes, Draft
from vsync.cluster.management.conflict_board import ConflictBoard, is_kind
from vsync.cluster.management.inquiry import process_id
from vsync.cluster.management.invited_hosts import NOT_VALID, admit, invited
from vsync.cluster.management.local_store import LocalStore
from vsync.cluster.management.member_calls import Members
from vsync.cluster.management.messages import SEEKER_VERBS, Request
from vsync.cluster.management.own_node import OwnNode, Standing
from vsync.errors import RequestFailed
from vsync.helpers.logs import get_logger
from vsync.helpers.shapes import fits

JOIN_S = 4.0  #: then the host tries another member

_log = get_logger("vsync.keys")


class Answers:
    """Thread-safe."""

    def __init__(
        self,
        node: OwnNode,
        members: Members,
        local: LocalStore,
        changes: Changes,
        duties: Duties,
        board: ConflictBoard,
    ) -> None:
        self._node, self._members, self._local, self._changes = node, members, local, changes
        self._duties, self._board = duties, board

    async def answer(self, request: Request, source: str) -> Mapping[str, Any]:
        """Return the result. Raises ``VsyncError``."""
        verb, secret, args = request
        if verb in SEEKER_VERBS:
            reply = await self._duties.answer(verb, secret, args, source)
            if fits(args, {"conflict": (str, is_kind)}):  # only now is the caller authenticated
                self._board.note(*args["conflict"])
            return reply
        keys = self._node.keys.accepted
        good = (invitation_secret(key, args["number"]) if verb == "join" else member_secret(key) for key in keys)
        if not any(secrets.compare_digest(secret, each) for each in good):
            raise RequestFailed(
                "refused",
                NOT_VALID if verb == "join" else "the request is not authenticated with this cluster's key",
            )
        if verb == "join":
            return await self._join(args, source)
        if verb == "state":
            return await self._state()
        if verb == "standing":
            return self._standing()
        if verb == "leave":
            return await self._leave(args["node"], args["added"])
        if verb == "move":
            return await self._move(args)
        standing = self._node.standing()
        caller = [peer for peer in standing.members if peer.node == args["node"]]
        if not caller:  # a node that was removed must not learn the next key
            raise RequestFailed("busy", f"node {args['node']} is not a member of the responding node's view")
        if verb == "fetch":
            self._local.add_draft(
                self._local.find(args["digest"]) or await self._members.get(caller, args["digest"])
            )
            return {}
        if (store := self._local.find(args["digest"])) is None:
            raise RequestFailed("busy", "it does not have the requested key store; start the absent nodes")
        return {"store": store.packed}

    async def _state(self) -> dict[str, Any]:
        standing, store = await self._local.follow()
        key_list = None if store else file_key_list(self._node)
        return {
            "view": standing.view,
            "digest": store.digest if store else b"",
            "has_state": standing.has_state,
            "has_copies": standing.has_copies,
            "has_disk": self._local.has_disk,
            "knows_no_vote": True,  # release 0.6.0 demands it
            "keys": [key.fingerprint for key in self._node.keys.accepted],
            "key_list": key_list.fingerprint if key_list else "",
        }

    def _standing(self) -> dict[str, Any]:
        standing, store = self._node.standing(), self._local.present
        return {
            "cluster": store.cluster if store else b"",
            "node": self._node.id,
            "primary": standing.primary,
            "present": list(standing.present),
            "node_list": standing.node_list.packed,
            "process": process_id(),
        }

    async def _leave(self, node: int, added: int) -> dict[str, Any]:
        """Remove a node that has stopped. A replaced machine removes nothing, and a clone no running original."""
        standing = self._node.primary()
        listed = standing.node_list.added_in(node)
        if listed not in (None, added):
            remedy = "if that node is on this host, start it first; otherwise use vsync leave --force"
            raise RequestFailed("refused", f"node {node} was added again since this host was a member; {remedy}")
        if node in standing.present:
            raise RequestFailed("busy", f"node {node} is still a member")
        if listed is not None:
            await self._node.change_nodes("remove", {"node": node})
        return {}

    async def _move(self, args: Mapping[str, Any]) -> dict[str, Any]:
        """A replaced machine moves nothing. The rules of the change keep a clone from moving a member."""
        if self._node.primary().node_list.added_in(args["node"]) != args["added"]:
            raise RequestFailed("refused", "this node has been removed or replaced; run vsync leave on its host")
        await self._node.change_nodes("move", {"after": args["after"], "addresses": list(args["addresses"])})
        return {}

    async def _join(self, host: Mapping[str, Any], source: str) -> dict[str, Any]:
        cluster, number = self._node.cluster, host["number"]

        def next_draft(standing: Standing, store: KeyStore) -> Draft | None:
            return admit(standing, store, cluster, host, time.time())

        try:
            standing, store = await self._changes.make(next_draft, JOIN_S)
        except RequestFailed as e:
            _log.warning("host_refused", invitation=number.hex(), source=source, why=str(e))
            raise
        row = invited(store, number)
        assert row is not None
        _log.info("host_admitted", invitation=number.hex(), source=source, id=row.node)
        stored = StoredNode(cluster, row.node, standing.node_list, number, store)
        return {"stored": stored.encode(), "transport": self._node.transport}
