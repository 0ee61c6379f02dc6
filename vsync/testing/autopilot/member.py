"""Stands for the threads of ``vsync.management`` on one node: ``Follower``, ``Duties`` and ``Changes``.

All members find every draft, so nothing is fetched. But a change needs a connection to each member, and takes
time, so it may meet another view or another change.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import count
from typing import Any

from vsync.errors import RequestFailed
from vsync.keystore.autopilot import Identity
from vsync.keystore.contents import VERSION, KeyStore
from vsync.keystore.folder import StoredNode
from vsync.management import follower
from vsync.management.admission import invited
from vsync.management.autopilot import duties, rules, votes
from vsync.management.autopilot.greetings import Running, Verdict
from vsync.management.changes import PASSING, PATIENCE_S, Draft
from vsync.management.own_node import ANSWER_S, Standing, standing_of
from vsync.node_list import NodeList
from vsync.quorum.node_changes import Change
from vsync.testing.autopilot.disk import SimDisk
from vsync.testing.autopilot.member_rules import Entry
from vsync.testing.autopilot.ring import CLUSTER, TERMS, Daemon
from vsync.testing.autopilot.tasks import Process, Task
from vsync.testing.simulator.host import SESSION
from vsync.testing.simulator.options import SECOND
from vsync.transport.cluster_key import ClusterKey
from vsync.types import View

__all__ = ["SimMember"]

_NextDraft = Callable[[Standing, KeyStore], Draft | None]
_State = tuple[Standing, KeyStore]


class SimMember(Process):
    """It lives as long as its daemon. The methods raise ``RequestFailed``."""

    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon.ring.scheduler)
        self.daemon, self._ring, self._world, self._disk = daemon, daemon.ring, daemon.ring.world, daemon.host.disk
        self._absences = rules.Absences()
        self._readiness = votes.Readiness(daemon.id)
        self._rids = count(1)
        self._is_woken = False
        self._is_changing = False  # the mutex of ``Changes``
        self.spawn(self._run_follower())

    def observe(self, view: View, node_list: NodeList) -> None:
        """The core has installed a regular view."""
        self._absences.observe(node_list, view.nodes, view.primary, self._clock_ms)
        self._is_woken = True

    @property
    def standing(self) -> Standing:
        return standing_of(self.daemon.core)

    @property
    def is_ready(self) -> bool:
        """What a probe finds."""
        standing = self.standing
        self._readiness.observe(standing, self._stored.store)
        return standing.primary and standing.has_state and not self._readiness.awaits_votes

    @property
    def _stored(self) -> StoredNode:
        assert self._disk.stored is not None
        return self._disk.stored

    @property
    def _clock_ms(self) -> int:
        return self.daemon.clock() // 1000

    # -- requests ----------------------------------------------------------------------------

    def hello(self, keys: Sequence[ClusterKey], question: Mapping[str, Any]) -> Running:
        stored = self._stored
        _check_secret(stored.store, keys)
        try:
            standing, store = self._present()
        except RequestFailed:
            verdict, node_list = Verdict.NO_QUORUM, None
        else:
            _check_secret(store, keys)
            node_list = standing.node_list
            verdict = rules.verdict(node_list, store, question["host"], Identity(*question["was"]))
        assert self._disk.identity is not None
        return Running(TERMS, stored.store.cluster, self._disk.identity, verdict, node_list)

    def enter(self, keys: Sequence[ClusterKey], request: Mapping[str, Any], disk: SimDisk) -> Task[bytes]:
        """Return the files of the caller's node. Only the rules look at the caller's ``disk``."""
        entry, number = Entry(disk, disk.identity, keys), rules.entry_number(request["host"])

        def next_draft(standing: Standing, store: KeyStore) -> Draft | None:
            _check_secret(store, keys)
            return rules.enter(standing, store, CLUSTER, {**request, "reads": VERSION}, self._world.now / SECOND)

        _check_secret(self._stored.store, keys)
        standing, store = yield from self._make(next_draft, duties.ENTER_S, entry)
        row = invited(store, number)
        assert row is not None
        return StoredNode(CLUSTER, row.node, standing.node_list, number, store).encode()

    def resign(self) -> Task[bool]:
        me, deadline = self.daemon.id, self._world.now + (duties.RESIGN_S - duties.STEP_S) * SECOND
        state = yield from self._order(partial(rules.announce_stop, node=me), "announcement", deadline)
        announcements = rules.Announcements(me, self._world.plan.settle / SECOND)
        while (now := self._world.now) < deadline and not announcements.is_turn(*state, now / SECOND):
            yield int(duties.SETTLE_POLL_S * SECOND)
            state = yield from self._order(lambda standing, store: None, "look", deadline)
        state = yield from self._order(partial(rules.resign, node=me), "resignation", deadline)
        return rules.has_resigned(*state, me)

    def change_secret(self, secret: ClusterKey) -> Task[None]:
        def next_draft(standing: Standing, store: KeyStore) -> Draft | None:
            assert store.autopilot is not None
            after = rules.configured(store.autopilot, secret, False, None, None)
            return None if after == store.autopilot else Draft(replace(store, autopilot=after))

        yield from self._make(next_draft, PATIENCE_S, "new secret")

    def command(self, verb: str, args: Mapping[str, Any]) -> Task[None]:
        """Change the node list, and return when the change is in force."""
        rid, replies = next(self._rids), self.daemon.replies
        self._ring.disturbed()
        self.daemon.request(SESSION, rid, "nodes", verb, args)
        yield 0  # the process may have crashed with that
        if not (yield from self.wait_for(lambda: rid in replies, ANSWER_S * SECOND)):
            raise RequestFailed("busy", "the change has not taken effect yet")
        ok, data = replies.pop(rid)
        if not ok:
            raise RequestFailed(data["code"], str(data))

    # -- the follower ------------------------------------------------------------------------

    def _run_follower(self) -> Task[None]:
        while True:
            self._is_woken = False
            try:
                pause = yield from self._follow()
            except RequestFailed as error:
                pause = follower.VOTE_S if error.code in PASSING else follower.AGAIN_S
                if error.code not in PASSING:
                    self._world.note(self.daemon.host, "duty refused", error)
            yield from self.wait_for(lambda: self._is_woken, (pause or math.inf) * SECOND)

    def _follow(self) -> Task[float | None]:
        if not self.standing.primary:
            return follower.AGAIN_S
        standing = self._primary()
        is_first, pause = self.daemon.id == min(standing.present), None
        if not standing.node_list.is_managed:
            if is_first:
                yield from self._name_in_list(standing, self._stored.store.digest, None)
            return None
        standing, store = self._present()
        if is_first:
            standing, store = yield from self._make(self._next_vote, 0, "vote")
            if votes.next_change(standing, store, self._absences, self._clock_ms):
                pause = follower.VOTE_S
        self._readiness.observe(standing, store)
        if self.daemon.id != min(standing.present):
            return pause
        yield from self._make(self._next_duty, 0, "duty")
        assert store.autopilot is not None
        is_waiting = (standing.absent and store.autopilot.remove_after_ms) or votes.is_pending(standing, store)
        return pause or (duties.LOOK_S if is_waiting else None)

    def _next_duty(self, standing: Standing, store: KeyStore) -> Draft | None:
        return rules.next_duty(standing, store, self._absences, self._clock_ms)

    def _next_vote(self, standing: Standing, store: KeyStore) -> Draft | None:
        if store.updated(standing.node_list) != store:
            return Draft(store)
        draft = votes.next_change(standing, store, self._absences, self._clock_ms)
        if draft and all(each.view == standing.view and each.has_state for each, _ in self._states(standing)):
            return draft
        return None

    # -- changes of the key store ------------------------------------------------------------

    def _primary(self) -> Standing:
        standing = self.standing
        if not standing.primary or standing.changing:
            raise RequestFailed("busy" if standing.primary else "no_quorum", "no primary view is in force")
        return standing

    def _present(self) -> _State:
        """Store the key store and the nodes of the primary view, as ``LocalStore.follow`` does."""
        standing, stored = self._primary(), self._stored
        node_list = standing.node_list
        if not node_list.is_managed:
            raise RequestFailed("not_managed", "the founding is not complete")
        stored = stored._replace(store=self._ring.stores[node_list.key_store])
        if stored.node_list.peers != node_list.peers and node_list.peer(stored.node):
            stored = stored._replace(node_list=replace(node_list, files=stored.node_list.files))
        self._disk.stored = stored
        return standing, stored.store

    def _states(self, standing: Standing) -> list[_State]:
        states = []
        for peer in standing.members:
            host = self._world.reaches(self.daemon.host, peer.addresses[0])
            if host is None or host.member is None or host.member.daemon.ring is not self._ring:
                raise RequestFailed("unreachable", f"node {peer.node} does not respond")
            states.append(host.member._present())
        return states

    def _order(self, next_draft: _NextDraft, cause: str, deadline: float) -> Task[_State]:
        end, version = self._world.now + duties.STEP_S * SECOND, self.standing.node_list.version
        while self.standing.primary:
            with suppress(RequestFailed):
                return (yield from self._make(next_draft, 0, cause))
            if self._world.now >= end:
                if self.standing.node_list.version == version or self._world.now >= deadline:
                    break
                end, version = self._world.now + duties.STEP_S * SECOND, self.standing.node_list.version
            yield self._pause()
        raise RequestFailed("refused", "the change cannot be ordered")

    def _make(self, next_draft: _NextDraft, seconds: float, cause: str | Entry) -> Task[_State]:
        end, has_tried = self._world.now + seconds * SECOND, False
        while True:
            while self._is_changing:
                yield from self.wait_for(lambda: not self._is_changing, math.inf)
            self._is_changing = True
            try:
                standing, store = self._present()
                draft = next_draft(standing, store)
                if (draft or has_tried) and any(each != store for _, each in self._states(standing)):
                    raise RequestFailed("busy", "a member has a different key store")
                if draft is None:
                    return standing, store
                has_tried = True
                yield from self._propose(standing, store, draft, cause)
                end = self._world.now + seconds * SECOND
                continue
            except RequestFailed as error:
                if error.code not in PASSING or self._world.now >= end:
                    raise
            finally:
                self._is_changing = False
            yield self._pause()

    def _propose(self, standing: Standing, before: KeyStore, draft: Draft, cause: str | Entry) -> Task[None]:
        store = replace(draft.store, serial=before.serial + 1)
        if draft.beside is None:
            store = store.updated(standing.node_list)
        self._ring.stores[store.digest] = store
        self._ring.member_rules.proposed(self.daemon, Draft(store, draft.beside), cause)
        self._world.trace(self.daemon.host, f"proposes {cause}", draft.beside.text() if draft.beside else "")
        yield self._world.call_time()
        yield from self._name_in_list(standing, store.digest, draft.beside)

    def _name_in_list(self, standing: Standing, digest: bytes, beside: Change | None) -> Task[None]:
        self._ring.store_rules.proposed(standing.node_list.key_store, digest, standing.present)
        args = {"after": standing.node_list.digest, "digest": digest, "stored_at": list(standing.present)}
        if self._world.happens(self._world.plan.step_faults / 8) and not self._world.is_gentle:
            self.daemon.crash_soon()
        yield from self.command("key_store", {**args, "beside": beside and list(beside.row)})

    def _pause(self) -> int:
        return self._world.rng.randint(10_000, 300_000)


def _check_secret(store: KeyStore, shown: Sequence[ClusterKey]) -> None:
    """The handshake succeeds if the caller has the join secret."""
    if store.autopilot is None or store.autopilot.secret not in shown:
        raise RequestFailed("foreign", "the cluster does not accept this join secret")
