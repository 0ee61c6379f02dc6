"""The calls of the programs, with the real client. Each tells the history of its fact what it has learnt.

FACT-OWNER     No user gets a result from another user's job or counter, and its owner is never refused.
FACT-QUOTA     A user who has a full quota creates no job or counter, and can still use those that exist.
FACT-RECOVERY  A lock in a lockspace with ``recovery`` whose node has crashed is granted only after a report.

The name of a fact contains its era. Those that end in ``x`` are also deleted.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from random import Random
from typing import Any

from dlm import errors
from dlm.client.aio.held import AsyncHeld
from dlm.client.session import refusals
from dlm.client.session.session import Session
from dlm.monitoring.stored_facts import counter_row, key_for
from dlm.recipes.pins import pauses, sleep, write_and_release
from dlm.types.locks import Mode
from tests.lab.locks.facts.histories import Change, Register, Sum
from tests.lab.locks.programs.process import SECOND, Interrupted
from tests.lab.locks.programs.program import Program
from tests.lab.ring.disks.guarantee import Guarantee
from tests.lab.ring.simulator.host import SimNode
from vsync.errors import RequestFailed
from vsync.flows.deadline import TRY_PATIENCE_S, Deadline
from vsync.flows.flow import Flow
from vsync.testing.evs_views import Violation

#: What a correct call may raise under faults.
EXPECTED = (
    Interrupted, errors.LockTimeout, errors.LockLost, errors.NotConnected, errors.NotHeld, errors.NoSuchSpace,
    errors.SpaceBusy, errors.SpaceExists, errors.LockCancelled,
)  # fmt: skip
DAY = 86_400  #: the period of all jobs, so each runs once unless it is reset
#: The zones of the jobs, each with its noon of 2 January 1970. No change of the zone repeats that day.
NOONS = (("UTC", DAY + 12 * 3600), ("Asia/Tokyo", DAY + 3 * 3600), ("Pacific/Honolulu", DAY + 22 * 3600))
RAN = "ran"


async def accept_loss(session: Session) -> bool:
    """End the doubt as ``vsync recover`` does, and return whether there was one."""
    had_loss, pause = False, pauses()
    while True:
        accepted = (await session.call("accept_loss", {}, b"", Deadline(TRY_PATIENCE_S)))["accepted"]
        had_loss = had_loss or accepted is not None
        if accepted is not False:
            return had_loss
        await sleep(session, next(pause))


class Facts:
    """The histories of one run, and what else its programs share."""

    def __init__(self, guarantee: Guarantee, met: Counter[str], quota: int) -> None:
        self.guarantee, self.met, self.quota = guarantee, met, quota
        self.first_uses: dict[str, int] = {}  #: when the first call about a fact began
        self.sums: dict[str, Sum] = {}
        self.registers: dict[str, Register] = {}
        self.audits: dict[str, tuple[int, int, Callable[[Call], Flow[None]]]] = {}  #: by name: era, user, reader
        self.round = 0  #: Each round has new names for the facts that change only once.
        self.writers: dict[AsyncHeld, tuple[int, SimNode]] = {}  #: of locks that need a recovery: era and node
        self.unrecovered: set[int] = set()  #: the eras in which the node of such a lock has crashed
        self.reporting = 0  #: calls that report a recovery
        self.on_told: Callable[[], None] = lambda: None
        self.trace: Callable[[str], None] = lambda line: None

    def lasting(self, era: int, before: float) -> dict[str, int]:
        """Return the jobs and counters, with their users, that were known to exist then and are never deleted."""
        changes = {name: each.additions.values() for name, each in self.sums.items()} | {
            name: each.changes[1:] for name, each in self.registers.items() if name.startswith("j")
        }
        known = [name for name in changes if any(each.known < before for each in changes[name])]
        return {name: self.audits[name][1] for name in known if self.audits[name][0] == era and name[-1] != "x"}

    def crashes(self, node: SimNode) -> None:
        """This daemon is about to be killed."""
        for held, (era, home) in self.writers.items():
            if home is node and not node.leaving and held.valid and not self.reporting:
                self.unrecovered.add(era)


class Call:
    """One call of a program, or a few that belong together."""

    def __init__(self, facts: Facts, program: Program, rng: Random) -> None:
        self._facts, self._program, self._rng = facts, program, rng
        self._client, self._guarantee = program.client, facts.guarantee
        self._era, self._lease = facts.guarantee.era, program.world.cluster.options.timing.lease
        self.began = self.now
        self.name = ""
        self.outcome = ""  #: when it has ended: ``ok``, or the code or class of its exception

    @property
    def now(self) -> int:
        """The time of the simulator."""
        return self._program.process.scheduler.now

    async def make(self, flow: Callable[[Call], Flow[None]], limit: int | None = None) -> None:
        """Make the call, and cancel it after ``limit`` µs. Raises ``Violation``."""
        self.began = self.now
        try:
            await (flow(self) if limit is None else self._program.process.interrupted_after(limit, flow(self)))
            self.outcome = "ok"
            self._check_room()
        except EXPECTED as error:
            self.outcome = type(error).__name__
        except errors.DLMError as error:
            self.outcome = getattr(error, "code", "")
            if self.outcome in ("outdated", "no_state_dir"):
                self._guarantee.refused(self.outcome, str(error))
            elif self.outcome == "too_many" and self._facts.quota and self._program.uid:
                if self._is_certain() and self.name in self._facts.lasting(self._era, self.began):
                    raise Violation("FACT-QUOTA", f"{self._program} cannot use {self.name}: {error}") from None
            elif not isinstance(error, errors.PermissionDenied):
                raise
            elif self._is_certain():
                raise Violation("FACT-OWNER", f"{self._program} is refused its own fact: {error}") from None
        self._facts.met[f"call: {self.outcome}"] += 1
        self._facts.trace(f"{self._program}: {self.name}, since {self.began / 1000:.1f} ms: {self.outcome}")

    def _check_room(self) -> None:
        """A fact must not exist if its user's quota was full a lease before its first use."""
        facts, user = self._facts, self._program.uid
        if not (facts.quota and user and self._is_certain()):
            return
        if facts.lasting(self._era, math.inf).get(self.name) == user:
            earlier = facts.lasting(self._era, facts.first_uses.get(self.name, 0) - self._lease)
            if [*earlier.values()].count(user) >= facts.quota:
                raise Violation("FACT-QUOTA", f"user {user} has created {self.name} after {sorted(earlier)}")

    def _is_certain(self) -> bool:
        """Lockspaces keep working after a loss that facts report, and a stranger may then create a lost fact."""
        return self._guarantee.covers(self._era) and not self._guarantee.cause

    def _judge(self, read: Callable[..., None], *args: Any) -> None:
        self._facts.trace(f"{self._program}: {self.name} is {args[0]}")
        if self._guarantee.covers(self._era):
            self._facts.met["result judged"] += 1
            read(*args)
        self._facts.on_told()

    def _confirmed(self, change: Change) -> None:
        change.told(self.now)
        self._facts.on_told()

    def _name(self, kind: str, suffix: object, audit: Callable[[Call], Flow[None]]) -> str:
        """Choose the fact of this call, unless it has one."""
        self.name = self.name or f"{kind}{self._era}.{self._program.uid}.{suffix}"
        self._facts.audits.setdefault(self.name, (self._era, self._program.uid, audit))
        self._facts.first_uses.setdefault(self.name, self.began)
        return self.name

    def _register(self, aspect: str = "") -> Register:
        return self._facts.registers.setdefault(self.name + aspect, Register(self.name + aspect))

    def _recent(self) -> str:
        return f"{max(self._facts.round - self._rng.choice([0, 0, 0, 1, 2]), 0)}{self._rng.choice(['', '', 'x'])}"

    def _timeout(self) -> float | None:
        return self._rng.choice([None, None, self._lease / SECOND])

    async def _pin(self, held: AsyncHeld, on: bool) -> None:
        """Repeat the request until it has taken effect."""
        while True:
            held.check()
            reply = held._session.request("pin", {"h": held._serial, "on": on})
            await self._program.process.wait(reply.done, None, reply)
            if refusals.result(reply, held.name)["pinned"] == on:
                return
            await self._program.process.sleep(self._lease // 8)

    # -- counters

    async def count(self) -> None:
        """Use a counter in one of the ways."""
        name = self._name("c", self._rng.choice(["", "", "x"]), Call.read_counter)
        ways = [self.add, self.add, self.add, self._add_under_lock, self.read_counter, self.read_counter]
        await self._rng.choice([*ways, self._delete_counter if name.endswith("x") else self._trespass])()

    def _sum(self) -> Sum:
        return self._facts.sums.setdefault(self.name, Sum(self.name))

    async def add(self, is_patient: bool = False) -> None:
        """Add with the library."""
        counter, history = self._client.counter(self._name("c", "", Call.read_counter)), self._sum()
        amount = history.add(self.now)
        try:
            value = await counter.add(amount, None if is_patient else self._timeout())
        except (errors.LockTimeout, errors.InvalidRequest, errors.PermissionDenied):
            if amount:
                self._judge(history.refused, amount)
            raise
        self._judge(history.read, value, self.began, self.now, amount)

    async def probe(self) -> None:
        """Add to a counter that no other call locks, without a timeout."""
        self._name("c", f"probe{self._facts.round}", Call.read_counter)
        await self.add(is_patient=True)

    async def add_slowly(self) -> None:
        """Hold the lock for some milliseconds between the read and the write."""
        self._name("c", "", Call.read_counter)
        await self._add_under_lock(self._rng.randint(1, 30_000))

    async def _add_under_lock(self, micros: int = 0) -> None:
        held = await self._client.acquire(f"{self.name}/counter", keep=self._rng.random() < 0.7)
        try:
            await self._pin(held, True)
            if micros:
                await self._program.process.sleep(micros)
            history = self._sum()
            value = int(held.value or 0) + (amount := history.add(self.now))
            held.value = b"%d" % value
            await write_and_release(held)
        finally:
            held._abandon()
        self._judge(history.read, value, self.began, self.now, amount)

    async def read_counter(self) -> None:
        """Read with the library."""
        value = await self._client.counter(self.name).value
        self._judge(self._sum().read, value, self.began, self.now)

    async def _delete_counter(self) -> None:
        deletion = self._sum().delete(self.now)
        await self._client.counter(self.name).delete()
        self._confirmed(deletion)

    async def _trespass(self) -> None:
        """Use a counter or a job of another user, which is known to exist."""
        facts, own = self._facts, self._program.uid
        names = [name for name, user in facts.lasting(self._era, self.now).items() if user != own]
        if not names or not self._is_certain():
            return
        self.name = name = self._rng.choice(names)

        async def fail(_: object = None) -> None:
            if self._is_certain():
                raise Violation("FACT-OWNER", f"{self._program}, of user {own}, has used {name}")
            self._guarantee.era += name in facts.audits  # a loss has come between, and the fact is the stranger's

        try:
            if name.startswith("c"):
                await self._client.counter(name).add(0)
            else:
                await self._client.once_per(name, DAY, fail, tz="UTC", clock=lambda: DAY)
            await fail()
        except errors.PermissionDenied:
            facts.met["stranger refused"] += 1

    # -- jobs

    async def job(self) -> None:
        """Offer a job, or reset it."""
        name = self._name("j", self._recent(), Call.offer)
        ways = [self.offer, self.offer, self.offer, self.offer]
        await self._rng.choice([*ways, self._reset if name.endswith("x") else self._trespass])()

    async def offer(self) -> None:
        """A job that begins has seen no record under its lock, and one that is skipped has seen one."""
        history, at_most_once = self._register(), self._rng.random() < 0.4
        early = history.change(RAN, self.now) if at_most_once else None
        runs: list[Change] = []

        async def job(held: AsyncHeld) -> None:
            self._judge(history.read, (None,), self.now if held.valid else self.began, self.now, early)
            self._facts.met["job began"] += 1
            runs.append(early or history.change(RAN, self.now))
            if early is not None:
                self._confirmed(early)
            await self._program.process.sleep(self._rng.randint(1, 2_000))

        keep, (zone, noon) = self._rng.random() < 0.8, NOONS[self.now % len(NOONS)]
        if await self._client.once_per(
            self.name, DAY, job, tz=zone, keep=keep, clock=lambda: noon, at_most_once=at_most_once
        ):
            self._facts.met["job ran"] += 1
            self._confirmed(runs[0])
            return
        if early is not None:
            history.refused(early)
        self._facts.met["job skipped"] += 1
        self._judge(history.read, (RAN,), self.began, self.now)

    async def _reset(self) -> None:
        reset = self._register().change(None, self.now)
        await self._client.reset_once(self.name)
        self._confirmed(reset)

    # -- groups

    async def group(self) -> None:
        """Write, read or delete a pinned value that all users share, as the tooz driver does."""
        self.name = f"tooz/group/{self._era}{self._rng.choice(['', 'x'])}"
        self._name("", "", Call.read_group)
        if self._rng.random() < 0.4:
            await self.read_group()
            return
        value = None if self.name.endswith("x") and self._rng.random() < 0.3 else b"%d" % self.now
        if value and self._facts.quota:
            value = value.ljust(self._rng.choice([0, 600, 1000]))
        held = await self._client.acquire(self.name, keep=self._rng.random() < 0.7)
        try:
            change = self._register().change(value, self.now)
            await self._pin(held, value is not None)
            held.value = value or b""
            await write_and_release(held)
        except errors.InvalidRequest as error:
            if error.code == "too_many":
                self._register().refused(change)
            raise
        finally:
            held._abandon()
        self._confirmed(change)

    async def read_group(self) -> None:
        """A lock is granted even after a loss. Only a request about facts reports that."""
        held = await self._client.acquire(self.name, Mode.PR, cache=False)
        try:
            await self._pin(held, True)
        finally:
            held._abandon()
        self._judge(self._register().read, (held.value or None,), self.began, self.now)

    # -- lockspaces

    async def space(self) -> None:
        """Compete for a private lockspace, change its options, or release it."""
        self.name = f"s{self._era}.{self._recent()}"
        self._name("", "", Call.audit_space)
        with suppress(errors.PermissionDenied):
            await self._claim()
            if self._rng.random() < 0.5:
                await (self._release_space() if self.name.endswith("x") else self._set_options())

    async def _claim(self) -> None:
        history, uid = self._register(), self._program.uid
        claim = history.change(uid, self.now)
        try:
            info = await self._client.create_space(self.name, permissions=0o600, exclusive=True)
        except (errors.SpaceExists, errors.PermissionDenied):
            history.refused(claim)
            return
        if self._is_certain() or not self.name.endswith("x"):
            self._judge(history.read, (None,), self.began, self.now, claim)
        assert (info.uid, info.permissions) == (uid, 0o600)
        self._facts.met["lockspace created"] += 1
        self._confirmed(claim)

    async def _release_space(self) -> None:
        """A node that misses the release creates the lockspace again for a session that has it open."""
        history = self._register()
        for owner in sorted({each.value for each in history.changes} - {None}, key=str):
            history.change(owner, self.now)
        release = history.change(None, self.now)
        try:
            await self._client.release_space(self.name)
        except (errors.PermissionDenied, errors.NoSuchSpace):
            history.refused(release)
            raise
        self._confirmed(release)

    async def _set_options(self) -> None:
        history = self._register(" options")
        change = history.change(delay := len(history.changes), self.now)
        await self._client.set_space(self.name, lock_delay=delay / 1000)
        self._confirmed(change)

    async def audit_space(self) -> None:
        """A listing is that of one node, so it counts only in a calm cluster."""
        info = next((each for each in await self._client.spaces() if each.name == self.name), None)
        if self._is_certain():
            self._judge(self._register().read, (info and info.uid,), self.began, self.now)
            self._judge(
                self._register(" options").read, ((info and info.lock_delay_ms) or None,), self.began, self.now
            )

    # -- locks

    async def hold(self) -> None:
        """Hold a kept lock that others want. The rules for holders watch it."""
        self.name = "contested"
        await self.lock(self._rng.randint(1, self._lease))

    async def hold_long(self) -> None:
        """Hold it for longer than any keep time."""
        self.name = "contested"
        await self.lock(4 * self._lease)

    async def lock(self, micros: int = 0) -> None:
        """Take an ordinary lock, and write its value block."""
        self.name = self.name or "ordinary"
        held = await self._client.acquire(self.name, keep=True)
        try:
            if "policy" not in self._guarantee.gaps:
                self._program.got(held)
            await self._program.process.sleep(micros)
            held.value = b"%d" % self.now
            await held.release()
        finally:
            held._abandon()

    async def recover(self) -> None:
        """Hold a lock in a lockspace that is open to all, and that demands a recovery after a crash."""
        facts, self.name = self._facts, f"r{self._era}"
        await self._client.create_space(self.name, permissions=0o666, exclusive=False, recovery=True)
        space = await self._client.space(self.name, create=False)
        was_unrecovered, held = self._era in facts.unrecovered, await space.acquire("data")
        try:
            if was_unrecovered and self._era in facts.unrecovered and self._is_certain():
                raise Violation("FACT-RECOVERY", f"{self._program} has got a lock whose holder has crashed")
            if self._program.node is not None:
                facts.writers[held] = self._era, self._program.node
            await self._program.process.sleep(self._rng.randint(1, self._lease))
        finally:
            facts.writers.pop(held, None)
            held._abandon()

    # -- an operator

    async def report_recoveries(self) -> None:
        """Report all recoveries that are due."""
        facts, self.name = self._facts, "recoveries"
        for info in [each for each in await self._client.spaces() if each.recovery]:
            space = await self._client.space(info.name, create=False)
            for failure in [each for each in await space.recoveries() if each.ready]:
                facts.unrecovered.clear()
                facts.reporting += 1
                try:
                    await space.recovered(failure)
                finally:
                    facts.reporting -= 1
                facts.met["recovery reported"] += 1

    async def install(self, owner: int) -> None:
        """Replace a user's counter, as ``dlm.monitoring.stored_facts.install`` does."""
        self._facts.audits.setdefault(self.name, (self._era, owner, Call.read_counter))
        await self._program.process.sleep(self._rng.randint(1, 15_000))
        history, key = self._sum(), key_for("counter", self.name)
        amount, replacement = history.replace(self.now)
        args = {"rows": [[key, counter_row(key, amount, None, owner)]], "repeat": False}

        async def ask(session: Session) -> str:
            reply = session.request("install_facts", dict(args))
            await self._program.process.wait(reply.done, None, reply)
            if isinstance(reply.error, RequestFailed):
                return reply.error.code
            if reply.error is not None:
                return "lost"
            return str(reply.result.get("retry") or dict(reply.result["refused"]).get(key, "ok"))

        for _ in range(6):
            outcome = await self._client._attempt(ask)
            self._facts.met[f"install: {outcome}"] += 1
            self._facts.trace(f"{self._program}: sets {self.name} to {amount}: {outcome}")
            if outcome == "ok":
                self._confirmed(replacement)
                if amount:
                    history.additions[amount].told(self.now)
                return
            args["repeat"] = args["repeat"] or outcome == "lost"
            if outcome not in ("lost", "view", "disks", "busy"):
                break
            await self._program.process.sleep(self._rng.choice([5_000, self._lease // 2]))
        if amount and not args["repeat"]:
            self._judge(history.refused, amount)
            history.deletions.remove(replacement)

    async def accept_loss(self) -> None:
        """Let the facts count as they are."""
        self.name = "accept_loss"
        self._guarantee.open_gap(self)
        try:
            if await self._client._attempt(accept_loss):
                self._facts.met["loss accepted"] += 1
        finally:
            self._guarantee.close_gap(self)
