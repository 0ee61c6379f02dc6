"""The cluster of a seed with its programs, and the means by which episodes start roles and calls."""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any, TypeVar

from dlm import errors
from dlm.client.aio.workers import AsyncRegistry
from dlm.node.service import DlmService
from dlm.table.copies.stored_facts import STORE
from tests.lab.locks.programs.channels import RemoteChannel, SimChannel
from tests.lab.locks.programs.habits import Habits
from tests.lab.locks.programs.plugin import Programs
from tests.lab.locks.programs.program import Program
from tests.lab.locks.programs.wire import END
from tests.lab.locks.rules import FenceRules, HolderRules, TableRules, ValueRules
from tests.lab.locks.workers import roles
from tests.lab.locks.workers.calls import READS, Call, Facts
from tests.lab.locks.workers.ownership import Ownership
from tests.lab.locks.workers.plan import LOCKS_PER_NAME, MAX_REGISTRATIONS, Plan
from tests.lab.locks.workers.registrations import Registration
from tests.lab.locks.workers.roles import REGISTRY, Candidate, LeadersWatcher, Role, Worker
from tests.lab.locks.workers.terms import Terms
from tests.lab.ring.disks.stage import Stage
from tests.lab.ring.simulator.former_release import FormerCore
from tests.lab.ring.simulator.host import SimNode
from vsync.ipc.reply import Signal
from vsync.service import Service
from vsync.testing.evs_views import Violation
from vsync.testing.observations import Noted
from vsync.types.views import ClusterConfig

R = TypeVar("R", bound=Role)
MOST_WORKERS = 5
_PASSING = (errors.NotConnected, errors.LockTimeout, errors.LockLost, errors.LockCancelled)


