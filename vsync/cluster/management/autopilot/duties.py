"""Carries out the rules of autopilot on a running node."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple

from vsync.cluster.keystore.autopilot import Autopilot, Identity
from vsync.cluster.keystore.contents import KeyStore
from vsync.cluster.keystore.folder import StoredNode
from vsync.cluster.management.autopilot import greetings, non_voters, rules, votes
from vsync.cluster.management.autopilot.environment import Runtime
from vsync.cluster.management.autopilot.greetings import Running, Verdict, terms_of
from vsync.cluster.management.certificates import seeker_secret
from vsync.cluster.management.changes import PASSING, Changes, Draft, keep_trying
from vsync.cluster.management.invited_hosts import invited
from vsync.cluster.management.local_store import LocalStore
from vsync.cluster.management.own_node import OwnNode, Standing
from vsync.errors import RequestFailed
from vsync.helpers.logs import get_logger
from vsync.transport.cluster_key import ClusterKey
from vsync.types.node_list import NodeList
from vsync.types.views import View

ENTER_S = 4.0  #: then the host tries another member
LOOK_S = 0.5  #: between two looks at the clock while a node is absent
#: A stopping node waits until no other node has announced its stop for this time. Nodes that are stopped together
#: thus know of each other, and all of them stay members.
SETTLE_S = 1.0
SETTLE_POLL_S = 0.1
STEP_S = 8.0  #: a stopping node gives up when the node list has not changed for this time
RESIGN_S = 40.0  #: and after this time in any case; the stop of a service may take 60 s
KEEP_QUORUM_S = 8.0  #: the same for a node that stays in the cluster; Docker kills after 10 s by default

_log = get_logger("vsync.autopilot")


class VotesReport(NamedTuple):
    is_pending: bool  #: see ``votes.is_pending``
    awaits_votes: bool  #: see ``votes.Readiness``
    standbys: list[int]


class Duties:
    """Thread-safe, but only one thread may call ``act``. The methods raise ``VsyncError``."""

    def __init__(self, node: OwnNode, local: LocalStore, changes: Changes, runtime: Runtime) -> None:
        self._node, self._local, self._changes, self._runtime = node, local, changes, runtime
        self._absences = rules.Absences()
        self._readiness = votes.Readiness(node.id)

    # ------------------------------------------------------------ without a request

    def observe(self, view: View, node_list: NodeList) -> None:
        """Note a regular view. The ring's thread calls this, because others miss views while they wait."""
        self._absences.observe(node_list, view.nodes, view.primary, self._runtime.boot_ms())

    def next_vote(self, standing: Standing, store: KeyStore) -> Draft | None:
        """Return the change of a vote that is due now, with or without autopilot."""
        return votes.next_change(standing, store, self._absences, self._runtime.boot_ms())

    def report(self, standing: Standing, store: KeyStore) -> VotesReport:
        """Return the state of the votes, for the node's status."""
        self._readiness.observe(standing, store)
        is_pending, standbys = votes.is_pending(standing, store), votes.standbys(standing, store)
        return VotesReport(is_pending, self._readiness.awaits_votes, standbys)

    async def act(self, standing: Standing, store: KeyStore | None) -> float | None:
        """Make the changes that are due. Return when to look again; ``None``: with the next view."""
        if store is None:
            await self._complete_founding(standing)
            return None
        self._readiness.observe(standing, store)
        if store.autopilot is None or self._node.id != min(standing.present):
            return None
        await self._changes.make(self._next_duty, 0)
        is_waiting = (standing.absent and store.autopilot.remove_after_ms) or votes.is_pending(standing, store)
        return LOOK_S if is_waiting else None

    def _next_duty(self, standing: Standing, store: KeyStore) -> Draft | None:
        draft = rules.next_duty(standing, store, self._absences, self._runtime.boot_ms())
        if draft is not None and draft.beside is not None and draft.beside.kind == "remove":
            _log.info("removing_absent_node", id=draft.beside.node)
        return draft

    async def _complete_founding(self, standing: Standing) -> None:
        """All founders have the first key store on their disks, so the node list only has to name it."""
        first = self._local.present
        if first is not None and first.autopilot is not None and self._node.id == min(standing.present):
            await self._changes.name_in_list(standing, first.digest)

    # ------------------------------------------------------------ for hosts that know the join secret

    async def answer(self, verb: str, secret: bytes, args: Mapping[str, Any], source: str) -> Mapping[str, Any]:
        """Return the reply to one of ``SEEKER_VERBS``."""
        stored = self._local.stored
        _check_secret(stored and stored.store, secret)
        assert stored is not None
        if verb == "hello":
            return await self._hello(stored, secret, args)
        return await self._enter(secret, {**args, "no_vote": verb == "enter_without_vote"}, source)

    async def _hello(self, stored: StoredNode, secret: bytes, args: Mapping[str, Any]) -> Mapping[str, Any]:
        try:
            standing, store = await self._changes.present()
        except RequestFailed:
            verdict, node_list = Verdict.NO_QUORUM, None
        else:
            _check_secret(store, secret)
            node_list = standing.node_list
            verdict = rules.verdict(node_list, store, args["host"], Identity(*args["was"]))
        who = Identity(stored.node, stored.node_list.added_in(stored.node) or 0)
        terms = terms_of(stored.cluster, self._node.transport["transport"], self._node.transport["mtu"])
        return greetings.encode(Running(terms, stored.store.cluster, who, verdict, node_list))

    async def _enter(self, secret: bytes, host: Mapping[str, Any], source: str) -> Mapping[str, Any]:
        cluster, number = self._node.cluster, rules.entry_number(host["host"])

        async def next_draft(standing: Standing, store: KeyStore) -> Draft | None:
            _check_secret(store, secret)
            return rules.enter(standing, store, cluster, host, self._runtime.wall_time())

        standing, store = await self._changes.make(next_draft, ENTER_S)
        row = invited(store, number)
        assert row is not None
        _log.info("host_admitted", source=source, id=row.node)
        return {"stored": StoredNode(cluster, row.node, standing.node_list, number, store).encode()}

    # ------------------------------------------------------------ commands

    async def resign(self) -> bool:
        """Prepare this node's stop. Return true if the cluster will remove the node once it has stopped."""
        me, deadline = self._node.id, self._runtime.now() + RESIGN_S - STEP_S
        standing, store = await self._order(partial(rules.announce_stop, node=me), deadline)
        announcements = rules.Announcements(me, SETTLE_S)
        while (now := self._runtime.now()) < deadline and not announcements.is_turn(standing, store, now):
            await self._runtime.sleep(SETTLE_POLL_S)
            standing, store = await self._order(lambda standing, store: None, deadline)
        return rules.has_resigned(*await self._order(partial(rules.resign, node=me), deadline), me)

    async def keep_quorum(self) -> None:
        """Prepare the stop of a node that stays in the cluster: if it would end the quorum, standbys get votes.

        Any other stop continues immediately. That is also how the voters see that the standbys are stopping too.
        """
        me, runtime = self._node.id, self._runtime
        deadline = runtime.now() + KEEP_QUORUM_S

        async def needs_standby() -> bool:
            standing = self._node.standing()
            if not standing.primary or not standing.node_list.votes.get(me):
                return False
            if standing.may_be_outdated:  # it may still have a voter that has just exited
                raise RequestFailed("busy", "a view change is in progress")
            return rules.may_need_standby(*await self._changes.present(), me)

        if not await keep_trying(runtime, needs_standby, KEEP_QUORUM_S / 2):
            return
        standing, store = await self._order(partial(rules.announce_stop, node=me, leaves=False), deadline)
        announcements = rules.Announcements(me, SETTLE_S)
        while (now := runtime.now()) < deadline and rules.may_need_standby(standing, store, me):
            if announcements.is_turn(standing, store, now):
                await self._order(partial(rules.keep_quorum, node=me), deadline)
                return
            await runtime.sleep(SETTLE_POLL_S)
            standing, store = await self._order(lambda standing, store: None, deadline)

    async def _order(
        self, next_draft: Callable[[Standing, KeyStore], Draft | None], deadline: float
    ) -> tuple[Standing, KeyStore]:
        """A stopping node does not wait for a quorum, because the other nodes may be stopping too.

        It does wait while the changes of other nodes overtake its own. If it stopped with its vote instead, a large
        step down would cost the quorum.
        """

        async def attempt() -> tuple[Standing, KeyStore]:
            if not self._node.standing().primary:
                raise RequestFailed("refused", "the view is not primary")
            return await self._changes.make(next_draft, 0)

        while True:
            version = self._node.standing().node_list.version
            try:
                return await keep_trying(self._runtime, attempt, STEP_S)
            except RequestFailed as e:
                others_make_progress = e.code in PASSING and self._node.standing().node_list.version != version
                if not others_make_progress or self._runtime.now() >= deadline:
                    raise

    async def withhold_vote(self, name: str | None) -> bool:
        """Let the node with this name or id never vote, or else this node. Return false if that was so already."""
        changed = False

        async def next_draft(standing: Standing, store: KeyStore) -> Draft | None:
            nonlocal changed
            text = str(self._node.id) if name is None else name
            peer = next((peer for peer in standing.node_list.peers if text in (peer.name, str(peer.node))), None)
            if peer is None:
                raise RequestFailed("invalid", f"there is no node {text!r}: vsync nodes lists them")
            if draft := non_voters.withhold_vote(standing, store, peer.node):
                changed = True
            return draft

        await self._changes.make(next_draft)
        return changed

    async def configure(
        self,
        secret: bytes | None,
        revoke: bool,
        expect: int | None,
        remove_after_ms: int | None,
        voters: int | None,
    ) -> dict[str, Any]:
        """Change the values that are given, and return ``listing``. A new secret revokes the previous one."""
        key, changed = secret and ClusterKey(secret), False

        def next_draft(standing: Standing, store: KeyStore) -> Draft | None:
            nonlocal changed
            before = store.autopilot or _first_autopilot(key or None, expect)
            after = rules.configured(before, key or None, revoke, expect, remove_after_ms, voters)
            changed |= after != store.autopilot
            return None if after == store.autopilot else Draft(replace(store, autopilot=after))

        _, store = await self._changes.make(next_draft)
        return {**listing(store), "changed": changed}


def listing(store: KeyStore) -> dict[str, Any]:
    """Return the settings of autopilot for people. The secret appears only as its fingerprint."""
    autopilot = store.autopilot or Autopilot(None, 0)
    return {
        "enabled": store.autopilot is not None,
        "secret": autopilot.secret and autopilot.secret.fingerprint,
        "revoked": list(autopilot.revoked),
        "expect": autopilot.expect,
        "remove_after_ms": autopilot.remove_after_ms,
        "voters": autopilot.voters,
    }


def _first_autopilot(secret: ClusterKey | None, expect: int | None) -> Autopilot:
    if secret is None or expect is None:
        raise RequestFailed(
            "invalid",
            "autopilot is not enabled; to enable it, run vsync autopilot set with --expect and a join secret",
        )
    return Autopilot(secret, expect)


def _check_secret(store: KeyStore | None, shown: bytes) -> None:
    key = store and store.autopilot and store.autopilot.secret
    if not key or not secrets.compare_digest(shown, seeker_secret(key)):
        raise RequestFailed("foreign", "the cluster does not accept this join secret")
