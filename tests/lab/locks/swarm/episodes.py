"""Operations and disasters that take several steps, played one after the other on a cluster with a keep time.

An episode is a generator that yields how many µs it waits. The next one begins when all nodes grant locks again.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator, Mapping
from dataclasses import replace
from functools import partial
from random import Random
from typing import Any

from dlm.client.aio.held import AsyncHeld
from dlm.protocol.modes import NL
from tests.lab.locks.programs.beliefs import Belief
from tests.lab.locks.programs.incidents import Incidents
from tests.lab.locks.programs.lasting import Rival
from tests.lab.locks.programs.losses import RETURN_LEASES
from tests.lab.locks.programs.plugin import FIRST_NUMBER, Programs
from tests.lab.locks.programs.program import SOCKET_US
from tests.lab.locks.swarm.plan import KEEP_TIMES, LEASE, TOKEN, Plan
from tests.lab.ring.faults.stalls import stall_majority
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SESSION, SimNode
from tests.lab.ring.simulator.plugin import Plugin
from vsync.testing.evs_views import Violation

Steps = Iterator[int]
POLL = TOKEN // 10
LONGEST_WAIT = 40 * LEASE
_KEEP_TO_MOVE = 3 * LEASE  #: A client waits two leases for its node, and needs one to move.
_CONFIRMED = frozenset({"keep", "resume", "convert", "unlock"})


class Episodes(Plugin):
    """Plays the episodes of a plan. Each has the name of a method: ``"crash"`` is ``_crash``."""

    def __init__(self, plan: Plan, world: Programs, incidents: Incidents) -> None:
        self.running = bool(plan.episodes)
        self._plan, self._world, self._cluster = plan, world, world.cluster
        self._incidents = incidents
        self._rng = Random(f"swarm/episodes/{plan.seed}")
        self._nodes = list(world.cluster.nodes.values())
        self._keep = plan.ring.timing.keep  #: The current setting.
        self._report: Mapping[str, Any] = {}  #: The reply to the latest drain.
        self._aiming = False
        self._aimed_at: set[tuple[int, int]] = set()  #: Sessions and requests whose confirmation causes a crash.

    # -- hooks of the simulator

    def begin(self, cluster: SimCluster) -> None:
        """Start when the programs have had time to take their locks."""
        cluster.scheduler.at(self._plan.start + TOKEN, self._step, self._play())

    def stopped(self, node: SimNode) -> None:
        """Most transports notice at once that a process has ended."""
        if self._rng.random() < 0.8:
            for other in self._others(node):
                self._cluster.scheduler.after(0, other.peer_gone, node.id)

    def asked(
        self, node: SimNode, session: int, rid: int, service: str, verb: str, args: Mapping[str, Any]
    ) -> None:
        """Choose requests to aim at. Some follow a SAFE message, which delays their delivery at the other nodes."""
        if self._aiming and session > FIRST_NUMBER and rid and verb in _CONFIRMED:
            self._aimed_at.add((session, rid))
            if self._rng.random() < 0.7:
                self._rng.choice(self._nodes).send(safe=True)

    def reply(self, node: SimNode, session: int, rid: int, ok: bool, data: Any) -> None:
        """Read the report of a drain, or crash a node as soon as it has sent a confirmation."""
        if ok and session == SESSION and rid:
            self._report = data
        elif ok and self._aiming and (session, rid) in self._aimed_at:
            self._aiming = False
            self._world.met["crash after a confirmation"] += 1
            self._cluster.network.drop = lambda src, dst, frame: src == node.id
            self._cluster.scheduler.after(1, node.crash)

    # -- steps

    def _step(self, steps: Steps) -> None:
        if (delay := next(steps, None)) is None:
            self.running = False
        else:
            self._cluster.scheduler.after(delay, self._step, steps)

    def _play(self) -> Steps:
        yield from self._recovery()
        for name in self._plan.episodes:
            yield from getattr(self, "_" + name)(self._busy_node())
            yield from self._recovery()

    def _until(self, condition: Callable[[], object], what: str) -> Steps:
        yield from self._at_most(LONGEST_WAIT, condition)
        if not condition():
            raise Violation("EVS-E26", f"the operator has waited in vain for {what}")

    def _at_most(self, duration: int, condition: Callable[[], object]) -> Steps:
        for _ in range(duration // POLL):
            if condition():
                return
            yield POLL

    def _recovery(self) -> Steps:
        """Repair everything, and wait until no lock is parked, as docs/restarts.md tells operators."""
        self._cluster.network.drop = None
        for node in self._nodes:
            node.start()
        doors = self._world.doors
        yield from self._until(lambda: all(door.serves() for door in doors.values()), "all nodes to grant locks")
        yield from self._until(lambda: not any(door.has_parked_locks() for door in doors.values()), "the resumes")
        yield self._rng.randint(1, TOKEN // 2)

    def _held(self) -> list[Belief]:
        beliefs = [belief for program in self._world.running for belief in program.beliefs]
        return [each for each in beliefs if each.held.space == "default" and each.mode != NL and each.valid()]

    def _busy_node(self) -> SimNode:
        """Draw a node, mostly the one with the most locks."""
        homes = [belief.program.home for belief in self._held()]
        return max(self._nodes, key=homes.count) if self._rng.random() < 0.9 else self._rng.choice(self._nodes)

    def _downtime(self, restart: int) -> int:
        """Return how long a daemon may be off if the whole restart, up to the last resume, is to take this long."""
        return max(restart - max((program.time_to_resume() for program in self._world.running), default=0), 1)

    def _others(self, node: SimNode) -> list[SimNode]:
        return [other for other in self._nodes if other is not node]

    def _stop(self, node: SimNode) -> Steps:
        node.leave()
        yield from self._until(lambda: not node.up, f"node {node.id} to stop")

    def _ask_drain(self, node: SimNode, on: bool) -> Generator[int, None, int]:
        """Begin or undo a drain. Return the time that it promises for a restart."""
        self._report = {}
        node.request(SESSION, 1, "dlm", "drain", {"on": on})
        yield from self._until(lambda: self._report, "the report of a drain")
        return int(self._report["keep_us"])

    def _set_keep(self, node: SimNode, keep: int) -> Steps:
        """Change the keep time by command. Some operators also write it into the files."""
        world = self._world
        world.met["keep time raised" if keep > self._keep else "keep time lowered"] += 1
        self._keep, world.longest_keep = keep, max(keep, world.longest_keep)
        self._cluster.disturbed()
        answer = {"locks.answer": "stable"} if self._plan.opts_in else {}
        node.request(SESSION, 0, "nodes", "configure", {"settings": {"timing.keep_ms": keep // 1000, **answer}})
        yield from self._until(lambda: all(n.core.config.timing.keep == keep for n in self._nodes), "the setting")
        for each in self._nodes if self._rng.random() < 0.3 else ():
            each.config = replace(each.config, timing=replace(each.config.timing, keep=keep))
        yield from self._recovery()

    def _challenge(self, belief: Belief, breaks: bool) -> None:
        """Stall a holder for as long as its handle can be valid, and let a new program ask for its lock."""
        belief.program.stop(self._world.longest_keep + 2 * LEASE)
        rival = self._world.start(self._rng.choice(self._nodes))
        self._world.add_task(Rival(rival, belief.held.name, breaks))

    # -- planned operations

    def _restart(self, node: SimNode) -> Steps:
        yield from self._stop(node)
        yield self._rng.randint(1, self._downtime(min(KEEP_TIMES)))
        self._world.met["graceful restart"] += 1

    def _rolling_restart(self, node: SimNode) -> Steps:
        for each in (node, *self._others(node)):
            yield from self._stop(each)
            self._world.met["graceful restart"] += 1
            yield from self._recovery()

    def _drain_and_undo(self, node: SimNode) -> Steps:
        yield from self._ask_drain(node, True)
        yield self._rng.randint(1, TOKEN)
        yield from self._ask_drain(node, False)

    def _drain_and_restart(self, node: SimNode) -> Steps:
        promised = yield from self._ask_drain(node, True)
        yield self._rng.randint(1, TOKEN // 2)
        yield from self._stop(node)
        yield self._downtime(promised)
        self._world.met["restart as long as promised"] += 1

    def _change_and_restart(self, node: SimNode) -> Steps:
        yield from self._set_keep(node, self._rng.choice([keep for keep in KEEP_TIMES if keep != self._keep]))
        yield from self._drain_and_restart(node)

    def _restart_after_burst(self, node: SimNode) -> Steps:
        """A program gets many locks simultaneously. Its node stops, mostly while it asks for tickets (M28)."""
        program, count = self._world.start(node), self._rng.randint(2, 8)
        keeper, handles = program.client._connection.keeper, list[AsyncHeld]()

        async def acquire(number: int) -> None:
            handles.append(await program.client.acquire(b"young%d/%d" % (program.pid, number)))
            program.got(handles[-1])

        def stop_if_asking() -> None:
            if keeper.keeps.batches.in_flight:
                keeper.after_look = bool
                self._world.met["stop among requests for tickets"] += 1
                self._cluster.scheduler.after(self._rng.randint(0, 2 * SOCKET_US), node.leave)

        for number in range(count):
            program.process.spawn(partial(acquire, number))
        yield from self._until(lambda: len(handles) == count, "a burst of grants")
        keeper.after_look, keeper.keeps.batches.size = stop_if_asking, self._rng.choice([1, 3, 8])
        patience = 2 * LEASE if self._rng.random() < 0.8 else self._rng.randint(0, LEASE)
        yield from self._at_most(patience, lambda: node.leaving or not node.up)
        keeper.after_look = bool
        yield from self._restart(node)
        yield from self._recovery()
        program.process.spawn(program.client.close)
        yield from self._until(lambda: program.client._connection.closed, "the end of the program with the burst")

    # -- disasters

    def _change_keep(self, node: SimNode) -> Steps:
        choices = [keep for keep in (0, *KEEP_TIMES) if keep != self._keep]
        yield from self._set_keep(node, self._rng.choice(choices))

    def _crash(self, node: SimNode) -> Steps:
        node.crash()
        yield self._rng.randint(1, self._rng.choice([TOKEN, TOKEN, self._keep + LEASE]))

    def _crash_after_confirmation(self, node: SimNode) -> Steps:
        """Sometimes a second node crashes, too, so that the next view has no quorum."""
        self._aiming = True
        yield from self._at_most(2 * LEASE, lambda: not self._aiming)
        self._aiming = False
        if self._rng.random() < 0.5:
            node.crash()
        yield self._rng.randint(2, LEASE)

    def _lose_disk(self, node: SimNode) -> Steps:
        """The clients may reach the new process before its peers do. Its new file often lacks the keep time."""
        yield from self._stop(node) if self._rng.random() < 0.5 else self._crash(node)
        node.lose_disk()
        if self._rng.random() < 0.7:
            node.config = replace(node.config, timing=replace(node.config.timing, keep=0))
        self._cluster.partition([other.id for other in self._others(node)])
        node.start()
        yield self._rng.randint(1, TOKEN)
        self._cluster.heal()
        self._world.met["one disk lost"] += 1

    def _lose_all_disks(self, node: SimNode) -> Steps:
        """The operator waits for a keep time that the files do not have, as docs/guarantees.md demands."""
        if kept := [belief for belief in self._held() if belief.is_kept()]:
            self._challenge(self._rng.choice(kept), breaks=False)
        for each in self._nodes:
            each.crash()
            each.lose_disk()
        self._keep = min(each.config.timing.keep for each in self._nodes)
        yield self._world.longest_keep - self._keep + self._rng.randint(1, TOKEN // 2)
        self._world.met["all disks lost"] += 1

    def _lose_quorum(self, node: SimNode) -> Steps:
        """The node is alone for longer than a release may wait."""
        for other in self._others(node):
            other.crash()
        yield self._world.longest_keep + (RETURN_LEASES + 2) * LEASE
        self._world.met["lasting loss of quorum"] += 1

    def _stall_majority(self, node: SimNode) -> Steps:
        """A majority stalls for at most half of the time that a kept lock outlasts. That must not cost one."""
        longest = min((LEASE + self._keep) // 2, self._downtime(self._keep))
        length = self._rng.choice([longest, self._rng.randint(longest // 5, longest)])
        yield from self._at_most(2 * LEASE, lambda: any(belief.is_kept() for belief in self._held()))
        self._world.met["remote lock kept through a stall of a majority"] += any(
            belief.is_kept() and belief.program.node is None for belief in self._held()
        )
        self._incidents.is_short_stall = True
        stall_majority(self._cluster, self._rng, length)
        yield LEASE + self._keep  # by then, a lock that was neither renewed nor resumed has expired
        self._incidents.is_short_stall = False

    def _break_kept(self, node: SimNode) -> Steps:
        """Break the locks of stalled holders, preferably those that have moved."""
        kept = [belief for belief in self._held() if belief.is_kept()]
        moved = [belief for belief in kept if belief.was_resumed()]
        for belief in list({belief.program: belief for belief in moved or kept}.values())[:2]:
            self._challenge(belief, breaks=True)
            self._world.met["resumed lock broken" if moved else "kept lock broken"] += 1
        yield 2 * LEASE

    def _stall_after_grant(self, node: SimNode) -> Steps:
        """A remote program stalls before it can ask to keep its new lock. That must not cost it the lock (M12).

        It may first have waited for the lock for so long that its session rests.
        """
        if not (self._keep and self._world.serves_remote):
            return
        program = self._world.start(node, remote=True)
        program.must_not_lose, stall = True, self._rng.randint(LEASE, self._keep)
        name, wait = b"stall%d" % program.pid, self._rng.choice([0, self._rng.randint(LEASE, 2 * LEASE)])
        first_holder = self._world.start(node)

        async def hold_first() -> None:
            held = await first_holder.client.acquire(name)
            program.process.spawn(work)
            await first_holder.process.sleep(wait)
            await held.release(wait=True)
            await first_holder.client.close()

        async def work() -> None:
            held = await program.client.acquire(name)
            program.got(held)
            program.stop(stall)
            await program.process.sleep(stall + LEASE)
            await held.release(wait=True)
            await program.client.close()

        first_holder.process.spawn(hold_first)
        yield from self._until(lambda: program.client._connection.closed, "the end of the stalled program")
        self._world.met["stall after a grant"] += 1

    def _strand_holder(self, node: SimNode) -> Steps:
        """A node hangs, or is partitioned from the others. A remote holder that rests there must move in time."""
        if not (self._keep >= _KEEP_TO_MOVE and self._world.serves_remote):
            return
        program = self._world.start(node, remote=True)
        program.must_not_lose, rest = True, self._rng.randint(2 * LEASE, 3 * LEASE)
        outage = self._keep + 2 * LEASE

        async def work() -> None:
            held = await program.client.acquire(b"stranded%d" % program.pid)
            program.got(held)
            await program.process.sleep(rest + outage)
            await held.release(wait=True)
            await program.client.close()

        program.process.spawn(work)
        yield from self._until(lambda: program.beliefs, "the lock of the remote holder")
        yield rest
        if self._rng.random() < 0.5:
            node.pause()
        else:
            self._cluster.network.drop = lambda src, dst, frame: (src == node.id) != (dst == node.id)
        yield outage
        node.resume()
        self._cluster.network.drop = None
        yield from self._until(lambda: program.client._connection.closed, "the end of the remote holder")
        self._world.met["resting holder stranded"] += 1
