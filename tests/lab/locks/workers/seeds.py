"""Seeds of the simulator for registries and shards.

WORK-BALANCE   After the faults, every shard is served, and the shares differ by at most one.
WORK-TRUTH     After the faults, exactly the programs that run are registered, and all observers see that.
WORK-HANG      After the faults, every call returns, and every worker that was asked to stop does so.
WORK-RESTART   A rolling restart moves no shard, and unregisters nobody.
WORK-HANDOVER  A worker that stops serves on until its successors are waiting, and no longer.
WORK-FROZEN    The shards of a frozen worker are served again soon after ``max_pause``.
WORK-COUNT     A worker with another number of shards gets an error, and disturbs nobody.
WORK-IDLE      Idle registrations, shards and watches cause no ordered message, and neither do reads. Only
               that of an election without candidates costs one, if its lockspace answers at delivery.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable

from tests.lab.locks.programs.process import SECOND
from tests.lab.locks.swarm.budgets import shrunk
from tests.lab.locks.swarm.run import no_logged_errors, watchdog
from tests.lab.locks.workers.calls import READS
from tests.lab.locks.workers.ownership import Owner, require_only_surplus_moved
from tests.lab.locks.workers.plan import HANDOVER_S, MISHAPS, draw
from tests.lab.locks.workers.roles import Candidate, MembersWatcher, Registrant, Role, Worker
from tests.lab.locks.workers.world import MOST_WORKERS, World
from tests.lab.outcome import Outcome
from tests.lab.ring.disks.faults import Faults
from tests.lab.ring.disks.stage import PATIENCE
from tests.lab.ring.frame_faults import TYPE_AT
from tests.lab.ring.simulator.host import SimNode
from tests.lab.ring.simulator.run import seldom_collected
from vsync.testing.evs_views import Violation
from vsync.wire.frames import DATA

LOOK = 0.05  #: leases between two looks at the programs


class Episodes(Faults):
    """Each public method without arguments is one of ``plan.EPISODES``, except ``play``."""

    world: World

    def play(self) -> None:
        """Play the whole seed. Raises ``Violation``."""
        world, plan = self.world, self.world.plan
        for host in self.hosts:
            host.former = plan.upgrades
        self.start(self.hosts)
        self.mend()
        world.wait(self.rng.choice([0.9, 1, 1, 1]))  # a new cluster grants nothing for a lease
        world.populate()
        world.wait(self.rng.choice([0.02, 0.2, 0.2]))
        if plan.upgrades:
            self._upgrade()
        for episode in plan.episodes:
            world.say(f"-- {episode}")
            world.met[episode] += 1
            world.populate()
            getattr(self, episode)()
            world.check()
            self._relent()
        world.say("-- the end")
        self._calm_down()
        self._read_truth()
        world.check()

    # -- calm

    def _calm_down(self) -> dict[int, Owner]:
        """Repair everything, wait until the programs have come to rest, and return the owners."""
        self.world.has_faults = False
        self.world.wait(LOOK)  # for the rest of a burst
        self.mend()
        return self._settle()

    def _settle(self) -> dict[int, Owner]:
        world = self.world
        for _ in range(int(PATIENCE / LOOK)):
            world.wait(LOOK)
            if (missing := world.missing()) is None:
                return world.ownership.owners()
        assert missing is not None
        raise Violation(*missing)

    def _read_truth(self) -> None:
        """A lock whose program has ended may stay for its keep time. After that, the first read must miss it."""
        world = self.world
        truths = {"members": world.true_members, "owners": world.true_owners, "leader": world.terms.valid}
        for _ in range(PATIENCE // 2):
            calls = {kind: world.call(kind, self.hosts[0]) for kind in truths}
            self._settle()
            wrong = [kind for kind, call in calls.items() if (call.outcome, call.result) != ("ok", truths[kind]())]
            if not wrong:
                return
            world.wait(1)
        call = calls[wrong[0]]
        raise Violation("WORK-TRUTH", f"{call} gets {call.result} ({call.outcome}), and not {truths[call.name]()}")

    def _steady(self, workers: int = 0) -> dict[int, Owner]:
        """Return the owners when the table has nothing left of earlier faults, and so many workers run."""
        world = self.world
        for _ in range(workers - len(world.active(Worker))):
            world.start(Worker)
        self._calm_down()
        if world.is_scarred:
            world.wait(3 + world.timing.keep / world.timing.lease)
            world.is_scarred = False
        return self._settle()

    @property
    def _is_prompt(self) -> bool:
        """True if no lost frame and no tiny limit can delay a request."""
        return not (self.cluster.options.links.loss or self.world.is_crowded)

    def rescale(self) -> None:
        """A worker comes, stops, is killed, or is replaced while it still cleans up."""
        world = self.world
        for _ in range(2):
            before, workers = self._steady(2), world.active(Worker)
            ways = ["stop", "kill", "replace"] + ["start", "start"] * (len(workers) < MOST_WORKERS)
            how, leaver = self.rng.choice(ways), self.rng.choice(workers)
            world.met[f"worker: {how}"] += 1
            if how == "kill":
                world.kill(leaver.program)
            elif how != "start":
                leaver.cleanup_us = world.timing.lease // 2 if how == "replace" else leaver.cleanup_us
                self._hand_over(leaver, sum(each.worker == leaver.name for each in before.values()))
            if how in ("start", "replace"):
                world.start(Worker)
            after = self._settle()
            if self._is_prompt:
                require_only_surplus_moved(before, after)

    def _hand_over(self, leaver: Worker, shards: int) -> None:
        world, requests = self.world, []
        leaver.on_ending = lambda: requests.append(sum(each.requests for each in world.active(Worker)))
        world.stop(leaver)
        world.wait(0.9 * HANDOVER_S * SECOND / world.timing.lease, lambda: requests or leaver.has_ended)
        if shards and self._is_prompt and (not requests or requests[0] < shards):
            what = f"has ended when {requests[0]} requests were waiting" if requests else "still serves"
            raise Violation("WORK-HANDOVER", f"{leaver} had {shards} shards, and {what}")

    def roll(self) -> None:
        """All nodes restart gracefully, one after the other, while registrations change."""
        world, before = self.world, self._steady(1)
        everyone = [each for each in (*world.registrations.values(), *world.workers.values()) if each.is_valid]
        chains, served = [each.chain for each in everyone], world.met["shard served again"]
        for host in self.hosts:
            for each in world.active(Registrant):
                self.cluster.scheduler.after(self.rng.randint(0, 10_000), each.nudge)
            self._restart(host, is_former=False)
            self.mend()
            world.wait(0.3)
            world.insist(
                "the return of the locks",
                lambda: not any(door.has_parked_locks() for door in world.programs.doors.values()),
            )
        after = self._settle()
        if world.timing.keep and self._is_prompt:
            world.met["rolling restart judged"] += 1
            if after != before or world.met["shard served again"] != served:
                raise Violation("WORK-RESTART", f"a serve has ended; the owners were {before}, and are {after}")
            if chains != [each.chain for each in everyone]:
                raise Violation("WORK-RESTART", "a registration was lost")

    def freeze(self) -> None:
        """A worker is paused for longer than ``max_pause``."""
        world = self.world
        self._steady(2)
        frozen, *others = self.rng.sample(world.active(Worker), len(world.active(Worker)))
        limit = (world.plan.max_pause or 2 * world.timing.keep / SECOND) * SECOND / world.timing.lease + 1.5
        frozen.program.stop(int(limit * world.timing.lease))
        world.wait(limit - LOOK)
        if self._is_prompt and not world.ownership.is_balanced([each.name for each in others], world.plan.shards):
            raise Violation("WORK-FROZEN", f"{frozen} is frozen, and the owners are {world.true_owners()}")

    def disagree(self) -> None:
        """A worker has another number of shards. If the others then lose their places, it is the oldest."""
        world, before = self.world, self._steady(1)
        world.has_strangers = True
        stranger = world.start(Worker, None, world.plan.shards + self.rng.choice([-1, 1]))
        world.wait(1, lambda: stranger.errors)
        world.wait(0.1)
        if self._is_prompt and (not stranger.errors["mismatch"] or world.ownership.owners() != before):
            text = f"{stranger} has got {dict(stranger.errors)}, and the owners are {world.true_owners()}"
            raise Violation("WORK-COUNT", text)
        self.disturb()
        world.stop(stranger)

    def rest(self) -> None:
        """Nothing changes, and programs only read."""
        world = self.world
        self._steady(1)
        world.call("offer", self.hosts[0])
        is_vacant = world.plan.answer == "delivery" and not any(isinstance(each, Candidate) for each in world.roles)
        for _ in range(2):  # the first reads may make names shared, and the new locks get their tickets
            before = world.ordered
            for kind in READS:
                if not (is_vacant and kind == "leader"):
                    world.call(kind, self.hosts[0])
            world.wait(1.5)
        if self._is_prompt and world.ordered != before:
            raise Violation("WORK-IDLE", f"{world.ordered - before} messages were ordered")

    # -- faults

    def disturb(self) -> None:
        """Programs are paused, cut off and killed, and locks are broken."""
        self.world.is_scarred = self.world.has_faults = True
        for _ in range(self.rng.randint(1, 3)):
            self._busy()
            self.world.disturb(self.rng.choice(list(MISHAPS)))
            self.world.wait(self.rng.choice([0.02, 0.3]))

    def _busy(self, hosts: list[SimNode] | None = None) -> None:
        self.world.is_scarred = self.world.has_faults = True
        super()._busy(hosts)

    def _lose_packets(self, is_lost: Callable[[int, int], bool] | None) -> None:
        """Lose the ordered messages on some links. The token, receipts and the questions of reads still pass."""
        self.cluster.network.drop = is_lost and (lambda src, dst, data: data[TYPE_AT] == DATA and is_lost(src, dst))

    def _ensure(self, kind: type[Role], host: SimNode) -> Role:
        found = [each for each in self.world.active(kind) if each.program.node is host]
        return found[0] if found else self.world.start(kind, host)

    def _change_and_read(self, changing: list[Role], leases: float) -> None:
        for each in changing:
            each.nudge()
        self.world.call(self.rng.choice(["add", "add", "reset", "offer"]), changing[0].program.home)
        self.world.wait(leases)

    def lag(self) -> None:
        """A member gets the messages late, and reads whatever is confirmed elsewhere."""
        world, (behind, ahead, *_) = self.world, self.hosts
        changing = [self._ensure(Registrant, ahead), self._ensure(Candidate, ahead)]
        self._calm_down()
        world.echo_at = [behind]
        for _ in range(2):
            self._lose_packets(lambda src, dst: dst == behind.id)
            self._change_and_read(changing, 0.03)
            self._lose_packets(None)
            world.wait(0.05)
        world.stop(changing[0])
        self._lose_packets(lambda src, dst: dst == behind.id)
        world.wait(0.03)
        self._lose_packets(None)
        world.echo_at = ()

    def evict(self) -> None:
        """The others continue without a node that has not noticed it yet, and still has its lease."""
        world, (away, *rest) = self.world, self.hosts
        changing = [self._ensure(Registrant, rest[0]), self._ensure(Candidate, rest[0])]
        self._calm_down()
        self.split([away])
        for host in rest:
            host.peer_gone(away.id)
        world.echo_at, world.is_scarred = [away], True
        world.wait(0.1)
        self._change_and_read(changing, 0.4)
        world.echo_at = ()
        for kind in READS[:3]:
            world.call(kind, rest[0])
        world.wait(self.rng.choice([0.1, 1]))

    def strand(self) -> None:
        """A node applies releases that nobody else gets, shows them to its observers, and crashes."""
        world, (doomed, *rest) = self.world, self.hosts
        for candidate in world.active(Candidate):
            world.stop(candidate)
        self._ensure(MembersWatcher, doomed)
        leaving = [self._ensure(Registrant, doomed), world.start(Candidate, doomed)]
        self._calm_down()
        world.is_scarred = True
        self._lose_packets(lambda src, dst: src == doomed.id)
        for each in leaving:
            world.stop(each)
        for _ in range(2):
            world.wait(0.02)
            world.call("leader", doomed)
        world.wait(0.02)
        self.kill([doomed])
        self._lose_packets(None)
        self.start([doomed] * (len(rest) < 2))
        for _ in range(3):
            world.wait(0.7)
            world.call("leader", rest[0])
            world.call("members", rest[0])

    def cut_update(self) -> None:
        """A daemon ends after it has granted the new lock of a registration, before the program reads that."""
        world, (doomed, *rest) = self.world, self.hosts
        registrant = self._ensure(Registrant, doomed)
        self._ensure(MembersWatcher, rest[0])
        self._calm_down()
        world.is_scarred = True
        registrant.nudge()
        world.wait(0.0005)
        registrant.program.stop(world.timing.lease // 10)
        world.wait(0.05)
        self.rng.choice([self.kill, self.leave])([doomed])
        world.wait(self.rng.choice([0.1, 1.3]))

    def mix(self) -> None:
        """Beside a node of the last release, a leader's name may be private, and nobody can register."""
        world, (former, *rest) = self.world, self.hosts
        self._calm_down()
        world.is_scarred = True
        self._restart(former, is_former=True)
        self.mend()
        world.echo_at = rest
        registrant, candidate = world.start(Registrant, rest[0]), world.start(Candidate, self.hosts[0])
        world.wait(0.2)
        candidate.nudge()
        world.wait(0.1)
        if registrant.id and world.registrations[registrant.id].held is not None:
            raise Violation("WORK-ERROR", f"{registrant} is registered beside a node of the last release")
        world.echo_at = ()
        self._restart(former, is_former=False)

    def abandon(self) -> None:
        """A host is switched off with its programs. Nobody requests their locks, and yet they must vanish."""
        world, doomed = self.world, self.hosts[0]
        for each in world.active(Candidate):
            world.stop(each)
        self._ensure(Registrant, doomed)
        world.start(Candidate, doomed)
        self._calm_down()
        world.is_scarred = True
        world.switch_off(doomed)
        self.notice([doomed])
        world.wait(0.3)


def run_seed(seed: int, trace: Callable[[str], None] | None = None) -> Outcome:
    """Run one seed. ``trace`` gets a line for each fault, view and result."""
    plan, began, rule, text = draw(seed), time.process_time(), "", ""
    log = logging.getLogger("dlm")
    with seldom_collected(), watchdog(), no_logged_errors(), shrunk(plan.budgets):
        world = World(plan, trace)
        log.addFilter(world.is_unexpected)
        try:
            Episodes(world).play()
        except Violation as found:
            rule, text = found.rule, str(found)
        finally:
            world.close()
            log.removeFilter(world.is_unexpected)
    return Outcome(seed, rule, text, world.met, time.process_time() - began)
