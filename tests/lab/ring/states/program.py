"""A program with one replica. It uses the library's ``Driver`` as ``AsyncReplica`` does, and tells the ledger.

STATE-ERROR  A call raises only what the faults and the other programs explain.
STATE-OPEN   A dictionary opens with all that any program had seen before, unless something is in its way.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import msgpack

from tests.lab.ring.states.connection import RETRY, Connection, SimDialer
from tests.lab.ring.states.copy import PLAIN, DictionaryCopy, ListCopy, Rejected
from tests.lab.ring.states.ledger import Ledger
from tests.lab.ring.states.plan import DICTIONARY, MB
from tests.lab.ring.states.replays import Replays
from tests.lab.ring.states.runtime import SimRuntime
from vsync.client.membership import Membership
from vsync.client.session_groups import FINISH_S
from vsync.errors import Diverged, NotConnected, NotMember, RequestFailed, ResultLost, StateLost
from vsync.ipc.reply import Reply
from vsync.replicas.driver.flows import Driver
from vsync.replicas.driver.steps import Options
from vsync.replicas.member import Member
from vsync.replicas.offers import STORE
from vsync.replicas.replay import is_replay
from vsync.testing.evs_views import Violation

if TYPE_CHECKING:
    from tests.lab.ring.simulator.host import SimNode
    from tests.lab.ring.states.world import World


@dataclass(eq=False)
class Call:
    """A call of a program."""

    name: str
    outcome: str = ""  #: when it has returned: ``ok``, or the code or class of its exception


class Program:
    """It connects with its first call, and exits when its replica stops. Without a call it only gives commands."""

    def __init__(self, world: World, node: SimNode, kind: str, ledger: Ledger) -> None:
        rng, traits = world.rng, world.plan.traits
        self.world, self.node, self.ledger, self.era = world, node, ledger, world.guarantee.era
        self.number = world.new_number()
        self.moves = "moves" in traits and rng.random() < 0.5  #: It reconnects to any node, like a remote client.
        self.latency = rng.choice([0, 0, 100, 2_000])  #: µs until it reads a frame
        self.stalled_until = 0  #: Its replica handles no event before that.
        self.session: Connection | None = None
        self.driver: Driver | None = None
        self.is_closing = False
        self.must_open_again = False  #: A call has said that it keeps its old copy, and follows no other state.
        self.runtime = SimRuntime(self, world.cluster.scheduler)
        self.copy = (
            DictionaryCopy(self.number, self._on_applied)
            if kind == DICTIONARY
            else ListCopy(self.number, self._on_applied, "risky" in traits and rng.random() < 0.4)
        )
        self._replays = Replays(ledger)
        self._opened: Reply | None = None
        self._looked_at: object = None

    def __str__(self) -> str:
        return f"program {self.number} at node {self.node.id}"

    @property
    def generation(self) -> str:
        """That of its copy, as the library shows it."""
        return self.driver.calls.member.generation if self.driver else ""

    def judge(self, rule: Callable[..., None], *args: Any) -> None:
        """The library would take a ``Violation`` for an error of the program."""
        if self.world.guarantee.covers(self.era) and not self.runtime.is_halted:
            try:
                rule(*args)
            except Violation as violation:
                self.runtime.fail(violation)

    def look(self) -> None:
        """Show its copy to the ledger, as ``peek`` could."""
        seen = self.generation, len(self.copy.numbers), id(self.copy.numbers)
        # An imported checkpoint has writes, which are applied before the member names the new generation.
        is_loaded = self.driver is not None and not self.driver.calls.member.feed.is_loading
        if is_loaded and self.generation and seen != self._looked_at:
            self._looked_at = seen
            self.judge(self.ledger.sees, self, self.generation, self.copy.numbers)
            self._replays.has(self.generation, self.copy.numbers)

    def _on_applied(self) -> None:
        assert self.driver is not None
        *earlier, write = self.copy.numbers
        if not (is_imported := self.driver.calls.member.feed.is_loading):
            self._replays.has(self.generation, earlier)
        if isinstance(self.copy, ListCopy):  # a dictionary has no ``apply`` of the program that could ask
            self.judge(self._replays.applies, self, abs(write), is_replay(), is_imported)
        self.look()

    # -- its life

    def dial(self) -> Connection | None:
        """Open a session if its node runs."""
        if self.moves and self.driver is not None:
            self.node = self.world.rng.choice(self.world.running() or [self.node])
        self.session = self.world.connect(self) if self.node.up else None
        return self.session

    async def open(self, timeout: float | None) -> bool:
        """Open its replica, unless it has. Return ``False`` after the timeout."""
        if self._opened is None:
            self._opened = Reply()
            self.runtime.start(self._live(self._opened))
        return await self.runtime.wait(self._opened.done, timeout, self._opened)

    async def _live(self, opened: Reply) -> None:
        options = Options.of(self.ledger.name, self.copy.machine, None, True, 0, None)
        while self.driver is None:
            if (session := self.dial()) is not None:
                dialer = SimDialer(self, session)
                assert dialer.session is not None
                session.groups = dialer.session
                group = session.groups.new_group(Membership, self.ledger.name)
                if (await self._ask(session, "group", *session.groups.join(group, options.data, None))).error:
                    session.close()
                else:
                    self.driver = Driver(self.runtime, group, dialer, options)
                    break
            await self.runtime.sleep(RETRY)
        if "peeks" in self.world.plan.traits and isinstance(entries := options.machine.entries, DictionaryCopy):
            self.runtime.start(self._await_entries(self.driver, entries))
        opened.settle(None, None)
        await self.driver.run()
        if not self.driver.calls.is_closed and not self.runtime.is_halted:
            self.judge(self._check_error, self.driver.calls.cause)
            self.world.met[f"replica stops: {type(self.driver.calls.cause).__name__}"] += 1
        self.world.cluster.scheduler.after(0, self.kill)

    async def _await_entries(self, driver: Driver, entries: DictionaryCopy) -> None:
        """Wait like the constructor of a dictionary, and judge what ``peek`` would then find."""
        before, began = self.ledger.known(), self.runtime.now()
        await driver.await_state(lambda: entries.is_loaded)
        if entries.is_loaded:
            self.judge(self.ledger.answered, self, before, self.generation, list(entries.keys()))
            self.world.met["opening judged"] += self.world.guarantee.covers(self.era)
        elif self.runtime.now() - began < FINISH_S and driver.calls.error is None:
            self.judge(self._check_obstacle, driver.calls.member)

    def _check_obstacle(self, member: Member) -> None:
        may_be_refused = member.link.obstacle or MB in self.world.plan.budgets or self.world.has_had_full_disks
        if member.state not in ("no quorum", "disconnected", "lost") and not may_be_refused:
            raise Violation("STATE-OPEN", f"{self} opens without the entries while it is {member.state}")

    async def _ask(self, session: Connection, service: str, verb: str, args: Mapping[str, Any]) -> Reply:
        session.request(service, verb, args, (reply := Reply()).settle)
        await self.runtime.wait(reply.done, None, reply)
        return reply

    def close(self) -> None:
        """Close its replica gracefully."""
        if self.driver is not None and not self.is_closing:
            self.is_closing = True
            self.runtime.start(self._close(self.driver))

    async def _close(self, driver: Driver) -> None:
        try:
            await driver.close(0.2)
        except Exception as error:  # noqa: BLE001 - the rule says which are allowed
            self.judge(self._check_error, error)
        self.world.cluster.scheduler.after(0, self.kill)

    def kill(self) -> None:
        """The process exits."""
        self.runtime.halt()
        self.world.exited(self)

    # -- its calls

    async def call(self, verb: str, timeout: float | None, kind: str = PLAIN) -> str:
        """Read, write or resume, and return the outcome."""
        if not await self.open(timeout) or self.driver is None:
            return "NotConnected"
        ledger, number = self.ledger, self.world.new_number() if verb == "write" else 0
        before, data = ledger.known(), self.copy.encode(number, kind) if number else None
        ledger.permits += verb == "resume"
        ledger.begun.add(number)
        try:
            driver, shrinks = self.driver, "shrinks" in self.world.plan.traits and number % 3 > 0
            reply = await (driver.resume(timeout) if verb == "resume" else driver.call(data, timeout, 0, shrinks))
            error = reply.error
        except (TimeoutError, NotConnected) as late:
            error = late
        self.world.say(f"{self}: {verb} {number or ''} {error!r} in {self.generation}: {self.copy.numbers[-8:]}")
        if error is None or isinstance(error, Rejected):
            write = number if error is None else -number
            self.judge(ledger.answered, self, before, self.generation, self.copy.numbers, write)
            self.judge(self._check_result, number if error is None else 0, reply.result)
            self.world.met["answer judged"] += self.world.guarantee.covers(self.era)
        else:
            self.world.guarantee.is_reported |= isinstance(error, StateLost)
            self.must_open_again = isinstance(error, StateLost) and "keeps its old copy" in str(error)
            self.judge(self._check_error, error)
            if isinstance(error, ResultLost):
                self.judge(ledger.applied_unseen, self, self.generation, self.copy.numbers, number)
            elif number and "nothing was written" in str(error):
                self.judge(ledger.refused, number)
        return "ok" if error is None else getattr(error, "code", "") or type(error).__name__

    def _check_result(self, write: int, result: object) -> None:
        if write and result != (isinstance(self.copy, ListCopy) and self.copy.numbers.index(write)):
            raise Violation("STATE-RESULT", f"{self} gets the result {result} for {write} in {self.copy.numbers}")

    def _check_error(self, error: BaseException | None) -> None:
        world, code = self.world, getattr(error, "code", "")
        if self.ledger.has_replacements and "resumed or replaced during this write" in str(error):
            return
        if isinstance(error, StateLost) or code == "no_state_dir":
            world.guarantee.refused(code or "outdated", f"{self}: {error}")
        elif not (
            isinstance(error, TimeoutError | NotConnected | ResultLost)
            or (isinstance(error, Diverged) and "risky" in world.plan.traits)
            or (isinstance(error, NotMember) and (self.is_closing or self.ledger.has_deletions))
            or (code == "quota" and MB in world.plan.budgets)
            or (code == "no_space" and world.has_had_full_disks)
        ):
            raise Violation("STATE-ERROR", f"{self} gets {error!r}") from error

    async def recover(self) -> str:
        """Like ``vsync recover``, see the copies of the connected members, and let one of them store its own."""
        name, outcome = self.ledger.name, "no member"
        members = [
            each.driver.calls.member for each in self.world.programs if each.ledger is self.ledger and each.driver
        ]
        copies = [(reach, each) for each in members if each.state == "lost" and (reach := each.feed.extent)]
        if copies and (session := self.dial()) is not None:
            me = self.world.rng.choice(copies)[1].link.group.me
            hint = msgpack.packb((STORE, (me.node, me.session), [reach for reach, _ in copies]))
            group = session.groups.new_group(Membership, name, False)
            reply = await self._ask(session, "group", *session.groups.join(group, None, None))
            if reply.error is None:
                self.ledger.permits += 1
                reply = await self._ask(session, "group", "send", {"group": name, "data": hint, "order": "agreed"})
                await self.runtime.sleep(5 * RETRY)
            outcome = "ok" if reply.error is None else "NotConnected"
        self.world.say(f"{self}: recover {name}: {outcome}")
        self.world.cluster.scheduler.after(0, self.kill)
        return outcome

    async def command(self, verb: str) -> str:
        """Give an administrative command. Like the real ones, repeat the request while the node says so."""
        before, outcome = self.ledger.known(), "NotConnected"
        args: dict[str, object] = {} if verb in ("accept_loss", "set_limits") else {"group": self.ledger.name}
        if verb == "set_access":
            args["permissions"] = self.world.rng.choice([0o660, 0o666])
        elif verb == "set_limits":  # only a seed with a tiny MB reaches these
            key = self.world.rng.choice(["states.state_mb", "states.user_mb"])
            args["settings"] = {key: self.world.rng.choice([50, 200, 2000])}
        self.ledger.has_deletions |= verb == "delete"
        self.ledger.permits += verb == "delete"  # once, however often it is repeated
        for _ in range(6):
            if (session := self.session or self.dial()) is None or session.end_reason is not None:
                break
            for ledger in self.world.ledgers.values() if verb == "accept_loss" else ():
                ledger.permits += 1
            reply = await self._ask(session, "states", verb, args)
            if (error := reply.error) is None and "generation" in reply.result:
                args |= reply.result
                continue
            outcome = "ok" if error is None else error.code if isinstance(error, RequestFailed) else "NotConnected"
            if outcome not in ("wait", "again"):
                break
            await self.runtime.sleep(RETRY)
        if verb == "delete" and outcome == "ok":
            self.ledger.deleted(before)
        self.world.say(f"{self}: {verb} {self.ledger.name}: {outcome}")
        self.world.cluster.scheduler.after(0, self.kill)
        return outcome
