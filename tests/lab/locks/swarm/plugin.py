"""The lock managers of a swarm run: their turns take time, and operators act on them while clients hold locks."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from random import Random
from typing import Any

from dlm.node.service import DlmService
from dlm.protocol import restart_limits
from dlm.protocol.modes import NONE
from dlm.table.grants.lock import PIN
from dlm.table.lockspace_options import Options
from tests.lab.locks.node_failures import sections
from tests.lab.locks.programs.late.tasks import Judges
from tests.lab.locks.programs.limit_rule import LimitRule
from tests.lab.locks.programs.losses import LossRules
from tests.lab.locks.programs.reports import level_of
from tests.lab.locks.random_clients import LockOptions, RandomClients
from tests.lab.locks.reply_rules import EXPECTED
from tests.lab.locks.rules import Believed, contents_of
from tests.lab.locks.simulated_clients import Client, Handle, Operation, split_name
from tests.lab.locks.swarm.clients import SwarmClients
from tests.lab.locks.swarm.confirmed_options import ConfirmedOptions
from tests.lab.locks.swarm.dropped_questions import DroppedQuestions
from tests.lab.locks.swarm.episodes import Episodes
from tests.lab.locks.swarm.full_stops.goodbyes import WAIT_KEEP_TIMES, GoodbyeRule
from tests.lab.locks.swarm.full_stops.operator import FullStop
from tests.lab.locks.swarm.full_stops.pauses import PauseRule
from tests.lab.locks.swarm.full_stops.rules import FullStopRules
from tests.lab.locks.swarm.memory import MemoryLimit
from tests.lab.locks.swarm.operators import Operators
from tests.lab.locks.swarm.outages import Outages
from tests.lab.locks.swarm.overload.bursts import Bursts
from tests.lab.locks.swarm.overload.waits import Waits
from tests.lab.locks.swarm.plan import Plan
from tests.lab.locks.swarm.rare_states import FULL_STOP_SEED, KEPT_SEED, OUTAGE_SEED, OVERLOAD_SEED
from tests.lab.locks.swarm.recordings import Recordings
from tests.lab.locks.table_watch import watch_table
from tests.lab.locks.workload import LockPlugin
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SimNode
from vsync.service import Service
from vsync.testing.evs_views import Violation
from vsync.testing.observations import Noted
from vsync.types.views import ClusterConfig

_COMPARED_EVERY = 8  #: positions from one comparison of the tables to the next


class SwarmPlugin(LockPlugin):
    """The lock managers, their model clients and the operators in one swarm run."""

    model: SwarmClients
    dropped_questions: DroppedQuestions
    episodes: Episodes
    recordings: Recordings

    def __init__(self, plan: Plan) -> None:
        super().__init__(plan.seed, plan.locks)
        self.plan = plan
        self.sent: Counter[str] = Counter()  #: verbs, and ``verb.argument`` for those given and not false
        self.served: Counter[str] = Counter()  #: the same, of the requests that were not refused
        self._words: dict[tuple[int, int], list[str]] = {}  # by session and request: what its success adds to that
        self._turn, self._walk = plan.turn, plan.walk
        self._compared_every = _COMPARED_EVERY
        self._confirmed = ConfirmedOptions()

    # -- hooks of the simulator

    def begin(self, cluster: SimCluster) -> None:
        """Start clients and operators."""
        super().begin(cluster)
        cluster[max(cluster.nodes)].former = self.plan.mixed
        self._operators = Operators(self, Random(f"swarm/operators/{self.plan.seed}"))
        self.dropped_questions = DroppedQuestions(cluster, self.lockers)
        self.recordings = Recordings(cluster, self._tables)
        cluster.trace.subscribe(Noted, self._noted)
        assert self.programs is not None
        self.programs.wants_reports = bool(level_of(self.plan.seed))
        self._losses = LossRules(self.programs, self.plan.planned, self.health_rules)
        incidents = self._losses.incidents
        stop_rules = FullStopRules(self.programs, incidents)
        if self.plan.outages:
            judges = Judges(self._losses.suspensions, self._losses.overdue)
            self.episodes = Outages(self.plan, self.programs, incidents, judges)
        elif self.plan.overload is not None:
            self.episodes = Bursts(self.plan, self.programs, incidents, self.plan.overload)
        elif self.plan.full_stop is None:
            self.episodes = Episodes(self.plan, self.programs, incidents)
        else:
            self.episodes = FullStop(self.plan, self.programs, incidents, stop_rules)
            cluster.add(GoodbyeRule(self.programs, incidents))
            if self.plan.full_stop.has_recovery:
                self._node_failures.recovers_after = (WAIT_KEEP_TIMES + 1) * self.plan.ring.timing.keep
        cluster.add(self.health_rules)
        cluster.add(self._losses)
        if self.plan.ring.timing.keep:
            cluster.add(stop_rules)
        if self.programs.habits.limited:
            cluster.add(LimitRule(self.programs, incidents))
        cluster.add(PauseRule(self.programs))
        cluster.add(Waits(self.programs))
        if self.plan.memory_limit:
            cluster.add(MemoryLimit(self.lockers, self.plan.memory_limit))
        if self.episodes.running:
            cluster.add(self.episodes)
        kind = OUTAGE_SEED if self.plan.outages else KEPT_SEED if self.plan.full_stop is None else FULL_STOP_SEED
        self.programs.met[OVERLOAD_SEED if self.plan.overload else kind] += bool(self.plan.ring.timing.keep)
        self.programs.met["seed with planned operations only"] += self.plan.planned

    def _draw_clients(self, options: LockOptions) -> RandomClients:
        self.model = SwarmClients(self, self._rng)
        return self.model

    def _demands(self, options: LockOptions) -> Options:
        return Options(fencing=True, recovery=True)

    def _configured(self, config: ClusterConfig) -> ClusterConfig:
        plan = self.plan
        found = sections(plan.locks.space._replace(fencing=plan.agents), [peer.name for peer in config.peers])
        found["dlm"]["lockspace"] = {"default": plan.locks.space.row()}
        if plan.opts_in:
            del found["dlm"]["lockspace"]["default"]["answer"]
        if plan.owned:
            found["dlm"]["lockspace"]["s"] = {"owner": 0, "mode": "666", **plan.created.row()}
        if plan.remote:
            found["remote"] = {}
        return replace(config, sections=found, history=8 if plan.budgets else config.history)

    def services(self, config: ClusterConfig) -> Sequence[Service]:
        """Return a lock manager whose long work takes time: frames and requests come between two of its turns."""
        (locker,) = super().services(config)
        assert isinstance(locker, DlmService)
        watch_table(config.node, locker, self._confirmed.entered)
        self.dropped_questions.watch(config.node, locker)
        fire, next_deadline, tidy, last = locker.fire, locker.next_deadline, locker.tidy, 0

        def timed_fire(now: int) -> None:
            nonlocal last
            last = now
            fire(now)

        def after_turn() -> int | None:
            due = next_deadline()
            return due if due is None else max(due, last + self._turn)

        def late_tidy() -> None:
            table = locker.table
            if table.deferred and table.now >= table.deferred[0].at[1] + self._walk:
                tidy()

        vars(locker).update(fire=timed_fire, next_deadline=after_turn, tidy=late_tidy)
        return (locker,)

    def _noted(self, event: Noted) -> None:
        if event.name == "dlm.view" and event.fields["state"] == "running":
            self._confirmed.check(event.who.node, self.lockers[event.who.node].table)
        if event.name == "dlm.view" and len(event.fields["going_on"]) < len(self.cluster.nodes):
            delay = self._rng.randint(1, self.plan.ring.timing.token // 4)
            self.cluster.scheduler.after(delay, self._operators.members_changed, self.cluster[event.who.node])

    def asked(
        self, node: SimNode, session: int, rid: int, service: str, verb: str, args: Mapping[str, Any]
    ) -> None:
        """Count what clients of any kind send."""
        super().asked(node, session, rid, service, verb, args)
        self._confirmed.asked(session, rid, verb, args)
        words = [verb, *(f"{verb}.{word}" for word, given in args.items() if given)]
        self.sent.update(words)
        if rid:
            self._words[session, rid] = words
        else:
            self.served.update(words)  # it gets no reply

    def reply(self, node: SimNode, session: int, rid: int, ok: bool, data: Any) -> None:
        """Give a reply to the model client or the operator that has asked."""
        self._confirmed.answered(session, rid, ok, data, self.lockers[node.id].table.ring)
        words = self._words.pop((session, rid), ())
        if ok:
            self.served.update(words)
        super().reply(node, session, rid, ok, data)
        self._operators.reply(session, rid, ok)
        self.recordings.reply(session, ok, data)

    def settle(self, cluster: SimCluster) -> None:
        """The faults end, and long work is quick from now on."""
        self._turn, self._walk = min(self._turn, 20), 0
        self._operators.settle()
        self.recordings.end_all()
        super().settle(cluster)

    def patience(self, cluster: SimCluster) -> int:
        """Breaks, lock delays and failed fence agents follow each other. An overdue lock may be left after them."""
        overdue = restart_limits.OVERDUE_US * bool(cluster.options.timing.keep)
        return super().patience(cluster) + 20 * cluster.options.longest_lease + overdue

    def settled(self, cluster: SimCluster) -> str:
        """Return what is still missing."""
        return self._operators.unsettled() or super().settled(cluster) or self._lock_left()

    def _lock_left(self) -> str:
        """A lock outlasts its handle while it is broken, or while its session is closed."""
        for node, locker in self._running():
            for key in locker.table.names:
                if (known := contents_of(locker.table, key)) and (ghosts := known.locks.keys() - {PIN}):
                    return f"node {node}: {key!r} has a ghost lock {min(ghosts)}"
        return ""

    # -- faults

    def damage(self, node: SimNode) -> None:
        """Change the checksum of one table. TABLE no longer holds in this run."""
        self._tables.damaged = self._losses.incidents.table_damaged = True
        self.lockers[node.id].table.history.rolling.add(("damage", node.id))

    # -- requests of model clients

    def relied_on(self) -> list[Believed]:
        """Return the valid handles of all clients."""
        return self._holders.relied_on()

    def withheld(self) -> list[tuple[str, bytes]]:
        """Return lockspace and name of the locks that wait for something after a failure."""
        return self._failures.withheld()

    def command(self, client: Client, verb: str, space: str, args: dict[str, Any]) -> None:
        """Send a request that is not about one lock."""
        if client.connected:
            self.ask(verb, Handle(client, 0, space.encode()), NONE, False, {"space": space, **args})

    def ask(
        self,
        verb: str,
        handle: Handle,
        mode: int,
        noqueue: bool,
        more: dict[str, Any],
        together: tuple[Handle, ...] = (),
    ) -> Operation:
        """Send a request, with the lockspace that its names have, from one of the client's threads."""
        if verb in ("lock", "break"):
            space, name = split_name(more["name"])
            more = more | {"space": space, "name": name}
        elif verb == "lock_all":
            locks = [(split_name(name)[1], mode) for name, mode in more["locks"]]
            more = more | {"space": split_name(handle.name)[0], "locks": locks}
        elif verb == "unlock" and handle.operation is not None:
            more = more | {"forceunlock": True}
        if verb in ("lock", "lock_all") and self.plan.threads > 1:
            more = more | {"owner": self._rng.randrange(self.plan.threads), "xid": self._rng.choice([0, 0, 0, 7])}
        return super().ask(verb, handle, mode, noqueue, more, together)

    def connect(self, node: SimNode) -> Client:
        """Start a client. One with a habit opens ``default``, too, to follow it."""
        client = super().connect(node)
        if self.plan.habit:
            client.spaces.clear()
        return client

    def end(self, client: Client) -> None:
        """End a client. Nobody relies on an orphan that an operator may remove."""
        safe = {"purge", "odd", "orphan"}.isdisjoint(self.plan.acts)
        for handle in client.handles.values():
            handle.persistent &= safe and split_name(handle.name)[0] == "default"
        super().end(client)

    # -- what model clients read

    def push(self, node: SimNode, session: int, service: str, kind: str, data: Any) -> None:
        """Put a push into a client's socket. Some clients are stopped before they can read of a loss."""
        client = self._by_session.get((node.id, node.incarnation, session))
        if client is not None and client.alive and kind in ("lost", "space_lost"):
            self.model.maybe_stop(client, self.plan.stops, in_full=kind == "space_lost")
            if kind == "space_lost":
                self.model.deliver(client, partial(self._read_space_lost, client, data))
        if kind == "record":
            self.recordings.push(session, data)
        super().push(node, session, service, kind, data)

    def _read_space_lost(self, client: Client, data: dict[str, Any]) -> None:
        for handle in list(client.handles.values()):
            if split_name(handle.name)[0] == data["space"]:
                handle.grant_lost = True
                if handle.held:
                    self._give_up(handle)

    def _give_up(self, handle: Handle) -> None:
        """The handle is lost. Its program releases it a moment later."""
        handle.client.drop(handle)
        self.cluster.scheduler.after(1, partial(self.post, handle.client, "unlock", h=handle.h))

    def _succeeded(self, client: Client, operation: Operation, data: dict[str, Any]) -> None:
        handle = operation.handle
        if operation.verb in ("space_create", "space_open") and self.plan.habit:
            self.command(client, "space_set", handle.name.decode(), {self.plan.habit: True})
        elif operation.verb in ("space_create", "space_open", "space_set"):
            client.spaces.add(handle.name.decode())
            self.cluster.scheduler.after(1, self.model.follow_up, client, handle.name.decode())
        if operation.verb == "lock" and handle.grant_lost and not handle.over:
            self._give_up(handle)
        super()._succeeded(client, operation, data)

    def _failed(self, client: Client, operation: Operation, data: dict[str, Any]) -> None:
        verb, code = operation.verb, data["code"]
        if code == "unknown_verb" or not self._may_refuse(code):
            raise Violation("ANSWER", f"{verb} failed with {code!r} ({data['message']})")
        if verb not in EXPECTED or verb == "purge":
            return
        if verb in ("lock", "lock_all") and code in ("no_space", "closing", "draining", "permission", "too_many"):
            if code == "no_space":
                client.spaces -= {split_name(operation.handle.name)[0]} - {"default"}
            data = data | {"code": "lost"}  # the base class knows no refusals; this code ends the handle, too
        elif verb == "convert" and code in ("lost", "unknown", "draining"):  # only a push ends a handle
            data = data | {"code": "no_quorum"}  # the code with which the base class keeps it
        super()._failed(client, operation, data)

    def _may_refuse(self, code: str) -> bool:
        """False for a refusal that nothing in this run explains."""
        if code == "draining":
            return "drain" in self.sent
        return code != "too_many" or bool(self.plan.budgets or self.plan.memory_limit)
