"""Carries out the rules of autopilot on a running node."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple

from vsync.cluster.keystore.autopilot import VOTERS, Autopilot, Identity
from vsync.cluster.keystore.contents import KeyStore
from vsync.cluster.keystore.folder import StoredNode
from vsync.cluster.management.autopilot import greetings, non_voters, rules
from vsync.cluster.management.autopilot.environment import Runtime
from vsync.cluster.management.autopilot.greetings import Running, Verdict, terms_of
from vsync.cluster.management.autopilot.rules import Absences, stopping_members
from vsync.cluster.management.certificates import seeker_secret
from vsync.cluster.management.changes import PASSING, Changes, Draft, keep_trying
from vsync.cluster.management.invited_hosts import invited
from vsync.cluster.management.local_store import LocalStore
from vsync.cluster.management.own_node import OwnNode, Standing
from vsync.errors import RequestFailed
from vsync.helpers.logs import get_logger
from vsync.quorum.due_votes import Due, Step, extra_vote, is_harmless, next_vote
from vsync.quorum.node_changes import Change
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
    is_pending: bool  #: see ``is_pending``
    awaits_votes: bool  #: see ``Readiness``
    standbys: list[int]


class Duties:
    """Thread-safe, but only one thread may call ``act``. The methods raise ``VsyncError``."""

    def __init__(self, node: OwnNode, local: LocalStore, changes: Changes, runtime: Runtime) -> None:
        self._node, self._local, self._changes, self._runtime = node, local, changes, runtime
        self._absences = rules.Absences()
        self._readiness = Readiness(node.id)

    # ------------------------------------------------------------ without a request

    def observe(self, view: View, node_list: NodeList) -> None:
        """Note a regular view. The ring's thread calls this, because others miss views while they wait."""
        self._absences.observe(node_list, view.nodes, view.primary, self._runtime.boot_ms())

    def next_vote(self, standing: Standing, store: KeyStore) -> Draft | None:
        """Return the change of a vote that is due now, with or without autopilot."""
        return next_change(standing, store, self._absences, self._runtime.boot_ms())

    def report(self, standing: Standing, store: KeyStore) -> VotesReport:
        """Return the state of the votes, for the node's status."""
        self._readiness.observe(standing, store)
        pending, waiting = is_pending(standing, store), standbys(standing, store)
        return VotesReport(pending, self._readiness.awaits_votes, waiting)

    async def act(self, standing: Standing, store: KeyStore | None) -> float | None:
        """Make the changes that are due. Return when to look again; ``None``: with the next view."""
        if store is None:
            await self._complete_founding(standing)
            return None
        self._readiness.observe(standing, store)
        if store.autopilot is None or self._node.id != min(standing.present):
            return None
        await self._changes.make(self._next_duty, 0)
        is_waiting = (standing.absent and store.autopilot.remove_after_ms) or is_pending(standing, store)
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


# -- votes -----------------------------------------------------------------------------------------------------
# Which nodes should vote, and the next change towards that. No I/O.
#
# The *target* is the set of living nodes that have a vote or are due to get one. With ``voters``, it is only that
# many of them: first those whose votes an operator has set, and then those with the lowest ids. A voter counts as
# living until it has been absent for ``HANDOVER_MS``.
#
# A node that loses its vote is due to get it again, so it votes whenever it is in the target. A *standby* is a node
# whose vote is due, but which is not in the target.
#
# Each change moves one vote, and makes no member's failure fatal (``vsync.quorum.due_votes``). With the absent
# voter in parentheses, a handover goes from 1 1 (1) 0 through 2 1 (1) 0, 2 1 (1) 1 and 2 1 (0) 1 to 1 1 (0) 1.

HANDOVER_MS = 3_000  #: a quick restart moves no vote


def next_change(standing: Standing, store: KeyStore, absences: Absences, now: int) -> Draft | None:
    """Return the next change of a vote. It may be made only when all members have the state of all services."""
    store = store.updated(standing.node_list)
    gone = [who.node for who in absences.longer_than(HANDOVER_MS, now)] if _may_take_votes(standing, store) else []
    step = _next_step(standing, store, gone)
    return step and Draft(replace(store, due=step[1]), step[0])


def is_pending(standing: Standing, store: KeyStore) -> bool:
    """True if a vote will change within seconds, unless an absent node returns. All members compute the same."""
    stopping = _stopping(standing, store)
    staying = tuple(node for node in standing.present if node not in stopping)
    soon = standing._replace(present=staying, processes=(), stopping=())
    gone = [peer.node for peer in soon.absent] if _may_take_votes(soon, store) else []
    return _next_step(soon, store.updated(standing.node_list), gone) is not None


