"""Plays the script of a full stop.

TIMELY  If nothing fails, a node stops within a few leases. Once a quorum has been started again, a new lock is
        granted within the grace period and the time that the nodes need to form a view. Whatever fails, a
        stopping node does not wait long for a quorum. A rolling restart spends no time on saving the table.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial

from dlm.table.copies.lease import stretched
from tests.lab.locks.programs.calls import EXPECTED
from tests.lab.locks.programs.incidents import NEVER, Incidents
from tests.lab.locks.programs.plugin import Programs
from tests.lab.locks.programs.process import SECOND
from tests.lab.locks.swarm.episodes import Episodes, Steps
from tests.lab.locks.swarm.full_stops.goodbyes import WAIT_KEEP_TIMES
from tests.lab.locks.swarm.full_stops.rules import FILE, FullStopRules
from tests.lab.locks.swarm.plan import LEASE, TIMING, TOKEN, Plan
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SESSION, SimNode
from vsync.core.saved_state import file_pieces, stamp_and_content
from vsync.testing.evs_views import Violation

#: Healthy programs are ready within a lease, and holders that cannot keep their locks get another one.
STOP_LIMIT = 3 * LEASE
#: A node waits one lease for the quorum. By then the leases of its clients have expired too.
LIMIT_WITHOUT_QUORUM = 2 * LEASE
#: The last node may start just too late for a view, so that two are formed. The table is then transferred.
GRANT_LIMIT = stretched(LEASE) + 2 * (TIMING.merge + TIMING.consensus) + TOKEN
_MOST_MESSAGES = 24


class FullStop(Episodes):
    """The operator, and the faults that the script has."""

    def __init__(self, plan: Plan, world: Programs, incidents: Incidents, rules: FullStopRules) -> None:
        super().__init__(plan, world, incidents)
        assert plan.full_stop is not None
        self.running, self._script, self._rules = True, plan.full_stop, rules
        self._majority = len(self._nodes) // 2 + 1
        self._rng.shuffle(self._nodes)
        self._latecomers = self._nodes[self._majority :] if self._script.has_latecomers else []
        self._eager: set[SimNode] = set()  #: these start again as soon as they have stopped
        self._older_files: dict[SimNode, bytes] = {}  #: the first file that each node has saved
        self._last_start = 0
        self._is_repaired = False
        self._has_stalled_programs = not self._script.has_healthy_programs

    # -- hooks of the simulator

    def begin(self, cluster: SimCluster) -> None:
        """Start when the programs have had time to take their locks."""
        self._step(self._play())

    def started(self, node: SimNode) -> None:
        """Note the time."""
        self._last_start = self._now

    def stopped(self, node: SimNode) -> None:
        """Restart the node if it is eager, but only after the others have noticed the end of its process."""
        super().stopped(node)
        if FILE in node.saved:
            self._older_files.setdefault(node, node.saved[FILE])
        if node in self._eager:
            self._eager.remove(node)
            self._cluster.scheduler.after(self._moment(), node.start)

    # -- the script

    def _play(self) -> Steps:
        script = self._script
        yield self._plan.start + self._rng.randint(TOKEN // 2, 3 * TOKEN // 2)
        yield from self._part("before", script.before)
        began, targets = self._now, self._draw_targets()
        self._eager = set(targets) - set(self._latecomers) if script.is_eager else set()
        self._rules.is_simultaneous = self._is_simultaneous(targets)
        self._world.met["simultaneous stop with fencing"] += self._rules.is_simultaneous and script.has_fencing
        self._cluster.scheduler.after(0, self._play_aside, self._part("during", script.during))
        yield from self._stop_all(targets, script.order)
        self._repair()
        yield from self._part("between", script.between)
        yield self._draw_downtime(began)
        yield from self._part("again", script.again)
        yield from self._start_all()
        self._incidents.is_short_stop = self._is_short_stop(began)
        self._world.met["short stop that may cost no lock"] += self._incidents.is_short_stop
        yield from self._first_grant()
        yield from self._part("after", script.after)
        self._latecomers = []
        yield from self._start_all()
        yield from self._until(self._all_serve, "all nodes to grant locks")
        yield self._rng.randint(TOKEN // 2, TOKEN)

    def _part(self, when: str, word: str) -> Steps:
        if word:
            yield from getattr(self, f"_{when}_{word}")() or ()

    def _play_aside(self, steps: Steps) -> None:
        """Play a fault beside the stop. It ends with the stop."""
        if not self._is_repaired and (delay := next(steps, None)) is not None:
            self._cluster.scheduler.after(delay, self._play_aside, steps)

    @property
    def _now(self) -> int:
        return self._cluster.scheduler.now

    def _moment(self) -> int:
        """Draw a time between a part of a hop and a few rotations of a busy token."""
        hop = self._cluster.options.links.delay_high
        return self._rng.randint(1, hop * self._rng.choice([1, 2, 6]) * len(self._nodes))

    def _is_faultless(self) -> bool:
        self._incidents.sample()
        return self._incidents.unrecovered == NEVER and self._rules.file_lost == NEVER

    def _all_serve(self) -> bool:
        return all(node.up and self._world.doors[node.id].serves() for node in self._nodes)

    def _draw_targets(self) -> list[SimNode]:
        nodes = self._rng.sample(self._nodes, len(self._nodes))
        if self._script.has_recovery:
            nodes.sort(key=self._latecomers.__contains__)
        return nodes[: self._majority] if self._script.is_majority_only else nodes

    def _is_simultaneous(self, targets: Sequence[SimNode]) -> bool:
        script = self._script
        is_only_stop = script.before in ("", "stall_one") and not script.again
        return script.order == "together" and len(targets) == len(self._nodes) and is_only_stop

    def _draw_downtime(self, began: int) -> int:
        if self._script.is_long:
            return self._rng.randint(self._keep // 2, self._keep + 2 * LEASE)
        rest = max(began + self._keep // 2 - TOKEN // 2 - self._now, 1)
        return 1 if self._script.is_eager else self._rng.choice([1, self._rng.randint(1, rest), rest])

    def _is_short_stop(self, began: int) -> bool:
        script = self._script
        is_plain = not (script.again or script.before or script.has_slow_transfers or self._latecomers)
        is_short = self._last_start - began <= self._keep // 2
        return is_plain and is_short and not self._has_stalled_programs and self._is_faultless()

    # -- stops and starts

    def _stop_all(self, targets: Sequence[SimNode], order: str) -> Steps:
        """Send SIGTERM to these nodes, and wait until their processes have ended."""
        stops = {}
        for node in targets:
            if not node.up or node.leaving:
                continue
            stops[node] = node.stops
            doors = self._world.doors.values()
            self._world.met["stop during a state transfer"] += any(door.locker.replica.joiner for door in doors)
            node.leave()
            self._cluster.scheduler.after(STOP_LIMIT, self._check_stopped, node, stops[node])
            self._check_wait_for_quorum(node, stops[node], self._now)
            if order == "one_by_one":
                yield from self._until(lambda: node.stops > stops[node], f"node {node.id} to stop")  # noqa: B023
            elif order != "together":
                yield self._moment() if order == "close" else self._rng.randint(1, TOKEN // 2)
        yield from self._until(lambda: all(node.stops > before for node, before in stops.items()), "the stops")

    def _check_stopped(self, node: SimNode, stops: int) -> None:
        is_hindered = self._has_stalled_programs or self._script.has_slow_transfers
        if node.stops == stops and not is_hindered and self._is_faultless():
            raise Violation("TIMELY", f"node {node.id} has not stopped {STOP_LIMIT // 1000} ms after SIGTERM")

    def _check_wait_for_quorum(self, node: SimNode, stops: int, since: int) -> None:
        """Watch a node until it has stopped. ``since``: when it last had a quorum, or could not run."""
        if node.stops != stops:
            return
        if node.paused or (node.view is not None and node.view.primary):
            since = self._now
        if self._now - since > LIMIT_WITHOUT_QUORUM:
            text = f"is still stopping after {LIMIT_WITHOUT_QUORUM // 1000} ms without a quorum"
            raise Violation("TIMELY", f"node {node.id} {text}")
        self._cluster.scheduler.after(LEASE // 4, self._check_wait_for_quorum, node, stops, since)

    def _start_all(self) -> Steps:
        """Start all nodes but the latecomers: together, or one shortly after the other."""
        is_together = self._rng.random() < 0.4
        for node in self._nodes:
            if not node.up and node not in self._latecomers:
                node.start()
                yield 0 if is_together else min(self._moment(), TOKEN // (2 * len(self._nodes)))

    def _repair(self) -> None:
        cluster, self._is_repaired = self._cluster, True
        if self._script.during not in ("", "traffic", "full_disk"):
            cluster.heal()
            cluster.network.options = cluster.options.links
        for node in self._nodes:
            node.is_disk_full = False
            node.spare()

    def _first_grant(self) -> Steps:
        """Let a new program ask for a new lock. Only its grant shows that the nodes serve programs again."""
        if not self._is_faultless() or self._script.has_slow_transfers:
            is_served = lambda: any(door.serves() for door in self._world.doors.values())  # noqa: E731
            yield from self._at_most(self._keep + 3 * LEASE, is_served)
            return
        program, grants = self._world.start(self._nodes[0]), []

        async def work() -> None:
            held = await program.client.acquire(b"first", keep=False)
            grants.append(program.got(held))
            await held.release()

        program.process.spawn(work)
        may_be_fenced = self._script.has_fencing and not self._rules.is_simultaneous
        limit = GRANT_LIMIT + 1000 * self._plan.locks.space.lock_delay_ms
        yield from self._at_most(limit, lambda: grants or not program.process.alive)
        if not grants and not may_be_fenced and self._is_faultless():
            raise Violation("TIMELY", f"{program} has no lock {limit // 1000} ms after the start of a quorum")
        self._world.met["first grant in time"] += bool(grants)

    def _challenge_holder(self, *, is_kept: bool, breaks: bool = False, node: SimNode | None = None) -> None:
        """Stall a holder and give it a rival, which shows if its lock is granted again too early."""
        beliefs = [each for each in self._held() if each.is_kept() == is_kept and node in (None, each.program.node)]
        if beliefs:
            self._has_stalled_programs = True
            self._challenge(self._rng.choice(beliefs), breaks)

    def _crash_all_with_kept_locks(self) -> Steps:
        for node in self._nodes:
            node.request(SESSION, 0, "dlm", "drain", {"on": True})
        yield TOKEN // 2
        self._challenge_holder(is_kept=True)
        for node in self._nodes:
            node.crash()
        yield 1

    # -- before the stop

    def _before_crash_all(self) -> Steps:
        """The table that is saved has started empty, and locks of the one before it are still valid."""
        yield from self._crash_all_with_kept_locks()
        for node in self._nodes:
            node.start()
        yield self._rng.randint(TOKEN // 2, TOKEN)

    def _before_empty_start(self) -> Steps:
        """A node is cut off with the table, and returns during the wait of an empty one or around its end."""
        survivor, *others = self._nodes
        self._cluster.partition([survivor.id], [node.id for node in others])
        for node in others:
            node.crash()
        yield 1
        for node in others:
            node.start()
        wait = stretched(LEASE) + stretched(self._keep)
        yield self._rng.choice([self._rng.randint(TOKEN, wait), self._rng.randint(wait - TOKEN, wait + TOKEN)])
        apart = self._rng.choice(others)  # it may grant by its own clock while the others meet the survivor
        self._cluster.partition([apart.id], [node.id for node in self._nodes if node is not apart])
        yield self._rng.randint(1, 3 * TOKEN)
        self._cluster.heal()
        yield from self._until(self._all_serve, "all nodes to grant locks")

    def _before_crash_one(self) -> Steps:
        """A node crashes and stays away. Its programs still have a lease when the others are back."""
        node = self._busy_node()
        self._challenge_holder(is_kept=False, node=node)
        node.crash()
        self._keep_away(node)
        yield self._moment()

    def _before_stall_one(self) -> None:
        """A stalled holder delays the goodbye of its node. That node returns last."""
        if beliefs := [belief for belief in self._held() if belief.program.node is not None]:
            program, self._has_stalled_programs = self._rng.choice(beliefs).program, True
            program.stop(3 * LEASE)
            self._keep_away(program.home)

    def _keep_away(self, node: SimNode) -> None:
        self._nodes.sort(key=lambda each: each is node)
        self._latecomers = [node] if len(self._nodes) > 2 else []

    def _before_break(self) -> Steps:
        self._challenge_holder(is_kept=any(belief.is_kept() for belief in self._held()), breaks=True)
        yield self._moment()

    def _before_force(self) -> Steps:
        program = self._world.start(self._rng.choice(self._nodes))

        async def release() -> None:
            with suppress(*EXPECTED):
                await program.client.release_space("s", force=2)

        program.process.spawn(release)
        yield self._moment()

    def _before_restart_one(self) -> Steps:
        """The stop begins while one node is joining, or is receiving the table."""
        node = self._nodes[0]
        yield from self._stop(node)
        if FILE in node.saved and len(self._nodes) > self._majority and self._is_faultless():
            raise Violation("TIMELY", f"node {node.id} saves its table although a quorum stays")
        node.start()
        yield from self._soon(lambda: node.view is not None and node.view.primary)

    def _before_older_file(self) -> Steps:
        """An earlier full stop leaves files that ``damage_files`` may put back."""
        yield from self._stop_all(self._nodes, "together")
        for node in self._nodes:
            node.start()
        yield from self._until(self._all_serve, "all nodes to grant locks")
        self._script = replace(self._script, between="damage_files")
        yield TOKEN // 2

    def _soon(self, condition: Callable[[], object]) -> Steps:
        """Wait for a state that lasts only for a few hops."""
        hop = self._cluster.options.links.delay_high
        for _ in range(2 * TOKEN // hop):
            if condition():
                return
            yield hop

    # -- during the stop

    def _during_crash(self) -> Steps:
        yield self._moment()
        self._rng.choice(self._nodes).crash()

    def _during_crash_at_save(self) -> Steps:
        """A node dies among the last outputs of its process: before its record, or before or after its file."""
        node = self._rng.choice(self._nodes)
        yield from self._soon(lambda: not node.up or self._world.doors[node.id].locker.stop.is_leaving)
        node.crash_soon()

    def _during_partition(self) -> Steps:
        yield self._moment()
        apart = self._rng.sample(self._nodes, max(len(self._nodes) // 2, 1))
        self._cluster.partition([node.id for node in apart], [node.id for node in self._nodes if node not in apart])

    def _during_loss(self) -> None:
        network = self._cluster.network
        network.options = replace(network.options, loss=self._rng.choice([0.05, 0.2]))
        self._cluster.disturbed()

    def _during_traffic(self) -> Steps:
        """Operations follow SAFE messages, which delay their delivery. So nodes leave with undelivered messages."""
        doors, stops = self._world.doors, sum(node.stops for node in self._nodes)
        yield from self._soon(lambda: any(door.locker.stop.is_leaving for door in doors.values()))
        staying = [node for node in self._nodes if node.up and not node.leaving]
        program = self._world.start(staying[0]) if staying else None

        async def ask(name: bytes) -> None:
            assert program is not None
            with suppress(*EXPECTED):
                await (await program.client.acquire(name, timeout=TOKEN / SECOND)).release()

        for number in range(_MOST_MESSAGES):
            if sum(node.stops for node in self._nodes) > stops + 1:
                return
            self._rng.choice(self._nodes).send(safe=True)
            if program is not None:
                program.process.spawn(partial(ask, b"traffic%d" % number))
            yield self._rng.randint(1, 2 * self._cluster.options.links.delay_high)

    def _during_traffic_and_partition(self) -> Steps:
        self._play_aside(self._during_traffic())
        yield from self._soon(lambda: any(door.locker.stop.is_leaving for door in self._world.doors.values()))
        yield from self._during_partition()

    def _during_full_disk(self) -> None:
        self._rules.file_lost = self._now
        for node in self._some_nodes():
            node.is_disk_full = True

    def _during_former(self) -> None:
        """A node is downgraded. With eager restarts, it may meet nodes that are still stopping."""
        self._rng.choice(self._nodes).former = True

    def _some_nodes(self) -> list[SimNode]:
        return self._rng.sample(self._nodes, self._rng.randint(1, len(self._nodes)))

    # -- while the nodes are down

    def _between_damage_files(self) -> None:
        self._rules.file_lost = self._now
        files = [node.saved[FILE] for node in self._nodes if FILE in node.saved]
        for node in self._some_nodes():
            if node.up or (file := node.saved.pop(FILE, None)) is None:
                continue
            at = self._rng.randrange(len(file))
            corrupt = file[:at] + bytes([file[at] ^ 1]) + file[at + 1 :]
            older = self._older_files[node]
            choices = [None, file[:at], corrupt, self._rng.choice(files), *[older] * 3 * (older != file)]
            if (damaged := self._rng.choice(choices)) is not None:
                node.saved[FILE] = damaged

    def _between_foreign_files(self) -> None:
        """Only the stamp shows that these files are from another cluster of the same name, or from another node."""
        self._rules.file_lost = self._now
        for node in self._some_nodes():
            if not node.up and FILE in node.saved:
                stamp, content = stamp_and_content(node.saved[FILE])
                others = stamp._replace(cluster_id=stamp.cluster_id ^ 1), stamp._replace(node=stamp.node + 1)
                node.saved[FILE] = b"".join(file_pieces(self._rng.choice(others), [content]))

    def _between_crash_at_start(self) -> Steps:
        """Nodes start with their files, and crash before or just after their first ring."""
        nodes = [node for node in self._some_nodes() if not node.up]
        for node in nodes:
            node.start()
        yield self._rng.choice([0, self._moment(), 2 * self._moment()])
        for node in nodes:
            node.crash()

    def _between_lose_disk(self) -> None:
        if len(self._nodes) > 2 and not (node := self._rng.choice(self._nodes)).up:
            node.lose_disk()

    def _between_former(self) -> Steps:
        """A node is downgraded, and sometimes upgraded again."""
        node = self._rng.choice(self._nodes)
        node.former = True
        if self._rng.random() < 0.4:
            yield from self._start_all()
            yield self._rng.randint(1, TOKEN)
            yield from self._stop_all(self._nodes, "close")
            node.former = False

    # -- a second stop

    def _again_without_quorum(self) -> Steps:
        nodes = [node for node in self._nodes if not node.up][: max(self._majority - 1, 1)]
        for node in nodes:
            node.start()
        yield self._rng.randint(1, TOKEN // 2)
        yield from self._stop_all(nodes, "close")

    def _again_while_forming(self) -> Steps:
        yield from self._start_all()
        yield from self._soon(lambda: any(node.up and node.state == "commit" for node in self._nodes))
        yield self._rng.choice([0, self._moment()])
        yield from self._stop_all(self._draw_targets(), self._script.order)

    def _again_during_transfer(self) -> Steps:
        yield from self._start_all()
        yield from self._soon(lambda: any(door.locker.replica.joiner for door in self._world.doors.values()))
        yield from self._stop_all(self._draw_targets(), self._script.order)

    def _again_joiners(self) -> Steps:
        """The nodes that are receiving the table have no goodbye to say, so only their announcements delay them."""
        yield from self._start_all()
        doors = self._world.doors
        yield from self._soon(lambda: any(door.locker.replica.joiner for door in doors.values()))
        yield self._rng.randint(1, TOKEN // 2)
        yield from self._stop_all([door.node for door in doors.values() if door.locker.replica.joiner], "together")

    def _again_during_grace(self) -> Steps:
        yield from self._start_all()
        yield self._rng.randint(TOKEN // 2, LEASE + TOKEN // 2)
        yield from self._stop_all(self._draw_targets(), self._script.order)

    # -- before the latecomers start

    def _after_long_absence(self) -> Steps:
        """The latecomers return around the end of the wait for their goodbyes, or while applications recover."""
        yield WAIT_KEEP_TIMES * self._keep + self._rng.randint(-2 * LEASE, LEASE)

    def _after_crash_all(self) -> Steps:
        """The file of a latecomer is then the only copy, and it is outdated."""
        yield self._rng.randint(1, TOKEN // 2)
        for node in self._nodes:
            node.crash()
        yield 1

    def _after_old_files(self) -> Steps:
        """All nodes crash while a holder is stalled, and then get back the files that they have already used."""
        yield from self._crash_all_with_kept_locks()
        self._rules.file_lost = self._now
        for node, file in self._older_files.items():
            node.saved[FILE] = file
            self._world.met["old file put back after a crash"] += 1
