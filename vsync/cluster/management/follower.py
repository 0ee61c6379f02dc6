"""What a managed node does without a command: it follows the key store, gives due votes, and runs autopilot."""

from __future__ import annotations

from vsync.cluster.keystore.contents import KeyStore
from vsync.cluster.keystore.folder import REJOIN
from vsync.cluster.management.autopilot.duties import Duties
from vsync.cluster.management.autopilot.environment import Runtime
from vsync.cluster.management.changes import PASSING, Changes, Draft
from vsync.cluster.management.local_store import LocalStore
from vsync.cluster.management.lookout import Lookout
from vsync.cluster.management.member_calls import Members
from vsync.cluster.management.own_node import OwnNode, Standing
from vsync.cluster.management.port import JoinPort
from vsync.errors import NotConnected, RequestFailed, StateDirectoryError, VsyncError
from vsync.helpers.logs import get_logger
from vsync.ipc.reply import Signal
from vsync.types.status.problem import Problem

AGAIN_S = 1.0  #: while something is wrong
VOTE_S = 0.2  #: while a new node opens its port and fetches its state
QUIET_FAILURES = 10  #: in a row; only more are told

_log = get_logger("vsync.keys")


class Follower:
    """Has a thread, which sleeps until the next view while all is well, unless the join port follows a name."""

    def __init__(
        self,
        node: OwnNode,
        members: Members,
        local: LocalStore,
        changes: Changes,
        port: JoinPort,
        lookout: Lookout,
        duties: Duties,
        runtime: Runtime,
    ) -> None:
        self.problem: Problem | None = None
        self._lookout, self._duties, self._runtime = lookout, duties, runtime
        self._node, self._members, self._local, self._changes, self._port = node, members, local, changes, port
        self._bell, self._is_woken, self._closed = Signal(), False, False

    def start(self) -> None:
        self._runtime.thread("vsync-key-store", self._run).start()

    def wake(self) -> None:
        """There is a new view."""
        self._is_woken = True
        self._bell.notify()
        self._lookout.wake()

    def close(self) -> None:
        self._closed = True
        self._bell.notify()

    async def _run(self) -> None:
        failures = 0
        while not self._closed:
            self._is_woken = False
            not_open, pause = self._port.listen(self._node.addresses), None
            problem = Problem("join_port_unusable", not_open) if not_open else None
            try:
                pause, failures = await self._follow(), 0
            except NotConnected:
                return
            except VsyncError as e:
                failures += 1
                if failures <= QUIET_FAILURES and isinstance(e, RequestFailed) and e.code in PASSING:
                    pause = VOTE_S
                else:
                    is_disk = isinstance(e, StateDirectoryError)
                    problem = Problem.of(e, "key_store_unwritable" if is_disk else "key_store_stuck")
            if problem and problem != self.problem:
                _log.error("key_store_trouble", why=problem.text(managed=True))
            self.problem = problem
            pause = pause or (AGAIN_S if problem else self._port.refresh_s)
            await self._runtime.wait(lambda: self._is_woken or self._closed, pause, self._bell)

    async def _follow(self) -> float | None:
        """Return when to look again; ``None``: with the next view."""
        standing = self._node.standing()
        if not standing.primary:
            self._check_not_shut_out(standing)
            return AGAIN_S
        standing, store = await self._local.follow()
        pause = None
        if store is not None and (store.due or store.autopilot) and self._node.id == min(standing.present):
            standing, store = await self._changes.make(self._next_vote, 0)
            pause = VOTE_S if self._duties.next_vote(standing, store) else None
        # Votes come first: a dead node can be removed only when its successor has a vote.
        again = await self._duties.act(standing, store)
        return pause or again

    def _check_not_shut_out(self, standing: Standing) -> None:
        """After a change of the key the ring cannot tell this node anything, but the join ports can."""
        names = {peer.node: peer.name for peer in standing.node_list.peers}
        witness = {row["seen"]: names.get(row["node"]) for row in reversed(self._lookout.rows(standing.view))}
        if name := witness.get("removed"):
            raise VsyncError(Problem("removed", f"this node was removed from the cluster, according to {name}"))
        if name := witness.get("replaced"):
            raise VsyncError(Problem("replaced", f"another machine has replaced this node, according to {name}"))
        if (name := witness.get("ahead")) and self._node.id in names:
            cause = f"this node has missed a change of the cluster key, according to {name}"
            raise VsyncError(Problem("missed_key", cause, REJOIN.format(node=names[self._node.id])))

    async def _next_vote(self, standing: Standing, store: KeyStore) -> Draft | None:
        if store.updated(standing.node_list) != store:
            return Draft(store)  # each change updates it
        if (draft := self._duties.next_vote(standing, store)) is None:
            return None
        states = await self._members.ask_all(standing.members, "state")
        ready = all(state["view"] == standing.view and state["has_state"] for state in states.values())
        if not ready or not standing.has_state:
            return None
        # Only the node that gains a vote needs its copies: one bad disk must not hold up other handovers.
        has_copies = {peer.node: state.get("has_copies", True) for peer, state in states.items()}  # not in 0.6.0
        has_copies[self._node.id], change = standing.has_copies, draft.beside
        assert change is not None
        gains = (change.votes or 0) > standing.node_list.votes[change.node]
        return None if gains and not has_copies[change.node] else draft
