"""The plug-in that brings lock managers and their clients into the simulator of ``tests.lab.ring``.

``random_clients`` decides what the clients do. Here the clients read replies and callbacks, and the rules check
what they read. All random choices come from the seed of the run.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from random import Random
from typing import Any

from dlm.node.failures.node_fencing import STARTUP_US
from dlm.node.service import DlmService
from dlm.plugin import service as make_service
from dlm.protocol.modes import COMPATIBLE, NAMES, NONE
from dlm.table.grants.lock import PIN
from dlm.table.lockspace_options import PLAIN, Options
from tests.lab.locks.client_requests import ClientRequests
from tests.lab.locks.failure_rules import FailureRules
from tests.lab.locks.health_rules import HealthRules
from tests.lab.locks.loss_rules import check_losses, watch_freezes
from tests.lab.locks.node_failures import NodeFailures, sections
from tests.lab.locks.programs.batch_rules import watch_batches
from tests.lab.locks.programs.plugin import Programs
from tests.lab.locks.random_clients import LockOptions, RandomClients
from tests.lab.locks.reply_rules import OUTCOMES, check_failure, check_outcome
from tests.lab.locks.rules import (
    ChainRules,
    TableRules,
    check_deadline,
    check_multilocks,
    contents_of,
    watch_queues,
)
from tests.lab.locks.simulated_clients import Client, Handle, Operation, Page
from tests.lab.locks.table_watch import watch_table
from tests.lab.locks.unheard_node import UnheardNode
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SimNode
from tests.lab.ring.simulator.plugin import Plugin
from vsync.service import Service, Spawn
from vsync.testing.evs_views import Violation
from vsync.types.views import ClusterConfig

__all__ = ["LockOptions", "LockPlugin", "lock_plugins"]

PAGE_STEP = 40  #: the page is written when the deadline has moved by 1/40 of a lease (50 ms of 2 s)

#: If one of these succeeds, no older table may replace the one that has answered.
_CONFIRMING = frozenset({"lock", "lock_all", "resume", "space_set", "space_release"})


class LockPlugin(ClientRequests, Plugin):
    """The lock managers and their clients in one run of the simulator."""

    def __init__(self, seed: int, options: LockOptions | None = None) -> None:
        super().__init__(Random(f"locks/{seed}"))
        self.options = options
        self.programs: Programs | None = None
        self.granted = 0
        self.answered = 0
        self._seed = seed
        self._tables = TableRules()
        self._chain = ChainRules()
        self._confirming: set[tuple[int, int, int]] = set()  #: unanswered requests, with their nodes and sessions
        self.health_rules = HealthRules(self.lockers, lambda: self._tables.damaged)  #: added in random runs only
        self._old_pages: list[tuple[int, Page]] = []  #: by node: the lease pages of daemons that have ended
        self._inputs = 0
        self._compared_every = 1  #: positions from one comparison of the tables to the next

    # -- hooks of the simulator

    def begin(self, cluster: SimCluster) -> None:
        """Draw the options, if there are none, and start the random behavior of clients and nodes."""
        self.cluster = cluster
        cluster.checkers.quorum.on_primary.append(self._chain.in_force)
        if self.options is None:
            options = cluster.options
            self.options = LockOptions.draw(self._seed, options.chaos, options.timing.token)
            cluster.add(self.health_rules)
        self._late = self.options.late
        self._failures = FailureRules(cluster, self.options.space)
        self._random_clients = self._draw_clients(self.options)
        self._unheard_node = UnheardNode(self, self.options.unheard, self._rng)
        failing = Random(f"locks/failing/{self._seed}")
        self._node_failures = NodeFailures(self, self._demands(self.options), self.options.unknown, failing)
        if habits := self.options.programs:
            self.programs = Programs(habits, self._holders, self._fences, self._values, self._give_up_orphans)
            cluster.add(self.programs)

    def _draw_clients(self, options: LockOptions) -> RandomClients:
        return RandomClients(self, options, self._rng)

    def _demands(self, options: LockOptions) -> Options:
        """Return all that a lockspace of this run may demand after a failure."""
        return options.space

    def _configured(self, config: ClusterConfig) -> ClusterConfig:
        """Return the configuration of a lock manager."""
        assert self.options is not None
        if self.options.space == PLAIN:
            return config
        return replace(config, sections=sections(self.options.space, [peer.name for peer in config.peers]))

    def services(self, config: ClusterConfig) -> Sequence[Service]:
        """Return the lock manager for a node that starts."""
        config = self._configured(config)
        if self.programs is not None and self.programs.serves_remote:
            config = replace(config, sections={**config.sections, "remote": {}})
        locker = make_service(config)
        assert isinstance(locker, DlmService)
        self.lockers[config.node] = locker
        watch_queues(config.node, locker)
        watch_freezes(config.node, locker)
        if self.programs is not None:  # only they have kept locks
            watch_batches(locker, self.programs.met)
            watch_table(config.node, locker, self.programs.entered)
        self._failures.watch(config.node, locker)
        watch_table(config.node, locker, self._chain.entered, self._failures.entered)
        self._pages[config.node] = Page()
        return (locker,)

    def started(self, node: SimNode) -> None:
        """Set up the lock manager and let clients connect."""
        assert self.options is not None
        private = self.lockers[node.id].private
        private.yield_after, private.unused.give_back_after = self.options.contended, self.options.idle
        self.lockers[node.id].cached.cached_for = self.options.cached_for
        self._random_clients.started(node)

    def may_stand_still(self, node: SimNode) -> bool:
        """Return True if no client relies on a lease of this host and none is about to begin. A lease does not
        protect anybody from a clock that stands still.
        """
        running = self.lockers[node.id].replica.lease.running
        if node.state != "gather" and (node.state != "operational" or running):
            return False
        pages = [self._pages[node.id], *(page for host, page in self._old_pages if host == node.id)]
        pages += [own for page in pages for own in page.own.values()]
        return all(page.deadline <= node.clock() for page in pages)

    def stopped(self, node: SimNode) -> None:
        """The daemon has ended. Its clients still read what it has sent, but they request nothing more."""
        self._tables.forget(node.id)
        self._old_pages.append((node.id, self._pages[node.id]))
        for client in self.clients:
            if client.node is node and client.incarnation == node.incarnation:
                client.pending.clear()
                for handle in client.handles.values():
                    handle.operation = None
                self._forget_multilocks(client)
        self.clients = [client for client in self.clients if client.connected]

    def switched_off(self, node: SimNode) -> None:
        """The host is off, with its programs."""
        super().switched_off(node)
        if self.programs is not None:
            self.programs.switched_off(node)

    def program(self, node: SimNode, wanted: Spawn) -> tuple[int, int | None, bytes] | None:
        """Run a fence agent."""
        after, code, output = self._node_failures.program(node, wanted)
        if code == 0:
            self._failures.agent_succeeds(wanted.stdin)
        return after, code, output

    def asked(
        self, node: SimNode, session: int, rid: int, service: str, verb: str, args: Mapping[str, Any]
    ) -> None:
        """Show the rules a request of any client."""
        if service == "dlm":
            self._failures.asked(node.id, session, rid, verb, args)
            if verb in _CONFIRMING:
                self._confirming.add((node.id, session, rid))
            else:  # a restarted node may reuse the numbers
                self._confirming.discard((node.id, session, rid))

    def closed(self, node: SimNode, session: int) -> None:
        """Show the rules the end of any client."""
        self._failures.closed(node.id, session)

    def reply(self, node: SimNode, session: int, rid: int, ok: bool, data: Any) -> None:
        """Check that each request has one reply, and put it into the client's socket. Raises ``Violation``."""
        if (node.id, session, rid) in self._confirming:
            self._confirming.remove((node.id, session, rid))
            if ok and (view := self.lockers[node.id].replica.primary) is not None:
                self._chain.confirmed(view.id)
        self._failures.answered(node.id, session, rid, ok, data)
        client = self._by_session.get((node.id, node.incarnation, session))
        if client is None or not client.alive:
            return
        operation = client.pending.pop(rid, None)
        if operation is None:
            raise Violation("ANSWER", f"node {node.id} session {session}: request {rid} is answered twice")
        self._unanswered.pop((session, rid), None)
        self.answered += 1
        self._random_clients.deliver(client, partial(self._read_reply, client, operation, ok, data))
        if ok and operation.verb in ("lock", "convert", "lock_all"):
            self._random_clients.grant_sent(node)

    def _read_reply(self, client: Client, operation: Operation, ok: bool, data: Any) -> None:
        operation.ok, operation.data = ok, data
        if ok:
            self._succeeded(client, operation, data)
        else:
            self._failed(client, operation, data)

    def push(self, node: SimNode, session: int, service: str, kind: str, data: Any) -> None:
        """Put the notice of a lost lock or a blocking callback into the client's socket."""
        client = self._by_session.get((node.id, node.incarnation, session))
        if client is not None and client.alive and service == "dlm" and kind in ("lost", "blocking"):
            self._random_clients.deliver(client, partial(self._read_push, client, kind, data))

    def _read_push(self, client: Client, kind: str, data: Any) -> None:
        handle = client.handles.get(data["h"])
        if handle is not None and kind == "blocking":
            self._asked_to_yield(handle, data["mode"])
        elif handle is not None:
            self.met["lost"] += 1
            client.drop(handle)
        if data.get("reason") == "broken":
            self.met["broken"] += 1
            verb = "confirm_break" if client.session % 2 else "unlock"  # older clients only release the handle
            self.cluster.scheduler.after(1, partial(self.post, client, verb, h=data["h"]))

    def carried_out(self, node: SimNode) -> None:
        """Write the lease page as the daemon's shell does, and check the lock table."""
        locker, page = self.lockers[node.id], self._pages[node.id]
        generation, deadline = locker.lease(0)
        step = self.cluster.options.timing.lease // PAGE_STEP
        resumed = any(session not in locker.own_leases for session in page.own)
        page.own = {session: Page(*locker.lease(session)) for session in locker.ahead}
        if generation != page.generation or deadline < page.deadline or deadline >= page.deadline + step:
            ended = generation != page.generation
            lapsed = ended or node.clock() >= page.deadline
            page.generation, page.deadline = generation, deadline
            if ended and not locker.replica.backlog.busy:
                check_losses(node.id, locker, self.clients)
            if lapsed:
                self._check_renewed(node)
        if resumed:
            self._check_renewed(node)
        check_deadline(node.id, locker)
        if locker.replica.backlog.busy:
            return  # the rules of the table hold between events
        if not locker.table.applied % self._compared_every:
            self._tables.check(node.id, locker)
        if locker.replica.complete and self._unanswered and not locker.table.deferred:
            check_multilocks(node.id, locker, self._unanswered.values())
        self._inputs += 1
        if self._inputs % 50 == 0:
            self._tables.invariants(node.id, locker)
            check_losses(node.id, locker, self.clients)

    def settle(self, cluster: SimCluster) -> None:
        """Let the clients release their locks and request nothing new. Scripted tests call this at their end."""
        self._random_clients.over = self._unheard_node.over = True
        self._node_failures.settle()
        cluster.scheduler.after(1, self._random_clients.drain)

    def patience(self, cluster: SimCluster) -> int:
        """A node that was removed before it started is fenced only after the time that nodes have for their
        start.
        """
        assert self.options is not None
        return 2 * STARTUP_US if cluster.options.nodes_interval and self.options.space.fencing else 0

    def settled(self, cluster: SimCluster) -> str:
        """Return what is still missing: replies, and after ``settle`` releases and tables at equal positions."""
        for client in self.clients:
            if client.connected and client.pending:
                operation = next(iter(client.pending.values()))
                return (
                    f"{operation.handle}: {operation.verb} of {operation.handle.name!r} has no answer "
                    f"since {operation.since / 1000:.0f} ms"
                )
            if client.connected and client.inbox:
                return f"a client of node {client.node.id} has not read what it was told"
            if client.connected and client.handles and self._random_clients.over:
                handle = next(iter(client.handles.values()))
                return f"{handle} of {handle.name!r} is not released"
        for node, locker in self._running():
            if not locker.replica.complete or locker.replica.backlog.busy:
                return f"node {node} has no complete table"
            if self._random_clients.over and locker.cached.names:
                return f"a client of node {node} caches a lock"
            if self._random_clients.over and len(locker.replica.outbox):
                return f"node {node} has messages under way"
        if self._random_clients.over and (left := self.with_orphans()):
            return f"node {left[0].id} has orphans"
        waiting = [node for node, locker in self._running() if locker.table.failures]
        if self._random_clients.over and waiting:
            return f"node {waiting[0]} still waits after a failure"
        if self._random_clients.over and len({(x.table.ring, x.table.applied) for _, x in self._running()}) > 1:
            return "the tables stand at different positions"
        return ""

    def finish(self, cluster: SimCluster) -> None:
        """Check that all tables are complete and equal, and that only pins are left. Raises ``Violation``."""
        for node, locker in self._running():
            self._tables.check(node, locker)
            self._tables.invariants(node, locker)
            for key in locker.table.names:
                known = contents_of(locker.table, key)
                if known is not None and (ghosts := known.locks.keys() - {PIN}):
                    raise Violation("TABLE", f"node {node}: {key!r} has a ghost lock {min(ghosts)}")

    # -- what the clients read

    def _succeeded(self, client: Client, operation: Operation, data: dict[str, Any]) -> None:
        handle = operation.handle
        if operation.verb == "cancel":
            for each in operation.together or (handle,):
                each.canceling = False
        if operation.verb == "lock_all":
            if [row["h"] for row in data["locks"]] != [each.h for each in operation.together]:
                raise Violation("MULTI", f"{handle}: not all of the locks were granted: {data['locks']}")
            self.met["together"] += 1
            for each, row in zip(operation.together, data["locks"], strict=True):
                self._succeeded(client, replace(operation, verb="lock", handle=each, mode=each.asked), row)
        if operation.verb == "unlock" and "valblk" in operation.flags:
            self._values.writes(handle)  # only now it is certain that the value survives every failure
        if operation.verb not in ("lock", "convert"):
            return
        handle.operation = None
        if operation.verb == "convert" and "valblk" in operation.flags and data["mode"] <= handle.granted:
            self._values.writes(handle)
        handle.persistent = handle.persistent or not operation.flags.isdisjoint({"persistent", "orphan"})
        if handle.over:
            return  # released before the reply arrived
        check_outcome(operation, data)
        new_fence = data["fence"] > handle.fence
        handle.mode = handle.granted = data["mode"]
        handle.fence, handle.generation = data["fence"], data["generation"]
        self.granted += 1
        self.met.update(word for word, bit in OUTCOMES.items() if data["flags"] & bit)
        self.met.update(operation.flags & {"orphan", "expedite", "quecvt"})
        self.believes(handle, new_fence)
        if new_fence and data["value_read"] and data["value_valid"]:
            self._values.reads(handle, data["value"])

    def _failed(self, client: Client, operation: Operation, data: dict[str, Any]) -> None:
        handle, verb, code = operation.handle, operation.verb, data["code"]
        self.met[code] += 1
        check_failure(operation, data)
        for each in operation.together if verb == "lock_all" else ():
            each.operation = None
            client.drop(each)
        if verb in ("lock", "convert"):
            handle.operation = None
        if verb == "lock":
            client.drop(handle)
        elif verb == "convert" and not handle.over:
            if code == "no_quorum":
                handle.listens = operation.listened  # its node refused it without a message, so nothing changed
            if code in ("lost", "unknown"):
                client.drop(handle)
            else:
                handle.granted = data.get("mode", handle.granted)  # with CONVDEADLK the old mode may be given up
                handle.mode = handle.granted

    def _asked_to_yield(self, handle: Handle, mode: int) -> None:
        """Check that a client which gets a blocking callback wanted them and blocks the other request. This cannot
        be checked after the end of its daemon, or while it waits for the reply to a later request.
        """
        if handle.operation is None and not handle.over and handle.client.connected:
            if not handle.listens:
                raise Violation("BLOCKING", f"{handle} is told that it blocks {NAMES[mode]} and never asked to be")
            if handle.granted == NONE or COMPATIBLE[handle.granted][mode]:
                raise Violation("BLOCKING", f"{handle} holds {handle.granted}, which does not block {NAMES[mode]}")
        self.met["advice"] += 1
        self._random_clients.asked_to_yield(handle)

    def _check_renewed(self, node: SimNode) -> None:
        """Check the handles of a node whose lease has expired and was renewed: they are valid again."""
        for client in self.clients:
            if client.node is node:
                for handle in client.handles.values():
                    self._holders.check(handle)


def lock_plugins(seed: int) -> tuple[LockPlugin]:
    """Return the plug-in for a run with this seed."""
    return (LockPlugin(seed),)
