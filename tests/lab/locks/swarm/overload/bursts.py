"""Plays a burst of a greedy user on slow CPUs, and judges what it does to the cluster.

CALM      The view does not change. If the greedy user's node was cut off, that holds from its return.
FAIR      Another user's lock and its release take at most ``FAIR_US``. HELD excuses no loss of a lock.
          As the guarantee says, that time begins when the node has sent what gathered while it had no quorum.
PROGRESS  With the window, locks are granted in each second of the burst, and normally soon after it. A node whose
          ring has stalled still takes on requests, so that their timeouts run. A dictionary works after the burst.
RELEASE   The unsent requests of a single greedy program do not delay its release for as long as a lease.
WAITERS   All waiters for one name get into the cluster's queue.
ORDER     The library sends the requests for new locks in the order of their calls.
UNSENT    The calls leave no lock behind.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from dlm import Mode
from tests.lab.locks.programs.incidents import Incidents
from tests.lab.locks.programs.plugin import Programs
from tests.lab.locks.programs.program import Program
from tests.lab.locks.rules import contents_of
from tests.lab.locks.swarm.episodes import Episodes, Steps
from tests.lab.locks.swarm.overload.callers import GREEDY, HOT, PAGE, TAKEN, Greedy, Worker
from tests.lab.locks.swarm.overload.dictionary import Dictionary
from tests.lab.locks.swarm.overload.order import NEW_LOCKS, OrderRules
from tests.lab.locks.swarm.overload.scripts import CROWD, FAST, SECOND, WRITE, Overload
from tests.lab.locks.swarm.plan import Plan
from tests.lab.ring.simulator.host import SimNode
from vsync.testing.evs_views import Violation
from vsync.testing.observations import Noted

FAIR_US = SECOND
#: Of ``Overload.capacity``, under a steady load with timeouts. Frames leave about 70 % of it without overload.
LEAST_SHARE = 0.4
RECOVERY_US = 4 * SECOND
DRAINED_US = 60 * SECOND  #: calls without a timeout may need so long
LEFT_US = 20 * SECOND  #: more than a lease and the keep time
_GREEDY_USER, _OTHER_USERS = 1000, 2000
_SMALL, _LARGE = "small values", "large values"
_LOOK_US = 50_000
_CROWD_US = 4 * SECOND  #: until the last multi-locks have timed out
_SETTLING_US = SECOND  #: for a node that has returned to fetch the table and its lease


class Bursts(Episodes):
    """Plays ``Plan.overload``."""

    def __init__(self, plan: Plan, world: Programs, incidents: Incidents, script: Overload) -> None:
        super().__init__(plan, world, incidents)
        self.running, self._script, self._home = True, script, world.cluster[script.home]
        self._clock = world.cluster.scheduler
        self._greedy: list[Greedy] = []
        self._workers: list[Worker] = []
        self._dictionaries: dict[str, Dictionary] = {}
        self._order: dict[int, OrderRules] = {}
        self._last_handle: dict[int, int] = {}  # by session
        self._is_calm = False  # the view must not change
        self._settled_at = 0
        self._is_cut = self._was_cut = False
        self._may_release = False  # the holder of ``HOT``
        self._cluster.trace.subscribe(Noted, self._noted)

    # -- hooks of the simulator

    def started(self, node: SimNode) -> None:
        """Watch the order of its requests."""
        self._order[node.id] = OrderRules(node, self._world.met)

    def asked(
        self, node: SimNode, session: int, rid: int, service: str, verb: str, args: Mapping[str, Any]
    ) -> None:
        """Judge the greedy user's requests for new locks."""
        for greedy in self._greedy if verb in NEW_LOCKS else ():
            if session in greedy.program.sessions:
                if args["h"] < self._last_handle.get(session, 0):
                    raise Violation("ORDER", f"{greedy.program} has sent handle {args['h']} behind a later one")
                self._last_handle[session] = args["h"]
                greedy.arrived(args)

    def _noted(self, event: Noted) -> None:
        if event.name == "gather_entered" and self._is_calm:
            raise Violation("CALM", f"node {event.who.node} gives up its view: {dict(event.fields)}")

    # -- steps

    def _play(self) -> Steps:
        script = self._script
        yield from self._recovery()
        for node in self._nodes:
            node.limit_cpu(FAST)
        self._start_programs()
        yield SECOND
        yield from self._await_dictionaries("does not open")
        if script.was_fast:
            self._begin_calls(300, ("patient",))
            yield 2 * SECOND
        for slow in script.slow:
            self._cluster[slow].limit_cpu(script.cpu)
        self._is_calm = True
        self._look()
        yield self._rng.randint(1, SECOND // 2)
        yield from self._burst()
        yield from self._aftermath()
        yield from self._close_dictionaries()
        self._is_calm = False
        for worker in self._workers:
            worker.is_done = True
        late = Violation("FAIR", "another user's last lock is late")
        yield from self._within(FAIR_US, lambda: not any(each.began for each in self._workers), late)

    def _start(self, node: SimNode, uid: int, remote: bool = False) -> Program:
        program = self._world.start(node, uid=uid, remote=remote)
        program.roams, program.must_not_lose = False, not self._script.loses_quorum
        return program

    def _start_programs(self) -> None:
        script = self._script
        counted: set[tuple[bytes, int]] = set()
        for _ in range(script.programs):
            program = self._start(self._home, _GREEDY_USER, script.are_remote)
            self._greedy.append(Greedy(program, script.has_window, counted))
            self._greedy[-1].call("patient")  # opens the session
        self._greedy[0].take_first()
        self._open_dictionary(_SMALL, _GREEDY_USER, script.writers)
        self._open_dictionary(_LARGE, _GREEDY_USER + 1, CROWD if script.large_bytes else 0)
        for node in self._nodes:
            self._workers.append(Worker(self._start(node, _OTHER_USERS, remote=self._rng.random() < 0.3)))
        holder = self._start(self._others(self._home)[0], _OTHER_USERS + 1)

        async def hold(name: bytes, mode: Mode) -> None:
            held = await holder.client.acquire(name, mode, timeout=None, cache=False)
            holder.got(held)
            while not self._may_release:
                await holder.process.sleep(SECOND // 4)
            await held.release()

        holder.process.spawn(partial(hold, HOT, Mode.EX))
        if script.contends:
            holder.process.spawn(partial(hold, TAKEN, Mode.EX))
            holder.process.spawn(partial(hold, PAGE, Mode.CR))

    def _begin_calls(self, count: int, kinds: tuple[str, ...]) -> None:
        for _ in range(count):
            greedy, kind = self._rng.choice(self._greedy), self._rng.choice(kinds)
            self._dictionaries[_SMALL].write() if kind == WRITE else greedy.call(kind)

    def _open_dictionary(self, name: str, uid: int, members: int) -> None:
        if members:
            self._dictionaries[name] = Dictionary(name, [self._start(self._home, uid) for _ in range(members)])

    def _close_dictionaries(self) -> Steps:
        for dictionary in self._dictionaries.values():
            dictionary.write(timeout=None)
        yield from self._await_dictionaries("takes no write after the burst")
        for dictionary in self._dictionaries.values():
            dictionary.close()
        yield from self._await_dictionaries("cannot be read and closed")

    def _await_dictionaries(self, failure: str) -> Steps:
        late = Violation("PROGRESS", f"a dictionary {failure}")
        yield from self._within(DRAINED_US, lambda: not any(d.calls for d in self._dictionaries.values()), late)

    def _burst(self) -> Steps:
        script, began = self._script, self._clock.now
        if script.loses_quorum:
            self._clock.after(SECOND // 2, self._cut)
        self._clock.after(self._rng.randint(SECOND, script.duration), self._greedy[0].release_first)
        if script.kills:
            self._clock.after(self._rng.randint(1, script.duration), self._kill)
        if script.large_bytes:
            self._dictionaries[_LARGE].write_large(script.large_bytes, began + script.duration)
        pause = int(script.clump * SECOND / (script.load * script.capacity))
        while (left := began + script.duration - self._clock.now) > 0:
            self._begin_calls(script.clump, script.calls)
            yield min(pause, left)
        if script.has_window and not script.loses_quorum:
            self._check_grants(began)
        if script.loses_quorum:
            self._cluster.heal()
            self._is_cut = False
            yield from self._within(DRAINED_US, self._is_whole, Violation("EVS-E26", "the node does not return"))
            self._is_calm, self._settled_at = True, self._clock.now + _SETTLING_US

    def _cut(self) -> None:
        self._is_calm, self._is_cut, self._was_cut = False, True, True
        self._world.met["crowd without a quorum"] += 1
        self._cluster.partition([self._home.id], [node.id for node in self._others(self._home)])

    def _is_whole(self) -> bool:
        views = [node.view for node in self._nodes if node.state == "operational"]
        return [len(view.members) for view in views if view is not None] == [len(self._nodes)] * len(self._nodes)

    def _kill(self) -> None:
        program = self._greedy.pop().program
        waiting = self._order[self._home.id].waiting
        self._world.met["program killed while its requests wait"] += any(s in waiting for s in program.sessions)
        self._world.replace(program)

    def _check_grants(self, began: int) -> None:
        script = self._script
        is_steady = script.calls == ("timed",) and script.clump < script.capacity and script.programs <= 3
        least = LEAST_SHARE * script.capacity if is_steady else 1
        granted = Counter((at - began) // SECOND for greedy in self._greedy for at in greedy.grants)
        for second in range(script.duration // SECOND):
            if granted[second] < least:
                raise Violation("PROGRESS", f"{granted[second]} grants in second {second + 1} of the burst")

    def _aftermath(self) -> Steps:
        script, ended = self._script, self._clock.now
        waiters = sum(greedy.waiters for greedy in self._greedy)
        if waiters and not script.loses_quorum:
            missing = Violation("WAITERS", f"not all {waiters} waiters get into the queue")
            yield from self._within(DRAINED_US, lambda: self._locks_on(HOT) > waiters, missing)
            self._world.met["all waiters queued"] += 1
        if script.contends:
            yield _CROWD_US
        self._may_release = True
        yield from self._within(DRAINED_US, self._calls_have_ended, Violation("PROGRESS", "a call does not end"))
        self._begin_calls(1, ("patient",))
        yield from self._within(DRAINED_US, self._calls_have_ended, Violation("PROGRESS", "no new lock is granted"))
        leaves_no_backlog = script.has_window and {"patient", "try", "waiter", "crowd"}.isdisjoint(script.calls)
        if leaves_no_backlog and (took := self._clock.now - ended) > RECOVERY_US + _SETTLING_US * self._was_cut:
            raise Violation("PROGRESS", f"a new lock is granted only {took // 1000} ms after the burst")
        yield from self._within(LEFT_US, lambda: not self._locks_on(GREEDY), Violation("UNSENT", "a lock is left"))

    def _calls_have_ended(self) -> bool:
        return not any(greedy.calls for greedy in self._greedy)

    def _within(self, limit: int, condition: Callable[[], object], otherwise: Violation) -> Steps:
        for _ in range(limit // _LOOK_US):
            if condition():
                return
            yield _LOOK_US
        raise otherwise

    def _locks_on(self, part: bytes) -> int:
        """Return how many locks and requests the greedy user's node knows on the names that contain this.

        A release cannot reach the others while the node is cut off, so its lock may be left overdue. So may
        those of a session that a client without a window gives up because a try has found no answer.
        """
        table = self._world.doors[self._home.id].locker.table
        names = [known for key in table.names if part in key and (known := contents_of(table, key))]
        excused = table.waits.overdue.locks if self._was_cut or not self._script.has_window else {}
        return sum(lock not in excused for known in names for lock in known.locks.values())

    def _look(self) -> None:
        now, order, script = self._clock.now, self._order[self._home.id], self._script
        outbox = self._world.doors[self._home.id].locker.replica.outbox
        if self._was_cut and outbox.is_paced and outbox.unsent:
            self._settled_at = max(self._settled_at, now)
        for worker in self._workers if self._is_calm else ():
            if worker.began is not None and now - max(worker.began, self._settled_at) > FAIR_US:
                raise Violation("FAIR", f"{worker.program} has waited for {(now - worker.began) // 1000} ms")
        timing = self._plan.ring.timing
        if self._is_cut and order.waiting and now - order.progress_at > 2 * timing.token_retransmit:
            raise Violation("PROGRESS", f"node {self._home.id} takes on no request while its ring has stalled")
        has_one_window = script.has_window and script.programs == 1 and not script.loses_quorum
        if has_one_window and now - (self._greedy[0].release_began or now) > timing.lease:
            raise Violation("RELEASE", f"{self._greedy[0].program} has waited for a lease to release a lock")
        for greedy in self._greedy:
            greedy.count_states()
        if self.running:
            self._clock.after(_LOOK_US, self._look)
