"""The operators' commands on the key store: one method for each of ``MANAGEMENT_VERBS``."""

from __future__ import annotations

import secrets
import time
import zlib
from collections.abc import Callable, Mapping
from dataclasses import replace
from datetime import date
from typing import Any

from vsync.cluster.keystore.autopilot import MOST_EXPECTED, REMOVE_AFTER_MS, VOTERS, is_key
from vsync.cluster.keystore.backup import Backup, FormerNode
from vsync.cluster.keystore.contents import Client, Invited, KeyStore
from vsync.cluster.keystore.invitation import MAX_VALID_S, NUMBER_BYTES, Invitation
from vsync.cluster.management.adoption import adopt
from vsync.cluster.management.autopilot.duties import Duties, listing
from vsync.cluster.management.certificates import invitation_secret, pin_of
from vsync.cluster.management.changes import PATIENCE_S, Changes, Draft
from vsync.cluster.management.conflict_board import ConflictBoard, is_kind
from vsync.cluster.management.invited_hosts import check_quorum_lasts, invited, time_text
from vsync.cluster.management.local_store import LocalStore, key_list_of
from vsync.cluster.management.member_calls import Members
from vsync.cluster.management.own_node import OwnNode, Standing
from vsync.errors import RequestFailed
from vsync.helpers.logs import get_logger
from vsync.helpers.shapes import either, fits
from vsync.ipc.framing import MAX_IPC_FRAME
from vsync.ipc.remote.key_changes import certificate_of, check_new_key
from vsync.ipc.remote.key_list import MAX_ID, ClientKey
from vsync.transport.cluster_key import ClusterKey, Keys
from vsync.types.status.node import ConflictKind

MAX_INVITATIONS = 200
REMEMBERED_S = 86400  #: after an invitation has expired, so that its host can be told why it is refused

_MAX_TEXT = MAX_IPC_FRAME - 64  #: the rest of a frame is for the fields around the text
_ID = range(MAX_ID + 1)
_ARGUMENTS: dict[str, dict[str, Any]] = {
    "adopt": {"anew": bool},
    "invite": {
        "seconds": range(1, MAX_VALID_S + 1), "replaces": either(str, None), "votes": range(2), "up_to": range(33),
    },
    "invitations": {},
    "revoke_invitation": {"number": str},
    "rotate_key": {"force": bool},
    "clients": {},
    "add_client": {"name": str, "uid": _ID, "gid": _ID, "certificate": bytes, "operator": bool},
    "revoke_client": {"name": str},
    "backup": {"own": bool},
    "autopilot": {},
    "set_autopilot": {
        "secret": either(is_key, None), "revoke": bool, "expect": either(range(1, MOST_EXPECTED + 1), None),
        "remove_after_ms": either(REMOVE_AFTER_MS, range(1), None), "voters": either(VOTERS, range(1), None),
    },
    "resign": {},
    "withhold_vote": {"node": either(str, None)},
    "keep_quorum": {},
    "conflict": {"address": str, "kind": is_kind},
}  # fmt: skip

_log = get_logger("vsync.keys")