class World(Stage):
    """Each role has a program of its own. Single calls share a few others."""

    store, prefix = STORE, "WORK"
    plan: Plan

    def __init__(self, plan: Plan, trace: Callable[[str], None] | None = None) -> None:
        rules = HolderRules(), FenceRules(), ValueRules()
        self.programs = Programs(Habits(0, 1, remote=True), *rules, lambda key: None)
        self.lockers: dict[int, DlmService] = {}
        self._tables = TableRules()
        super().__init__(plan, trace, [self.programs])
        for host in self.cluster.nodes.values():
            host.config = replace(host.config, answer=plan.answer)
        self.registrations: dict[str, Registration] = {}  #: of the registry, by id
        self.workers: dict[str, Registration] = {}  #: of the shards
        self.ownership, self.terms, self.facts = Ownership(), Terms(), Facts()
        self.roles: list[Role] = []
        self.echo_at: Sequence[SimNode] = ()  #: these hosts read whatever has just been confirmed
        self.has_faults = True  #: a ``serve`` may fail
        self.has_bad_serve = False  #: one has just done so, and the library has not logged that yet
        self.has_strangers = False  #: a worker has had another number of shards
        self.has_former_release = plan.upgrades  #: a node or a library has run it
        self.has_downgraded = False
        self.is_scarred = False  #: the table may have locks that a fault has left
        self.is_crowded = MAX_REGISTRATIONS in plan.budgets or LOCKS_PER_NAME in plan.budgets
        self._callers: dict[SimNode | None, Program] = {}
        self.cluster.trace.subscribe(Noted, self._noted)

    def close(self) -> None:
        """Kill the programs, while the world still exists."""
        self._trace = None
        for program in list(self.programs.running):
            self.kill(program)

    def judge(self, rule: Callable[..., object], *args: Any) -> None:
        """Inside a recipe, the library might take a ``Violation`` for an error of the program."""
        try:
            rule(*args)
        except Violation as violation:
            self.fail(violation)

    def fail(self, violation: Violation) -> None:
        """End the run."""
        self.cluster.scheduler.after(0, _raise, violation)

    def failed(self, who: str, error: errors.DLMError) -> str:
        """Judge an exception of a recipe, and return its code or class."""
        code = error.code if isinstance(error, errors.InvalidRequest) else type(error).__name__
        excuses = {"too_many": self.is_crowded, "mismatch": self.has_strangers}
        if not (isinstance(error, _PASSING) or (excuses | {"not_supported": self.has_former_release}).get(code)):
            self.fail(Violation("WORK-ERROR", f"{who} gets {error!r}"))
        self.say(f"{who}: {error!r}")
        self.met[f"error: {code}"] += 1
        return code

    def is_unexpected(self, record: logging.LogRecord) -> bool:
        """A filter for the library's log, in which any other error breaks the rule CALL."""
        if record.levelno < logging.ERROR:
            self.say(f"log: {record.getMessage()}")
            return False
        is_due, self.has_bad_serve = self.has_bad_serve, False
        self.met["bad serve logged"] += is_due
        return not is_due

    # -- the nodes

    def services(self, config: ClusterConfig) -> Sequence[Service]:
        """Return the lock manager of a node that starts."""
        self.lockers[config.node] = DlmService(replace(config, sections={"remote": {}}))
        return (self.lockers[config.node],)

    def started(self, node: SimNode) -> None:
        """The last release resumes a lock without its label."""
        super().started(node)
        if node.former:
            self.has_former_release = True
            for each in (*self.registrations.values(), *self.workers.values()):
                each.has_lost_label = self.has_downgraded = True

    def stopped(self, node: SimNode) -> None:
        """Forget its table."""
        self._tables.forget(node.id)
        super().stopped(node)

    def _noted(self, event: Noted) -> None:
        if self._trace is not None and event.name.startswith(("dlm.", "view_installed")):
            self.say(f"{event.who} {event.text()}")
        if event.name == "dlm.diverged":
            raise Violation("TABLE", f"{event.who}: {event.text()}")

    def check(self) -> None:
        """Check that tables at the same position are equal. Raises ``Violation``."""
        for node in self.running():
            locker = self.lockers[node.id]
            if locker.replica.open and not locker.replica.backlog.busy:
                self._tables.check(node.id, locker)
                self._tables.invariants(node.id, locker)

    def crashes(self, host: SimNode) -> None:
        """Its programs may lose their power, too."""
        if self.rng.random() < 0.3:
            self.switch_off(host)

    def switch_off(self, host: SimNode) -> None:
        """Kill a daemon, and then the programs of its host."""
        host.crash()
        for program in [each for each in self.programs.running if each.node is host]:
            self.kill(program)

    def have_disks_all_rows(self) -> bool:
        """``facts`` checks the disks."""
        return True

    def do_chores(self, desk: SimNode) -> None:
        """No disk is lost, so the operator has none."""

    def forget_removed_hosts(self) -> None:
        """The nodes never change."""

    # -- programs

    def _new_program(self, host: SimNode, is_remote: bool) -> Program:
        program = self.programs.start(host, remote=is_remote, lag=self.rng.choice([0, 0, 1_000]))
        program.process.wakes_for += (Signal,)
        program.client._connection.patience = self.rng.choice([None, math.inf])
        return program

    def start(self, kind: type[R], host: SimNode | None = None, *args: Any) -> R:
        """Start a role in a new program: on this host, or anywhere."""
        is_remote = host is None and self.rng.random() < self.plan.remote
        program = self._new_program(host or self.rng.choice(list(self.cluster.nodes.values())), is_remote)
        if host is None and kind in (Candidate, LeadersWatcher) and self.rng.random() < 0.15:
            self._use_former_library(program)
        self.roles.append(role := kind(self, program, *args))
        self.say(f"{role} starts")
        return role

    def _use_former_library(self, program: Program) -> None:
        """A library that takes its daemon for the last release sends what the library of that release sends."""
        open_channel, self.has_former_release = program._open_channel, True

        async def opened() -> SimChannel:
            channel = await open_channel()
            channel.welcome = {**channel.welcome, "version": FormerCore.version}
            return channel

        vars(program)["_open_channel"] = opened
        self.say(f"{program} has the former library")
        self.met["former library"] += 1

    def active(self, kind: type[R]) -> list[R]:
        """Return the roles of a kind that have not been stopped."""
        return [each for each in self.roles if isinstance(each, kind) and not each.is_stopping]

    def populate(self) -> None:
        """Start the roles of the plan that are missing."""
        for name in dict.fromkeys(self.plan.roles):
            for _ in range(self.plan.roles.count(name) - len(self.active(kind := getattr(roles, name)))):
                self.start(kind)

    def stop(self, role: Role) -> None:
        """Stop a role gracefully."""
        self.say(f"{role} stops")
        role.stop()

    def kill(self, program: Program) -> None:
        """End a program in the middle of its calls."""
        self.say(f"{program} ends")
        program.kill()
        self.programs.running.pop(program, None)
        self.roles = [each for each in self.roles if each.program is not program]
        self._callers = {host: each for host, each in self._callers.items() if each is not program}
        for call in [call for call, owner in self.calls.items() if owner is program]:
            call.outcome = "killed"
            del self.calls[call]

    def disturb(self, how: str) -> None:
        """Let one of ``plan.MISHAPS`` happen to a role."""
        if not self.roles:
            return
        program, lease = self.rng.choice(self.roles).program, self.timing.lease
        micros, channel = self.rng.choice([5_000, lease // 2, 2 * lease, 5 * lease]), program.channel
        self.say(f"{program}: {how}, {micros}")
        self.met[f"program: {how}"] += 1
        if how == "pause":
            program.stop(micros)
        elif how == "cut" and isinstance(channel, RemoteChannel):
            channel.cut, program.unreachable_until = True, self.cluster.scheduler.now + micros
            self.cluster.scheduler.after(micros, channel.mend)
        elif how == "hang_up" and isinstance(channel, RemoteChannel):  # nobody else can close a local socket
            channel.hang_up()
            channel.end.send(END)
        elif how == "kill":
            self.kill(program)
        elif how == "break_lock":
            self.call(how, program.home)

    def registry(self, program: Program) -> AsyncRegistry:
        """Return the registry of the seed."""
        return program.client.registry(REGISTRY, max_pause=self.plan.max_pause, keep=self.plan.keep)

    # -- the truth

    @property
    def ordered(self) -> int:
        """The number of messages that the table has applied."""
        return max(locker.table.applied for locker in self.lockers.values())

    def true_members(self) -> dict[str, int]:
        """Return the data of the valid registrations."""
        return {name: each.version for name, each in self.registrations.items() if each.is_valid}

    def true_owners(self) -> dict[int, str]:
        """Return the worker that serves each shard."""
        return {number: each.worker for number, each in sorted(self.ownership.owners().items())}

    def missing(self) -> tuple[str, str] | None:
        """Return the rule and the reason if the programs have not come to rest."""
        now = self.cluster.scheduler.now
        for call in self.calls:
            return "WORK-HANG", f"{call} has not returned"
        for role in self.roles:
            if role.is_stopping and not role.has_ended:
                return "WORK-HANG", f"{role} has not stopped"
            if role.process.stopped or now < role.program.unreachable_until:
                return "WORK-HANG", f"{role} is paused or cut off"
        workers = [each.name for each in self.active(Worker)]
        if not self.ownership.is_balanced(workers, self.plan.shards):
            return "WORK-BALANCE", f"{workers} serve {self.true_owners()}"
        for role in self.active(Role):
            if why := role.missing():
                return "WORK-TRUTH", f"{role} {why}"
        return None

    # -- calls

    def call(self, kind: str, host: SimNode | None) -> Call:
        """Start a method of ``Call`` at a host, or in a remote program."""
        if host not in self._callers:
            self._callers[host] = self._new_program(host or self.cluster[1], host is None)
        program = self._callers[host]
        self.calls[call := Call(self, program, kind)] = program

        async def make() -> None:
            try:
                self.say(f"{call} begins")
                await getattr(call, kind)()
                call.outcome = "ok"
                self.say(f"{call}: {call.result}")
                self.met[f"call: {kind}"] += 1
            except errors.DLMError as error:
                call.outcome = self.failed(str(call), error)
            del self.calls[call]

        program.process.spawn(make)
        return call

    def told(self, read: str) -> None:
        """A change has been confirmed, which a call of this kind must show from now on."""
        self._step("told")
        for host in self.echo_at:
            self.call(read, host)

    def change(self) -> None:
        """Make a change that observers can see."""
        changing = [each for each in self.active(Role) if isinstance(each, roles.Registrant | Candidate)]
        if changing and self.rng.random() < 0.7:
            self.rng.choice(changing).nudge()
        else:
            self.call(self.rng.choice(["add", "add", "offer", "reset"]), self._any_host())

    def _any_host(self) -> SimNode | None:
        is_remote = self.rng.random() < self.plan.remote / 2
        return None if is_remote else self.rng.choice(self.running() or [self.cluster[1]])

    def burst(self, hosts: Sequence[SimNode] = ()) -> None:
        """Start a few changes and reads within some milliseconds."""
        for _ in range(self.rng.randint(2, 4)):
            self.cluster.scheduler.after(self.rng.randint(0, 8_000), self._act)

    def _act(self) -> None:
        rng, chance = self.rng, self.rng.random()
        if chance < 0.35:
            self.change()
        elif chance < 0.65:
            self.call(rng.choice(READS), self._any_host())
        elif chance < 0.75 and len(self.active(Worker)) < MOST_WORKERS - 1:
            self.start(Worker)
        elif chance < 0.88 and (active := self.active(Role)):
            self.stop(rng.choice(active))
        elif self.plan.mishaps:
            self.disturb(rng.choice(self.plan.mishaps))

    def probe(self, host: SimNode) -> Call:
        """Add to the counter."""
        return self.call("add", host)

    def audit(self, host: SimNode, most: int | None = None) -> None:
        """Read something."""
        self.call(self.rng.choice(READS), host)


def _raise(error: BaseException) -> None:
    raise error
