"""The episodes that only replicated states have."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from functools import cached_property, partial
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

from tests.lab.locks.swarm.budgets import shrunk
from tests.lab.ring.disks.faults import Faults
from tests.lab.ring.disks.files import SimFile, modelled
from tests.lab.ring.simulator.host import SimNode
from tests.lab.ring.simulator.machine import FULL, HUNG
from tests.lab.ring.states.copy import RISKY, ListCopy
from tests.lab.ring.states.hoard import BUDGETS, WAYS, Hoard
from tests.lab.ring.states.plan import REPLICA
from tests.lab.ring.states.program import Call, Program
from tests.lab.ring.states.world import World
from vsync.services.states.catalog import BLOCK
from vsync.store.blocks import PLENTY, RESERVE_BYTES
from vsync.store.copies import EMPTY


class Episodes(Faults):
    """Each public method without arguments is an episode of ``plan.EPISODES``."""

    world: World
    _stuck_for = 0  #: leases, because of a block that no disk has

    @property
    def _recovery(self) -> float:
        return 1.5

    def _can_store(self, host: SimNode) -> bool:
        """After an upgrade, the store begins only when all nodes have met."""
        is_sound = host not in self.world.rooms and host not in self.world.corrupted
        return is_sound and super()._can_store(host) and host.copies[self.world.store].stamp != EMPTY

    def spoil(self, hosts: Iterable[SimNode], fault: str) -> None:
        """A full disk explains refusals."""
        self.world.has_had_full_disks |= fault == FULL
        super().spoil(hosts, fault)

    def repair(self, hosts: Iterable[SimNode]) -> None:
        """Also free the space of the disks."""
        super().repair(hosts := list(hosts))
        for host in hosts:
            self.world.set_room(host, PLENTY)

    def help_out(self) -> None:
        """Where views may have few voters, the nodes cannot always prove that a lost block was never confirmed.

        The manual then lets the operator give up the damaged copy, which ends in a reported loss.
        """
        super().help_out()
        hosts = self.hosts
        damaged = [each for each in hosts if self._is_last_with_a_lost_block(each)]
        is_stuck = self.guarantee.has_few_voters and damaged and all(each.up for each in hosts)
        self._stuck_for = self._stuck_for + 1 if is_stuck else 0
        if self._stuck_for >= 10:
            self.world.say(f"the operator sets the file of node {damaged[0].id} aside")
            self.world.met["a damaged copy is given up"] += 1
            self.kill(damaged[:1])
            damaged[0].corrupt_file(self.world.store)
            self.guarantee.copy_lost()
            self.start(damaged[:1])

    def _is_last_with_a_lost_block(self, host: SimNode) -> bool:
        rows = host.copies[self.world.store].rows if host in self.world.corrupted else {}
        return any(all(key[1:] not in each.blocks for each in self.hosts) for key in rows if key[:1] == BLOCK)

    def fill(self) -> None:
        """Other files fill some disks."""
        self._busy()
        for host in self._some():
            self.world.set_room(host, self.rng.choice([-RESERVE_BYTES, 0, 100, 1 << 20]))
        self._work(0.6)

    def pause(self) -> None:
        """A daemon is paused while the others continue. It then finds a read."""
        self.mend()
        host, *rest = self.hosts
        self._attempt(host, 0.1)
        self._busy()
        host.pause()
        self._attempt((rest or [host])[0], self.rng.choice([0.02, 1.5]))
        self.world.call(self.world.program_at(host), "read")
        self.world.wait(0.01)
        host.resume()
        self._work()

    def crowd(self) -> None:
        """A write or its answer is late, while so many others write that the nodes forget its writer."""
        world, writer = self.world, self._writer()
        if writer.session is not None and self.rng.random() < 0.5:
            writer.session.get_stuck(world.timing.lease // 2)
            world.call(writer, "write")
            world.wait(0.2)
        else:
            world.call(writer, "write")
            world.wait(self.rng.uniform(0, 0.005))
            writer.stalled_until = self.cluster.scheduler.now + world.timing.lease // 2
            world.disturb(writer, "disconnect")
        for _ in range(self.rng.randint(2, 5)):
            call = world.call(world.program_at(self.hosts[0], is_new=True), "write")
            world.wait(0.15, partial(getattr, call, "outcome"))
        world.wait(0.3)
        self._work()

    def overtake(self) -> None:
        """A write is late. Its repetition is refused because the disks are full, but they are not for long."""
        world, writer = self.world, self._writer()
        if writer.session is not None:
            writer.session.get_stuck(world.timing.lease // 2)
        world.call(writer, "write")
        for host in self.hosts:
            world.set_room(host, 1 << 20)
        world.wait(0.4)
        self.repair(self.hosts)
        world.wait(0.2)
        self._work()

    def dispute(self) -> None:
        """A write succeeds at the only member, which then dies. It raises at the next one."""
        world = self.world
        if REPLICA not in world.plan.kinds or RISKY not in world.plan.traits:
            return
        self.mend()
        for is_fragile in (False, True):
            for program in list(world.programs):
                program.kill()
            program = world.program_at(self.hosts[0], REPLICA)
            assert isinstance(program.copy, ListCopy)
            program.copy.is_fragile = is_fragile
            call = world.call(program, "read" if is_fragile else "write", kind=RISKY)
            world.wait(1, partial(getattr, call, "outcome"))

    def _writer(self) -> Program:
        """Return a program that has just written, in a calm cluster."""
        self.mend()
        writer = self.world.program_at(self.hosts[0])
        call = self.world.call(writer, "write")
        self.world.wait(0.2, lambda: call.outcome)
        return writer if writer in self.world.programs else self.world.program_at(self.hosts[0], is_new=True)

    def blank(self) -> None:
        """Changes miss some disks. Those return with a node that has lost its copy, and form several views."""
        self.mend()
        good = self.majority()
        self.spoil(stale := self.others(good), HUNG)
        self._attempt(good[0], 0.3)
        self.kill(self.hosts)
        good[0].lose_copies()
        self.guarantee.copy_lost()
        self.repair(self.hosts)
        self.start([good[0], *stale])
        self.world.wait(1)
        self.reform()

    def renew_disks(self) -> None:
        """Replace all disks in turn, each when all nodes are ready. Under ``majority``, no loss is excused."""
        world = self.world
        self.mend()
        if world.plan.diskless:
            return
        for host in [each for each in self.hosts if self.is_majority(self.others([each]))]:
            world.insist("the readiness of all nodes", self._are_ready, self.help_out)
            self._busy()
            self.kill(self.rng.choice([[host], self.hosts])) if self.rng.random() < 0.6 else self.leave([host])
            how = self.rng.choice(["disk", "copy", "blocks"])
            world.say(f"node {host.id} loses its {how}")
            if how == "blocks":
                host.blocks = {key: data for key, data in host.blocks.items() if self.rng.random() < 0.5}
                world.corrupted.add(host)
            else:
                host.lose_disk() if how == "disk" else host.lose_copies()
                if self.guarantee.has_few_voters and not world.running():
                    self.guarantee.cause = "all nodes crashed, and the lost disk may have been the last voter's"
            host.sync_time *= self.rng.choice([1, 50, 500])
            self.start(self.hosts)
            world.met["disk renewed"] += 1
        world.insist("the readiness of all nodes", self._are_ready, self.help_out)

    @cached_property
    def _disk_rng(self) -> Random:
        return Random(f"states/disks/{self.cluster.options.seed}")

    def decay(self) -> None:
        """One disk fails reads, flips bits, or loses its file, while the others are sound. No loss is excused."""
        world, rng = self.world, self._disk_rng
        self.mend()
        hosts = [each for each in self.cluster.nodes.values() if self.is_majority(self.others([each]))]
        if world.plan.diskless or self.guarantee.has_few_voters or not hosts:
            return
        for _ in range(rng.randint(1, 3)):
            world.insist("the readiness of all nodes", self._are_ready, self.help_out)
            host, how = rng.choice(hosts), rng.choice(["reads", "bits", "deleted", "rewritten", "set aside"])
            world.say(f"the disk of node {host.id} decays: {how}")
            world.met[f"decay: {how}"] += 1
            world.wait(1, world.have_disks_all_rows)
            some = [key for key in sorted(host.blocks) if rng.random() < 0.5]
            if how == "set aside":
                self.kill([host])
                host.corrupt_file(rng.choice(sorted(host.copies)))
                self.start([host])
            elif how in ("deleted", "rewritten"):
                world.corrupted.update([host] if some else [])  # only a later write would clear it
                host.rewrite_states(some, how == "deleted")
            host.fails_reads = how == "reads"
            for key in some if how == "bits" else ():
                host.flip_bit(key, rng.randrange(1 << 16))
            self._busy()
            self.probe(host)
            host.fails_reads = False
            host.verify()
            world.wait(0.1)
        world.insist("the readiness of all nodes", self._are_ready, self.help_out)

    def diverge(self) -> None:
        """An operator continues with nodes that lag. The others then return with their disks, one at a time."""
        world, rng = self.world, self._disk_rng
        self.mend()
        is_plain = self.cluster.options.quorum.policy == "majority" and not self.guarantee.has_few_voters
        if not is_plain or world.plan.diskless or len(self.votes) < 3 or set(self.votes.values()) != {1}:
            return
        rest = self.others(gone := self.majority())
        self.spoil(rest, HUNG)
        self._attempt(gone[0], 0.3)
        self.kill(self.hosts)
        self.repair(rest)
        for host in [each for each in gone if rng.random() < 0.3]:
            host.corrupt_file(world.store)
            self.guarantee.copy_lost()
        self.continue_with(rest)
        if rng.random() < 0.7:
            self.probe(rest[0])
        for host in gone:
            host.start()
            world.insist("a return", partial(_sees, host, rest[0]))
        world.met["nodes have diverged"] += 1
        self._work()

    @contextmanager
    def _with_files(self) -> Iterator[dict[SimNode, SimFile]]:
        with ExitStack() as stack:
            folder = Path(stack.enter_context(TemporaryDirectory(prefix="vsync-sim-")))
            hosts = [each for each in self.cluster.nodes.values() if each.has_state_dir]
            yield {each: stack.enter_context(modelled(each, "states", folder / str(each.id))) for each in hosts}

    def drop_pages(self) -> None:
        """Syncs fail for a while, perhaps across a restart. A power cut follows, before or after more writes."""
        world, rng = self.world, self._disk_rng
        self.mend()
        with self._with_files() as files:
            self.probe(self.hosts[0])
            self._busy()
            some = [each for each in rng.choice([self._some(), self.hosts, self.hosts]) if each in files]
            for host in some:
                world.say(f"the syncs of node {host.id} fail")
                files[host].fails_syncs = world.has_had_full_disks = True  # the refusals are the same
            self._attempt(self.hosts[0], 0.1)
            if restarts := rng.random() < 0.5:
                self.kill(rng.choice([some, self.hosts]))
                world.met["a failed sync is visible"] += any(each.cached for each in files.values())
            for host in some if rng.random() < 0.7 else ():
                files[host].fails_syncs = False
            self.start(self.hosts)
            world.wait(0.5 * restarts)
            if any(each.fails_syncs for each in files.values()):
                self._attempt(self.hosts[0], 0.3)
            else:
                self.probe(self.hosts[0])
            self.kill(self.hosts)
            for file in files.values():
                file.cut_power()
        self._restart_all(rng.choice([self.hosts, self.majority(some)]))

    def hoard(self, cause: str = "", way: str = "", keys: int = 0) -> None:
        """A state, or other files, use up a quota or a small disk. A program then empties it."""
        world, rng = self.world, self._disk_rng
        self.mend()
        world.insist("the end of all calls", lambda: not world.calls, self.help_out)
        world.insist("the readiness of all nodes", self._are_ready, self.help_out)
        if self.guarantee.cause:  # otherwise a new name may count as lost
            self._repeat(lambda: world.command(self.hosts[0], "accept_loss"), is_calm=True)
        hoard, world.has_had_full_disks = Hoard(world, self.hosts[0], rng.random() < 0.6), True
        cause, way = cause or rng.choice(["quota", "other files", "small disk"]), way or rng.choice(WAYS)
        world.say(f"the cause is: {cause}, and the remedy: {way}")
        with shrunk(BUDGETS), self._with_files() as files:
            for host, file in files.items():
                file.on_room = partial(self._say_room, host)
            world.wait(0.01)
            for file in files.values() if cause != "other files" else ():
                file.is_quota = cause == "quota"
                file.leave_free(rng.choice([16, 24, 32]) + 96 * (not file.is_quota) << 20)
            hoard.fill(keys or rng.choice([1, 3, 12]) if cause == "other files" else 100)
            if cause == "other files":
                world.wait(0.3)  # the reserves return to their usual size
                for file in files.values():
                    file.leave_free(0)
            if rng.random() < 0.3:
                self.kill(self._some())
                self.start(self.hosts)
                hoard.restart()
            hoard.empty(way)
            if cause != "other files":
                hoard.add_again()
            world.met[f"emptied: {cause}"] += 1
        for host in self.hosts:
            host.disk_measured(PLENTY)
        hoard.close()

    def _say_room(self, host: SimNode, room: int) -> None:
        self.world.say(f"node {host.id} has {room >> 20} MiB of room")

    def rescue(self) -> None:
        """Most disks are lost some time after a backup. The operator follows the manual, but may be too early."""
        world, rng, backups = self.world, self._disk_rng, self.world.backups
        self.mend()
        self.finish(backups.back_up(self.hosts[0]))
        rest = self.others(gone := self.majority())
        self._busy()
        if (how := rng.choice(["", "hung", "apart", "ahead", "ahead"])) == "hung":
            self.spoil(rest, HUNG)
        elif how and rest:
            self.isolate(rest, is_ahead=how == "ahead")
        for _ in range(rng.randint(1, 2)):
            self._attempt(gone[0], 3)
            if rest and rng.random() < 0.25:
                self.finish(backups.back_up(rest[0], rng.random() < 0.3))
            if rng.random() < 0.8:
                self.finish(backups.back_up(gone[0], rng.random() < 0.5))
        self.kill(rng.choice([gone, self.hosts]))
        for host in gone:
            host.corrupt_file(world.store) if rng.random() < 0.3 else host.lose_copies()
        self.guarantee.copy_lost()
        self.heal()
        self.repair(self.hosts)
        self.start(rng.sample(self.hosts, 1))
        if rng.random() < 0.3:
            backups.recover(world.running()[0])
        self.start(self.hosts)
        if rng.random() < 0.4:
            self.finish(backups.back_up(self.hosts[0], replaces=True))
        options = rng.choice([(), (), ("--use", "disks")])
        files = (
            [] if rng.random() < 0.25 else [*backups.files, *backups.set_aside()]
        )  # the operator may forget them
        self._repeat(lambda: backups.recover(self.hosts[0], files, *options))
        self.finish(backups.back_up(self.hosts[0], rng.random() < 0.9))
        self._work()

    def isolate(self, some: list[SimNode], is_ahead: bool) -> None:
        """``is_ahead``: they take writes with them that no other disk has, and whose programs have died."""
        world, others = self.world, self.others(some)
        writers = [world.program_at(some[0], is_new=True) for _ in range(3 * is_ahead)]
        reads = [world.call(each, "read") for each in writers]
        world.wait(0.5, lambda: all(each.outcome for each in reads))
        self.spoil(others if is_ahead else (), HUNG)
        for each in [each for each in writers if each in world.programs]:
            world.call(each, "write")
        world.wait(0.05)
        self.split(some)
        for each in writers:
            each.kill()
        self.kill(others if is_ahead else ())
        self.repair(others)
        self.start(others)

    def revert(self) -> None:
        """Without a loss, an operator replaces a state by that of a backup while programs write."""
        backups = self.world.backups
        self.mend()
        self.finish(backups.back_up(self.hosts[0]))
        self._busy()
        for path, states in list(backups.files.items())[-1:]:
            for name in list(states)[-1:]:
                self.finish(backups.recover(self.hosts[0], [path], "--state", name))
        self._work()

    def finish(self, call: Call) -> None:
        """Wait for a call."""
        self.world.insist(call.name, lambda: call.outcome)

    def _repeat(self, command: Callable[[], Call], is_calm: bool = False) -> None:
        """A power cut may interrupt the first attempt. The command must then succeed if it is repeated."""
        calls = [command()]
        if not is_calm and self._disk_rng.random() < 0.3:
            self.world.wait(self._disk_rng.uniform(0, 0.3))
            self.world.until_step()
            self.kill(self._some())
            self.start(self.hosts)

        def again() -> None:
            if calls[-1].outcome:
                calls.append(command())

        self.world.insist(calls[0].name, lambda: calls[-1].outcome in ("ok", "nothing to do"), again)

    def _are_ready(self) -> bool:
        """As ``vsync status`` shows it."""
        return all(
            each.view and each.view.primary and each.view.nodes == tuple(self.cluster.nodes)
            and each.core.stores[self.world.store].has_copy
            for each in self.cluster.nodes.values()
        )  # fmt: skip


def _sees(host: SimNode, other: SimNode) -> bool:
    return host.view is not None and other.id in host.view.nodes