class Commands:
    """Thread-safe. A command blocks until all members have its change."""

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

    async def run(self, verb: str, args: Mapping[str, Any], uid: int) -> Mapping[str, Any]:
        """Return the reply to the user ``uid``. Raises ``VsyncError``."""
        shape, args = _ARGUMENTS[verb], {"voters": None, "own": False, **args}  # the optional arguments
        if not fits(dict(args), shape):
            raise RequestFailed("invalid", f"{verb} needs these arguments: {', '.join(shape)}")
        result: Mapping[str, Any] = await getattr(self, f"_{verb}")(**{name: args[name] for name in shape})
        is_routine = verb == "conflict" or (verb == "withhold_vote" and not result["changed"])  # of the supervisor
        if shape and not is_routine:
            what = {name: args[name] for name in shape if name not in ("certificate", "secret")}
            _log.warning("key_store_command", command=verb, by=uid, arguments=what)
        return result

    async def _adopt(self, anew: bool) -> dict[str, Any]:
        return {"needed": await adopt(self._node, self._members, self._local, self._changes, anew)}

    async def _backup(self, own: bool) -> dict[str, Any]:
        """``own``: take this node's key store, which needs no quorum."""
        standing, store = self._node.standing(), self._local.present
        if not own or store is None or not standing.ring_seq:
            standing, store = await self._changes.present(PATIENCE_S)
        backup = Backup(
            made=int(time.time()),
            cluster=self._node.cluster,
            transport=self._node.transport["transport"],
            mtu=self._node.transport["mtu"],
            ring_seq=standing.ring_seq,
            settings=self._node.settings,
            nodes=tuple(FormerNode(peer.name, peer.addresses) for peer in standing.node_list.peers),
            node_pem=store.node_pem,
            clients=store.clients,
        )
        # The key store may be as large as a frame, and base64 adds a third. Certificates compress well.
        text = backup.text()
        return {"text": text} if len(text) <= _MAX_TEXT else {"text": "", "zlib": zlib.compress(backup.pack())}

    async def _rotate_key(self, force: bool) -> dict[str, Any]:
        rotation = Rotation(force, self._node.let_ring_recover)
        standing, store = await self._changes.make(rotation.next_draft)
        answer = {"key": store.keys.fingerprints.key, "resumed": rotation.resumed, **_absent(standing)}
        return {**answer, "join_secret": listing(store)["secret"]}

    # ------------------------------------------------------------ autopilot

    async def _autopilot(self) -> dict[str, Any]:
        return listing((await self._changes.present(PATIENCE_S))[1])

    async def _set_autopilot(self, **news: Any) -> dict[str, Any]:
        return await self._duties.configure(**news)

    async def _resign(self) -> dict[str, Any]:
        return {"resigned": await self._duties.resign()}

    async def _withhold_vote(self, node: str | None) -> dict[str, Any]:
        return {"changed": await self._duties.withhold_vote(node)}

    async def _keep_quorum(self) -> dict[str, Any]:
        await self._duties.keep_quorum()
        return {}

    async def _conflict(self, address: str, kind: ConflictKind) -> dict[str, Any]:
        self._board.note(address, kind)
        return {}

    # ------------------------------------------------------------ invitations

    async def _invite(self, seconds: int, replaces: str | None, votes: int, up_to: int) -> dict[str, Any]:
        """Make one invitation; or, with ``up_to``, have as many open as nodes are missing to that number."""
        numbers, now = [secrets.token_bytes(NUMBER_BYTES) for _ in range(up_to or 1)], int(time.time())

        def wanted(standing: Standing, store: KeyStore) -> tuple[list[Invited], int]:
            if not up_to:
                return [row for row in store.invitations if row.number in numbers], 1
            count = max(up_to - len(standing.node_list.peers), 0)
            rows = [row for row in store.invitations if _state(row, now) == "open" and not row.replaces]
            return [row for row in rows if row.votes == votes][:count], count

        def next_draft(standing: Standing, store: KeyStore) -> Draft | None:
            rows, count = wanted(standing, store)
            if len(rows) == count:
                return None
            _check_inviting(standing, store)
            node = _node_named(standing, replaces) if replaces is not None else 0
            check_quorum_lasts(standing, node)
            version = standing.node_list.version if node else 0
            fresh = [number for number in numbers if not invited(store, number)][: count - len(rows)]
            kept = [row for row in store.invitations if now < row.expires + REMEMBERED_S]
            kept = kept if len(kept) < MAX_INVITATIONS else [row for row in kept if _state(row, now) == "open"]
            if len(kept) >= MAX_INVITATIONS or not fresh:
                raise RequestFailed(
                    "invalid", "too many invitations are open; revoke some with vsync invite --revoke"
                )
            new = (Invited(number, now + seconds, node, votes, added=version) for number in fresh)
            return Draft(replace(store, invitations=(*kept, *new)))

        standing, store = await self._changes.make(next_draft)
        rows, _ = wanted(standing, store)
        return {"invitations": [_row(row, standing) | {"text": self._text(row, standing, store)} for row in rows]}

    def _text(self, row: Invited, standing: Standing, store: KeyStore) -> str:
        order = sorted(standing.node_list.peers, key=lambda p: (p.node != self._node.id, p in standing.absent))
        addresses = [peer.addresses[0] for peer in order if peer.node != row.replaces]
        key = store.keys.accepted[0]
        return Invitation.to(addresses, row.number, invitation_secret(key, row.number), pin_of(key)).text()

    async def _invitations(self) -> dict[str, Any]:
        standing, store = await self._changes.present(PATIENCE_S)
        return {"invitations": [_row(row, standing) for row in store.invitations]}

    async def _revoke_invitation(self, number: str) -> dict[str, Any]:
        def find(store: KeyStore) -> Invited:
            row = next((row for row in store.invitations if row.number.hex() == number.lower()), None)
            if row is None:
                raise RequestFailed("invalid", "there is no such invitation; vsync invite --list shows their ids")
            return row

        def next_draft(standing: Standing, store: KeyStore) -> Draft | None:
            row = find(store)
            rows = tuple(each._replace(revoked=True) if each == row else each for each in store.invitations)
            return None if row.revoked else Draft(replace(store, invitations=rows))

        standing, store = await self._changes.make(next_draft)
        return {"invitations": [_row(find(store), standing)]}

    # ------------------------------------------------------------ client keys

    async def _clients(self) -> dict[str, Any]:
        return _client_list(*await self._changes.present(PATIENCE_S))

    async def _add_client(
        self, name: str, uid: int, gid: int, certificate: bytes, operator: bool
    ) -> dict[str, Any]:
        if uid in (0, self._node.uid) and not operator:
            raise RequestFailed(
                "invalid", f"user {uid} has operator rights; choose a different user, or add --operator"
            )
        new = Client(name, uid, gid, date.today().isoformat(), certificate)
        if ClientKey(*new).operator and not operator:
            raise RequestFailed("invalid", "the certificate belongs to an operator's key; add --operator")

        def next_draft(standing: Standing, store: KeyStore) -> Draft | None:
            if any(each.certificate == certificate for each in store.clients):
                return None
            check_new_key(key_list_of(store), name)
            return Draft(replace(store, clients=(*store.clients, new)))

        return _client_list(*await self._changes.make(next_draft)) | {"listens_at": self._node.addresses[0]}

    async def _revoke_client(self, name: str) -> dict[str, Any]:
        _, before = await self._changes.present(PATIENCE_S)
        gone = [each for each in before.clients if each.name == name]
        if not gone:
            raise RequestFailed("invalid", f"there is no client key {name!r}; vsync clients ls lists them")

        def next_draft(standing: Standing, store: KeyStore) -> Draft | None:
            rest = tuple(each for each in store.clients if each not in gone)
            return None if rest == store.clients else Draft(replace(store, clients=rest))

        return _client_list(*await self._changes.make(next_draft))