class Readiness:
    """A process is not ready until no change of votes is pending, because a rollout then stops the next host.

    A voter that has only restarted waits only while a member has an extra vote: the rollout may stop that member.
    Other changes must not keep it unready, as they may be stuck.
    With ``voters`` it waits for all of them, so that a standby that has stood in for it can be lost again.
    """

    def __init__(self, node: int) -> None:
        self._node, self.awaits_votes = node, True

    def observe(self, standing: Standing, store: KeyStore) -> None:
        """Once the votes have settled, later changes do not matter. ``store`` may lag behind the view."""
        is_current = standing.primary and not standing.changing and standing.node_list.key_store == store.digest
        if self.awaits_votes and is_current:
            self.awaits_votes = self._is_concerned(standing, store) and is_pending(standing, store)

    def _is_concerned(self, standing: Standing, store: KeyStore) -> bool:
        store = store.updated(standing.node_list)
        has_limit = store.autopilot is not None and store.autopilot.voters > 0
        return has_limit or any(each.node == self._node or each.gets < each.has for each in store.due)


def standbys(standing: Standing, store: KeyStore) -> list[int]:
    """Return the nodes that lack a vote only because enough others have one."""
    store = store.updated(standing.node_list)
    if store.autopilot is None or not store.autopilot.voters:
        return []
    return sorted(_waiting(store) - _target(standing, store, store.autopilot, ()))


def _stopping(standing: Standing, store: KeyStore) -> set[int]:
    return {*standing.stopping, *stopping_members(standing, store)}


def _waiting(store: KeyStore) -> set[int]:
    return {each.node for each in store.due if each.gets > each.has}


def _may_take_votes(standing: Standing, store: KeyStore) -> bool:
    """An overridden view may be a minority. A stop may be that of all nodes, and the same voters should return."""
    is_enabled = store.autopilot is not None and standing.node_list.word is None
    return is_enabled and not standing.overridden and not _stopping(standing, store)


def _target(standing: Standing, store: KeyStore, autopilot: Autopilot, gone: Collection[int]) -> set[int]:
    voters = {node for node, votes in standing.node_list.votes.items() if votes and node not in gone}
    living = voters | (_waiting(store) & set(standing.present)) - _stopping(standing, store)
    ranked = sorted(living, key=lambda node: (node not in autopilot.manual, node))
    return {*ranked[: autopilot.voters or None], *living.intersection(autopilot.manual)}


def _next_step(standing: Standing, store: KeyStore, gone: Collection[int]) -> Step | None:
    """Votes are given first, and taken last. ``gone``: the absent nodes that no longer count as living."""
    node_list, present, due, autopilot = standing.node_list, standing.present, store.due, store.autopilot
    if autopilot is None:
        return next_vote(node_list, due, present, present)
    target, votes = _target(standing, store, autopilot, gone), node_list.votes
    ready = [node for node in present if node in target or votes.get(node)]
    if step := next_vote(node_list, due, present, ready):
        return step
    for each in _losses(standing, store, autopilot, gone, target):
        if is_harmless(node_list, each, present):
            again = [Due(each.node, each.added, 0, 1)] if not each.gets else []
            return Change("set", each.node, votes=each.gets), (*(row for row in due if row != each), *again)
    # With one of three voters gone, a fourth would be needed for the quorum, so ``next_vote`` gives it no vote.
    has_enough_voters = sum(map(bool, votes.values())) >= autopilot.least_voters
    needs_successor = has_enough_voters and any(votes.get(node) == 1 for node in gone)
    return extra_vote(node_list, due, present, ready, 1) if needs_successor else None


def _losses(
    standing: Standing, store: KeyStore, autopilot: Autopilot, gone: Collection[int], target: set[int]
) -> list[Due]:
    """Return the votes that may be taken now. A node that keeps several votes has them from an operator."""
    node_list, votes = standing.node_list, standing.node_list.votes
    extra = [each for each in store.due if each.gets < each.has]
    losses = [each for each in extra if each.node in gone]
    if not _may_take_votes(standing, store):
        return losses
    voters = [node for node in votes if votes[node]]
    has_surplus = 0 < autopilot.voters < len(voters)
    has_successor = bool(extra) and len(voters) > max(autopilot.least_voters, VOTERS.start)
    losers = [node for node in gone if has_surplus or has_successor]
    if has_surplus and all(votes[node] and node in standing.present for node in target):
        losers += [node for node in reversed(standing.present) if node not in target]
    return losses + [Due(node, node_list.added_in(node) or 0, 1, 0) for node in losers if votes.get(node) == 1]
