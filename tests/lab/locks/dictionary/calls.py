"""What the programs do with their dictionary. Each call tells the history what it has asked for and was told.

DICT-ERROR  A call raises only what the faults and the other programs explain.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from dlm import errors
from dlm.client.aio.dictionary import AsyncGuardedDict
from dlm.client.guard import UNCLAIMED
from tests.lab.locks.dictionary.guards import Block
from tests.lab.locks.dictionary.history import BEGINNING, Request, State, changed, selected
from tests.lab.locks.dictionary.member import Member
from tests.lab.locks.programs.beliefs import would_be_valid
from tests.lab.locks.programs.process import SECOND, Interrupted
from vsync.errors import NotConnected, NotMember, RequestFailed, ResultLost, StateLost, VsyncError
from vsync.flows.flow import Flow
from vsync.ipc.reply import Reply
from vsync.replicas import writes
from vsync.replicas.async_dictionary import AsyncDictCalls
from vsync.replicas.claims import Claim
from vsync.replicas.values import MISSING, Key, Prefix
from vsync.testing.evs_views import Violation

#: So few that the calls meet. Some keys are prefixes of others, and some differ only in their type.
KEYS: tuple[Key, ...] = ("a", "a/1", "a/2", "a/3", "ab", "b/1", "b/2", b"a/1", b"b", 1)
PREFIXES: tuple[Prefix, ...] = (None, None, "", "a", "a/", "a/1", "b/", b"a", b"", "count/")
LOCKS = ("x", "y")
FAILURES = (VsyncError, errors.DLMError, TimeoutError, Interrupted)
_LOCK_FAILURES = (errors.LockTimeout, errors.LockLost, errors.NotConnected, errors.NoQuorum)


@dataclass(eq=False)
class Turn:
    """One hold of a lock. With ``gate``, its first block waits for that between its read and its write."""

    kind: str
    name: str
    gate: Reply | None = None
    max_hold: float | None = None
    has_read: bool = False
    tasks: list[Reply] = field(default_factory=list)  #: the ends of its further blocks


class Calls:
    """One task. Each public coroutine is a kind of call, and raises ``FAILURES`` that are explained."""

    def __init__(self, member: Member, is_patient: bool) -> None:
        self.name = self.outcome = ""
        self._member, self._is_patient, self._process = member, is_patient, member.process
        self._world = world = member.world
        self._shop, self._history, self._rng, self._lease = (
            member.shop,
            world.history,
            world.rng,
            world.timing.lease,
        )

    # -- arguments

    def _timeout(self) -> float | None:
        """A short one ends while the write is under way."""
        micros = self._rng.choice([self._rng.randint(1, 6_000), self._lease, *[4 * self._lease] * 2, *[0] * 4])
        return None if self._is_patient or not micros else micros / SECOND

    def _changes(self) -> State:
        """Most values are unique, so that a state shows its moment. Some return, which a slow watch must net."""
        keys, number = self._rng.sample(KEYS, self._rng.randint(1, 4)), self._world.programs.new_number()
        return {key: self._rng.choice([number, number, number, 1, MISSING, MISSING]) for key in keys}

    # -- outcomes

    async def _make(self, request: Request, call: Flow[Any], is_decided: bool = False) -> Any:
        """``is_decided``: the call promises ``ResultLost`` for each unknown outcome."""
        member, task, world = self._member, self._process.current, self._world
        member.requests[task] = request
        if not self._is_patient and self._rng.random() < 0.05:
            call = self._process.interrupted_after(self._rng.randint(1, 5_000), call)
        label = "guarded " * (request.block is not None and not request.is_claim) + request.name
        try:
            result = await call
        except FAILURES as error:
            world.say(f"{member}: {request} raises {error!r}")
            world.met[f"{label}: {type(error).__name__}"] += 1
            self.explain(error, request)
            if is_decided and not isinstance(error, ResultLost | Interrupted):
                self._history.denied(request, repr(error))
            raise
        finally:
            del member.requests[task]
        if world.is_traced:
            world.say(f"{member}: {request} returns {'' if request.is_claim else result}")
        world.met[f"{label}: {'conflict' if result is False and request.expect else 'ok'}"] += 1
        world._step("told")
        return result

    def explain(self, error: BaseException, request: Request) -> None:
        """Raise ``Violation`` for an error without a cause."""
        world, block = self._world, request.block
        cause = error.__cause__ if isinstance(error, ResultLost) and error.__cause__ else error
        if isinstance(cause, StateLost):
            world.guarantee.refused("outdated", f"{self._member}: {cause}")
            if "keeps its old copy" in str(cause):
                world.cluster.scheduler.after(0, world.kill_member, self._member)
        elif isinstance(cause, errors.LockLost) and block is not None:
            if cause.reason == UNCLAIMED and not any(each.is_refused for each in request.writes):
                self._history.guards.refused(block, self._shop.generation)
        elif not (
            isinstance(cause, TimeoutError | NotConnected | ResultLost | Interrupted)
            or (isinstance(cause, NotMember) and self._member.is_closing)
            or (isinstance(cause, RequestFailed) and cause.code == "no_space" and world.has_had_full_disks)
        ):
            raise Violation("DICT-ERROR", f"{self._member}: {request} raises {error!r}") from error

    async def _change(self, request: Request, call: Flow[None]) -> None:
        await self._make(request, call, request.block is not None)
        self._history.confirmed(request)

    # -- the calls of a dictionary and of a block

    async def write(self, shop: AsyncDictCalls | None = None, block: Block | None = None) -> None:
        """Set, update or delete."""
        shop, changes = shop or self._shop, self._changes()
        (key, value), *others = changes.items()
        if others:
            await self._change(
                Request("update", changes, block=block), shop.update(changes, timeout=self._timeout())
            )
        elif value is not MISSING:
            await self._change(Request("set", changes, block=block), shop.set(key, value, timeout=self._timeout()))
        else:
            request = Request("delete", changes, block=block)
            existed = await self._make(request, shop.delete(key, timeout=self._timeout()), block is not None)
            if existed != (key in self._history.confirmed(request).before):
                raise Violation("DICT-COMMIT", f"{request} returns {existed}")

    async def clear(self, shop: AsyncDictCalls | None = None, block: Block | None = None) -> None:
        """Remove the keys with a prefix, or all."""
        prefix = self._rng.choice(PREFIXES)
        call = (shop or self._shop).clear(prefix, timeout=self._timeout())
        await self._change(Request("clear", clears=(prefix,), block=block), call)

    async def commit(self, shop: AsyncDictCalls | None = None, block: Block | None = None) -> None:
        """Expect what the local copy has, which the other calls are about to change, or that keys are absent."""
        shop, rng = shop or self._shop, self._rng
        known = self._shop._entries.copy() if rng.random() < 0.8 else {}
        expect = {key: known.get(key, MISSING) for key in rng.sample(KEYS, rng.randint(0, 3))}
        request = Request("commit", self._changes(), expect, block=block)
        if await self._make(request, shop.commit(request.changes, expect=expect, timeout=self._timeout()), True):
            self._history.confirmed(request)
        else:
            self._history.conflicted(request)

    async def modify(self, shop: AsyncDictCalls | None = None, block: Block | None = None) -> None:
        """Add to one of two keys. No stored value is 0, so the function can tell the default."""
        key, request, began = self._rng.choice(KEYS[1:3]), Request("modify", block=block), self._history.now()
        default = self._rng.choice([0, 0, 0, ...])

        def add(value: int) -> int:
            request.expect, request.changes = {key: value or MISSING}, {key: value + 1}
            return value + 1

        call = (shop or self._shop).modify(key, add, default=default, timeout=self._timeout())
        try:
            result = await self._make(request, call, True)
        except KeyError:
            self._history.denied(request, "KeyError")
            self._history.read_key(began, key, MISSING)
            return
        self._world.met["modify repeated"] += len(request.writes) > 1
        if result != self._history.confirmed(request).changes[key]:
            raise Violation("DICT-COMMIT", f"{request} returns {result}")

    async def read(self) -> None:
        """Copy the entries with a prefix, or all."""
        prefix, began = self._rng.choice(PREFIXES), self._history.now()
        found = await self._make(Request("copy"), self._shop.copy(prefix, timeout=self._timeout()))
        self._history.read(began, prefix, found)

    async def resume(self) -> None:
        """Continue after a loss."""
        await self._make(Request("resume"), self._shop.resume(timeout=4 * self._lease / SECOND))

    async def close(self) -> None:
        """Close the dictionary under the other tasks, and exit."""
        self._member.is_closing = True
        try:
            await self._make(Request("close"), self._shop.close(timeout=self._lease / SECOND))
        finally:
            self._world.cluster.scheduler.after(5_000, self._world.kill_member, self._member)

    # -- locks

    async def plant(self) -> None:
        """Store a claim with a huge token, as the import of another cluster's state does. Tokens have fallen."""
        name, number = self._rng.choice(LOCKS).encode(), self._world.programs.new_number()
        block = Block({name: (1 << 62) + number})
        write = writes.claim(b"%d" % number, [Claim("default", name, block.tokens[name])])
        await self._make(Request("plant", block=block, is_claim=True), self._shop._write(write, self._timeout()))

    async def break_lock(self, name: str = "") -> None:
        """Take a lock from its holder."""
        with suppress(*_LOCK_FAILURES):
            broken = await self._member.program.client.break_lock(name or self._rng.choice(LOCKS))
            self._world.met["lock broken"] += len(broken)

    async def hold(self, turn: Turn | None = None) -> None:
        """Take a lock, and enter blocks with it: one after another, and perhaps side by side."""
        rng = self._rng
        if turn is None:
            limit = rng.randint(self._lease // 10, self._lease) / SECOND if rng.random() < 0.15 else None
            turn = Turn(rng.choice(self._world.plan.holds), rng.choice(LOCKS), None, limit)
        try:
            held = await self._acquire(turn)
        except _LOCK_FAILURES:
            return
        session = held._records[0].session
        if rng.random() < (0.6 if turn.gate else 0.25):
            turn.tasks.append(Reply())
            self._process.spawn(partial(self._beside, held, turn, turn.tasks[-1]))
        for number in range(rng.choice([1, 1, 2])):
            with suppress(*FAILURES):
                await self._block(held, turn, None if number else turn.gate)
        for ended in turn.tasks:
            await self._process.wait(ended.done, None, ended)
        self._world.met["lock moved in a block"] += held._records[0].session is not session
        held._abandon()

    def _acquire(self, turn: Turn) -> Flow[Any]:
        client = self._member.program.client
        timeout = None if self._is_patient else self._rng.choice([1, 4]) * self._lease / SECOND
        options: dict[str, Any] = {"keep": self._rng.choice([None, True, False]), "max_hold": turn.max_hold}
        if turn.kind == "permit":
            return client.semaphore("s", 1 if self._is_patient else self._world.permits, **options).acquire(timeout)
        if turn.kind == "term":
            return client.election("e", str(self._member.program.pid), **options).campaign(timeout)
        if turn.kind == "all":
            return client.acquire_all(*LOCKS, timeout=timeout, **options)
        return client.acquire(turn.name, timeout=timeout, **options)

    async def _beside(self, held: Any, turn: Turn, ended: Reply) -> None:
        if turn.gate is not None:
            await self._process.wait(turn.gate.done, None, turn.gate)
        with suppress(*FAILURES):
            await self._block(held, turn, None)
        ended.settle(None, None)

    async def _block(self, held: Any, turn: Turn, gate: Reply | None) -> None:
        block = Block({part.name: part.fence for part in held._parts})
        mine = self._shop.guarded(held, timeout=self._timeout())
        try:
            await self._make(Request("enter", block=block, is_claim=True), mine.__aenter__())
        except errors.LockLost as lost:
            if all(map(would_be_valid, held._parts)):
                raise Violation("DICT-REFUSED", f"{block} is valid, but entering raises {lost!r}") from lost
            raise
        self._history.guards.entered(block, mine._generation)
        self._world.met[f"block of {turn.kind}"] += 1
        try:
            await self._count(mine, block, turn, gate)
            for _ in range(self._rng.choice([0, 0, 1, 2])):
                with suppress(*FAILURES):  # a program that ignores a refusal must be refused again
                    await self._rng.choice([self.write, self.commit, self.modify, self.clear])(mine, block)
        finally:
            await mine.__aexit__()

    async def _count(self, mine: AsyncGuardedDict, block: Block, turn: Turn, gate: Reply | None) -> None:
        """Add to the counters of the locks without any condition, so that only the guard protects the update."""
        rng, began = self._rng, self._history.now()
        found = await self._make(Request("copy"), mine.copy("count/", timeout=self._timeout()))
        self._history.read(began, "count/", found)
        read: State = {(key := f"count/{lock.decode()}"): found.get(key) for lock in block.tokens}
        turn.has_read = True
        if gate is not None:
            await self._process.wait(gate.done, None, gate)
        await self._process.sleep(rng.randint(0, self._lease if rng.random() < 0.08 and not gate else 8_000))
        request = Request(
            "count", {key: (value or 0) + 1 for key, value in read.items()}, block=block, based_on=read
        )
        await self._change(request, mine.update(request.changes, timeout=self._timeout()))

    # -- watches

    async def watch(self) -> None:
        """Start a watch, which runs beside the calls until something closes it."""
        rng = self._rng
        watcher = Watcher(self._member, rng.choice(PREFIXES), rng.choice([0, 0, 5_000, self._lease]), self.explain)
        self._world.watchers.append(watcher)
        self._process.spawn(watcher.run)
        if rng.random() < 0.25:
            self._world.cluster.scheduler.after(rng.randint(0, rng.choice([5_000, self._lease])), watcher.close)


class Watcher:
    """Adds up the batches of a watch, and pauses for at most ``pause`` µs before each."""

    def __init__(
        self, member: Member, prefix: Prefix, pause: int, explain: Callable[[BaseException, Request], None]
    ) -> None:
        self.member, self._prefix, self._pause, self._explain = member, prefix, pause, explain
        self._watch = member.shop.watch(prefix)
        self._total: State | None = None
        self._moment = BEGINNING
        self._is_closed = self._has_ended = False

    def __str__(self) -> str:
        return f"the watch of {self._prefix!r} at {self.member} with {self._total}"

    def close(self) -> None:
        """Close it from outside its task."""
        self._is_closed = True
        self._watch.close()

    def is_done(self) -> bool:
        """True if it has the newest state, or has ended as it should."""
        if self._is_closed or self.member.is_closing:
            return self._has_ended
        return self._total == selected(self.member.world.history.newest(), self._prefix)

    async def run(self) -> None:
        """Read until the watch ends. It outlasts a loss of the state, and a wait that is cancelled."""
        process, world = self.member.process, self.member.world
        self._moment = world.history.now()
        while not self._has_ended:
            await process.sleep(world.rng.randint(0, self._pause))
            step = anext(self._watch)
            try:
                self._take(await (process.interrupted_after(3_000, step) if world.rng.random() < 0.1 else step))
            except Interrupted:
                world.met["watch: Interrupted"] += 1
            except StateLost as error:
                world.met["watch: StateLost"] += 1
                self._explain(error, Request("watch"))
                await process.sleep(world.timing.lease // 2)
            except StopAsyncIteration:
                world.met["watch closed"] += 1
                self._has_ended = True
        if not (self._is_closed or self.member.is_closing):
            raise Violation("DICT-WATCH", f"{self} has ended by itself")

    def _take(self, batch: State) -> None:
        world, before = self.member.world, self._total
        world.say(f"{self} gets {batch}")
        is_news = [value != (before or {}).get(key, MISSING) for key, value in batch.items()]
        if not all(is_news) or not (batch or before is None) or self._is_closed:
            raise Violation("DICT-WATCH", f"{self} gets {batch}, which is no change, or comes after its end")
        self._total = changed(before or {}, batch)
        earlier, self._moment = self._moment, world.history.watched(self._moment, self._prefix, self._total)
        world.met["batch judged"] += 1
        world.met["batch after a recovery"] += before is not None and earlier[0] != self._moment[0]
