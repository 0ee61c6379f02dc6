"""Seeds of the simulator for the dictionary."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable

from tests.lab.locks.dictionary.calls import LOCKS, Calls, Turn
from tests.lab.locks.dictionary.member import Member
from tests.lab.locks.dictionary.plan import draw
from tests.lab.locks.dictionary.world import World
from tests.lab.locks.programs.process import SECOND
from tests.lab.locks.swarm.budgets import shrunk
from tests.lab.locks.swarm.run import no_logged_errors, watchdog
from tests.lab.outcome import Outcome
from tests.lab.ring.disks.faults import Faults
from tests.lab.ring.disks.stage import PATIENCE
from tests.lab.ring.simulator.host import SimNode
from tests.lab.ring.simulator.machine import FULL, HUNG
from tests.lab.ring.simulator.run import seldom_collected
from vsync.ipc.reply import Reply
from vsync.testing.evs_views import Violation


class Episodes(Faults):
    """Each public method without arguments is one of ``plan.EPISODES``, except ``play``."""

    world: World

    def play(self) -> None:
        """At the end, each watch must arrive at the newest state."""
        super().play()
        world = self.world
        for _ in range(10 * PATIENCE):
            if not (late := [each for each in world.watchers if not each.is_done()]):
                world.met["end of a watch judged"] += len(world.watchers)
                return
            world.wait(0.1)
        raise Violation("DICT-WATCH", f"{late[0]} neither ends nor gets {world.history.newest()}")

    def spoil(self, hosts: Iterable[SimNode], fault: str) -> None:
        """A full disk explains refusals."""
        self.world.has_had_full_disks |= fault == FULL
        super().spoil(hosts, fault)

    def _await(self, call: Calls, leases: float = 8) -> None:
        self.world.wait(leases, lambda: call.outcome)

    def compete(self) -> None:
        """No node fails, so many calls meet."""
        self.mend()
        for _ in range(4):
            self.world.burst()
            self.world.wait(0.06)

    def fall_behind(self) -> None:
        """A program sends a write and hears nothing, while the others replace the log by checkpoints."""
        self.mend()
        world, host = self.world, self.hosts[0]
        member = world.member_at(host, True)
        self._await(world.call(member, "watch"), 1)
        for kind in self.rng.choices(["commit", "modify", "write", "hold"], k=2):
            world.call(member, kind, is_patient=True)
        world.wait(self.rng.uniform(0, 0.01))
        member.program.stop(world.timing.lease // 2)
        world.hang_up(member.line)
        other = world.new_member(host, False)
        for _ in range(12):
            self._await(world.call(other, "write", is_patient=True), 0.04)
        world.wait(0.5, lambda: not world.calls)

    # -- what happens to a holder between its read and its write

    def _holder(self, is_remote: bool, has_limit: bool = False) -> tuple[Member, Turn, Reply]:
        """Return a program that waits inside its block until the reply is settled."""
        self.mend()
        world, gate = self.world, Reply()
        limit = world.timing.lease / 2 / SECOND if has_limit else None
        turn = Turn(self.rng.choice(world.plan.holds), self.rng.choice(LOCKS), gate, limit)
        call = world.call(member := world.new_member(self.hosts[0], is_remote), "hold", turn, is_patient=True)
        world.wait(8, lambda: turn.has_read or call.outcome)
        return member, turn, gate

    def _rival(self, turn: Turn, gate: Reply | None = None) -> Member:
        """Let another program take the same lock. With ``gate``, it stays in its block."""
        world, own = self.world, Turn(turn.kind, turn.name, gate)
        call = world.call(member := world.new_member(self.hosts[0], False), "hold", own, is_patient=True)
        world.wait(8, lambda: call.outcome or (gate and own.has_read))
        return member

    def outlast(self) -> None:
        """It loses its lock, a rival enters, and its write comes late: from the program, or from the network."""
        world, how = self.world, self.rng.choice(["pause", "cut", "cut", "limit", "break"])
        is_delayed = self.rng.random() < 0.6  # otherwise the handle usually knows of the loss, and sends nothing
        member, turn, gate = self._holder(is_delayed or how in ("pause", "cut"), how == "limit")
        world.say(f"{member} outlasts its lock: {how}")
        micros = 3 * world.timing.lease + world.timing.keep
        if is_delayed:
            world.cut(member.line, micros)
            gate.settle(None, None)
            world.wait(0.04)
        if how == "pause":
            member.program.stop(micros)
        elif how == "cut":
            world.cut(member.program, micros)
        elif how == "break":
            name = {"permit": "s/permits/0", "term": "e/leader"}.get(turn.kind, turn.name)
            world.call(world.member_at(self.hosts[0]), "break_lock", name)
        self._rival(turn, self.rng.choice([leaves := Reply(), None]))
        world.reconnect(member.line)
        gate.settle(None, None)
        self._busy()
        world.wait(0.3)
        leaves.settle(None, None)

    def move(self) -> None:
        """Its node stops or crashes, and its sessions move to another one."""
        member, _, gate = self._holder(True)
        self._busy()
        self.rng.choice([self.leave, self.kill])([member.program.home])
        self.world.wait(self.rng.choice([0, 0.3, 1]))
        gate.settle(None, None)
        self._work()

    def recover(self) -> None:
        """The disks that know of its successor are lost. The recovery may bring back its claim."""
        world = self.world
        member, turn, gate = self._holder(True)
        good = self.majority()
        if self.rng.random() < 0.7:
            self.spoil(self.others(good), HUNG)
            world.cut(member.program, PATIENCE * world.timing.lease)
            world.cut(member.line, PATIENCE * world.timing.lease)
            self._rival(turn)
            for other in [each for each in world.members if each is not member]:
                world.kill_member(other)
        else:
            self._busy()
        self.kill(self.hosts)
        for host in good:
            host.lose_copies()
        self.guarantee.copy_lost()
        self.repair(self.hosts)
        self.start(self.hosts)
        world.reconnect(member.line)
        world.call(member, "watch")
        self._await(world.call(member, "resume", is_patient=True))
        gate.settle(None, None)
        world.wait(0.1)
        world.reconnect(member.program)
        self._work()


def run_seed(seed: int, trace: Callable[[str], None] | None = None) -> Outcome:
    """Run one seed. ``trace`` gets a line for each fault, write and result."""
    plan, began, rule, text = draw(seed), time.process_time(), "", ""
    with seldom_collected(), watchdog(), no_logged_errors(), shrunk(plan.budgets):
        world = World(plan, trace)
        try:
            Episodes(world).play()
        except Violation as found:
            rule, text = found.rule, str(found)
        finally:
            world.close()
    return Outcome(seed, rule, text, world.met, time.process_time() - began)