def _check_inviting(standing: Standing, store: KeyStore) -> None:
    if store.changes_key:
        raise RequestFailed("invalid", "a key rotation is in progress; run vsync keys rotate to finish it")
    if standing.node_list.word is not None:
        raise RequestFailed(
            "invalid",
            "invitations do not work under policy manual, because no host becomes a member automatically; "
            "change the policy",
        )


def _node_named(standing: Standing, text: str) -> int:
    peer = next((peer for peer in standing.node_list.peers if text in (peer.name, str(peer.node))), None)
    if peer is None:
        raise RequestFailed("invalid", f"there is no node {text!r}: vsync nodes lists them")
    if peer.node in standing.present:
        raise RequestFailed("invalid", f"node {peer.name} is a member of the view: stop its vsyncd first")
    return peer.node


def _state(row: Invited, now: float) -> str:
    if row.revoked or row.host:
        return "revoked" if row.revoked else "used"
    return "open" if now < row.expires else "expired"


def _row(row: Invited, standing: Standing) -> dict[str, Any]:
    names = {peer.node: peer.name for peer in standing.node_list.peers}
    return {
        "id": row.number.hex(),
        "state": _state(row, time.time()),
        "expires": time_text(row.expires),
        "replaces": names.get(row.replaces),
        "node": names.get(row.node) if standing.node_list.added_in(row.node) == row.added else None,
    }


