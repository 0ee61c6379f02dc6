"""The cluster of a seed with its programs, and the means by which episodes start calls."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

from dlm.node.service import DlmService
from tests.lab.locks.dictionary.calls import FAILURES, Calls, Watcher
from tests.lab.locks.dictionary.history import History, Write
from tests.lab.locks.dictionary.member import Member
from tests.lab.locks.dictionary.plan import CALLS, Plan
from tests.lab.locks.programs.channels import RemoteChannel
from tests.lab.locks.programs.habits import Habits
from tests.lab.locks.programs.plugin import Programs
from tests.lab.locks.programs.program import Program
from tests.lab.locks.programs.wire import END
from tests.lab.locks.rules import FenceRules, HolderRules, ValueRules
from tests.lab.ring.disks.stage import Stage
from tests.lab.ring.simulator.host import SimNode
from tests.lab.ring.states.world import StatesGuarantee
from vsync.replicas import claims
from vsync.service import Service
from vsync.testing.evs_views import Violation
from vsync.types.views import ClusterConfig

MOST_MEMBERS = 4  #: A further program takes the place of an idle one.


class World(Stage):
    """All programs share one dictionary."""

    store, prefix, guarantee_type = "states", "STATE", StatesGuarantee
    plan: Plan

    def __init__(self, plan: Plan, trace: Callable[[str], None] | None = None) -> None:
        rules = HolderRules(), FenceRules(), ValueRules()
        self.programs = Programs(Habits(0, 1, remote=True), *rules, lambda key: None)
        super().__init__(plan, trace, [self.programs])
        self.history = History(claims.CLAIMS_KEPT)
        self.members: list[Member] = []
        self.watchers: list[Watcher] = []
        self.batches: dict[tuple[bytes, int, int], list[Write | None]] = {}  #: by writer, serial and length
        self.permits = self.rng.choice([1, 2])
        self.is_traced = trace is not None
        self.has_had_full_disks = False
        self._chore: Calls | None = None

    def close(self) -> None:
        """Kill the programs, while the world still exists."""
        self._trace = None
        for member in list(self.members):
            self.kill_member(member)
        self.met += self.history.guards.met

    def judge(self, rule: Callable[..., None], *args: Any) -> None:
        """Inside a member, the library would take a ``Violation`` for an error of the program."""
        try:
            rule(*args)
        except Violation as violation:
            self.cluster.scheduler.after(0, _raise, violation)

    # -- the nodes

    def services(self, config: ClusterConfig) -> Sequence[Service]:
        """Return the lock manager of a node that starts."""
        return (DlmService(replace(config, sections={"remote": {}})),)

    def have_disks_all_rows(self) -> bool:
        """True if all disks have the same stamp."""
        return len({node.copies[self.store].stamp for node in self.running()}) <= 1

    def crashes(self, host: SimNode) -> None:
        """Its programs may lose their power, too."""
        if self.rng.random() < 0.3:
            for member in [each for each in self.members if each.program.node is host]:
                self.kill_member(member)

    def forget_removed_hosts(self) -> None:
        """The nodes never change."""

    # -- programs

    def new_member(self, host: SimNode, is_remote: bool) -> Member:
        """Start a program. A remote one begins at this host, and may move to any other."""
        idle = [each for each in self.members if each not in self.calls.values()]
        if len(self.members) >= MOST_MEMBERS and idle:
            self.kill_member(self.rng.choice(idle))
        self.members.append(Member(self, host, is_remote))
        return self.members[-1]

    def member_at(self, host: SimNode, may_be_remote: bool = False) -> Member:
        """Return a program of this host, or a remote one."""
        node = None if may_be_remote and self.rng.random() < 0.4 else host
        found = [each for each in self.members if each.program.node is node and not each.is_closing]
        return self.rng.choice(found) if found else self.new_member(host, node is None)

    def kill_member(self, member: Member) -> None:
        """End a program in the middle of its calls."""
        if member in self.members:
            self.say(f"{member} ends")
            self.members.remove(member)
            member.kill()
            self.watchers = [each for each in self.watchers if each.member is not member]
            for call in [call for call, owner in self.calls.items() if owner is member]:
                call.outcome = "killed"
                del self.calls[call]

    def cut(self, path: Program, micros: int) -> None:
        """Cut the cable of a remote program's lock client, or that of its dictionary."""
        if isinstance(channel := path.channel, RemoteChannel):
            channel.cut, path.unreachable_until = True, self.cluster.scheduler.now + micros
            self.cluster.scheduler.after(micros, channel.mend)

    def reconnect(self, path: Program) -> None:
        """Mend that cable now."""
        path.unreachable_until = 0
        if isinstance(path.channel, RemoteChannel):
            path.channel.mend()

    def disturb(self, member: Member, how: str) -> None:
        """Let one of ``plan.MISHAPS`` happen."""
        if member not in self.members or member.is_closing:
            return
        self.say(f"{member}: {how}")
        self.met[f"program: {how}"] += 1
        path = self.rng.choice([member.program, member.line])
        micros = self.rng.choice([5_000, self.timing.lease // 2, 2 * self.timing.lease])
        if how == "pause":
            member.program.stop(micros)
        elif how == "cut":
            self.cut(path, micros)
        elif how == "hang_up":
            self.hang_up(path)
        elif how == "kill":
            self.kill_member(member)
        else:
            self.call(member, how)

    def hang_up(self, path: Program) -> None:
        """End a connection at both ends. The frames that the node sends from now on are lost."""
        if (channel := path.channel) is not None:
            channel.hang_up()
            channel.end.send(END)

    # -- calls

    def call(self, member: Member, kind: str, *args: object, is_patient: bool = False) -> Calls:
        """Start a method of ``Calls``. If it ``is_patient``, it has no timeout, and nothing cancels it."""
        call = Calls(member, is_patient)
        call.name = kind
        if member not in self.members:
            call.outcome = "killed"
            return call
        self.calls[call] = member

        async def make() -> None:
            await member.process.wait(member.opened.done, None, member.opened)
            try:
                await getattr(call, kind)(*args)
                call.outcome = "ok"
            except FAILURES as error:
                call.outcome = type(error).__name__
            del self.calls[call]

        member.process.spawn(make)
        return call

    def burst(self, hosts: Sequence[SimNode] = ()) -> None:
        """Start a few random calls within some milliseconds."""
        for _ in range(self.rng.randint(3, 7)):
            self.cluster.scheduler.after(self.rng.randint(0, 8_000), self._act, hosts)

    def _act(self, hosts: Sequence[SimNode]) -> None:
        rng, kinds = self.rng, self.plan.calls
        member = self.member_at(rng.choice(hosts or self.running() or list(self.cluster.nodes.values())), True)
        self.call(member, *rng.choices(kinds, [CALLS[kind] for kind in kinds]))
        if self.plan.mishaps and rng.random() < 0.15:
            self.cluster.scheduler.after(
                rng.randint(0, 15_000), self.disturb, member, rng.choice(self.plan.mishaps)
            )

    def probe(self, host: SimNode) -> Calls:
        """Write."""
        return self.call(self.member_at(host), "write", is_patient=True)

    def audit(self, host: SimNode, most: int | None = None) -> None:
        """Read."""
        self.call(self.member_at(host), "read", is_patient=most is None)

    def do_chores(self, desk: SimNode) -> None:
        """Resume the dictionary if a program has reported its loss."""
        if self.guarantee.is_reported and self._chore not in self.calls:
            self.guarantee.is_reported = False
            self._chore = self.call(self.member_at(desk), "resume", is_patient=True)


def _raise(error: BaseException) -> None:
    raise error