def _absent(standing: Standing) -> dict[str, Any]:
    return {"absent": [peer.name for peer in standing.absent]}


def _client_list(standing: Standing, store: KeyStore) -> dict[str, Any]:
    return {
        "fingerprint": key_list_of(store).fingerprint,
        "clients": [key.row() for key in key_list_of(store).clients],
        "node_certificate": certificate_of(store.node_pem),
        "addresses": [peer.addresses[0] for peer in standing.node_list.peers],
        **_absent(standing),
    }


# -- rotation --------------------------------------------------------------------------------------------------
# ``vsync keys rotate``: the three steps of ``vsync.transport.cluster_key``, each a change of the key store.
#
# The key store shows which step is next, so any member can finish a rotation that another one began. But a node
# that has been removed since may have the key of that rotation. So a command ends only when a key of its own has
# been in force, and no node that it was sent to has left the cluster.


class Rotation:
    """One command. ``force``: go on without the absent nodes.

    ``let_ring_recover`` is called once before each step but the first. Every step is a view change, and the second
    one also replaces all ``zmq`` connections. Without a pause, the stalls add up until a healthy node is excluded.
    """

    def __init__(self, force: bool, let_ring_recover: Callable[[], None] = lambda: None) -> None:
        self.resumed = False  #: it has found another command's rotation under way
        self._force, self._let_ring_recover = force, let_ring_recover
        self._recovered_with: Keys | None = None
        self._new = ClusterKey.generate()
        self._replaces: ClusterKey | None = None
        self._accepted = False  # by a key store that was in force
        self._sent_to: set[tuple[int, int]] = set()  # id and ``added_in`` of each node that may have the new key

    def next_draft(self, standing: Standing, store: KeyStore) -> Draft | None:
        """Return the next step, or ``None`` after the last one. Raises ``RequestFailed``."""
        keys = store.keys
        machines = set(zip(standing.node_list.nodes, standing.node_list.added, strict=True))
        if not self._sent_to <= machines:
            self._choose_key(None)
        self._sent_to |= machines
        self._accepted |= self._new in keys.accepted
        if self._accepted and not store.changes_key:
            return None
        if standing.absent and not self._force:
            names = ", ".join(peer.name for peer in standing.absent)
            raise RequestFailed(
                "absent",
                f"cannot rotate the key while nodes are absent ({names}); "
                "start or remove them and repeat the command, or use --force, which locks them out",
            )
        if not store.changes_key:
            if keys.key != self._replaces:  # other commands may have put this one's key in force and retired it
                self._choose_key(keys.key)
                self._sent_to = machines
            # Whoever knew the former key may have made invitations.
            return Draft(replace(store, keys=Keys(keys.key, next_key=self._new), invitations=()))
        self.resumed |= not self._accepted
        if keys != self._recovered_with:
            self._let_ring_recover()
            self._recovered_with = keys
        after = Keys(keys.next_key, previous_key=keys.key) if keys.next_key else Keys(keys.key)
        return Draft(replace(store, keys=after))

    def _choose_key(self, replaces: ClusterKey | None) -> None:
        self._new, self._replaces = ClusterKey.generate(), replaces
        self._accepted, self._sent_to = False, set()
