"""What programs do for a long time, with the real recipes. Each role is a task, and begins again after an error.

WORK-ERROR  A recipe raises, and logs as an error, only what the faults and the other programs explain.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Awaitable
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from dlm import errors
from dlm.client.aio.workers import AsyncShard, AsyncShards
from dlm.client.session.handle import LockHandle
from dlm.recipes.election import Leaders
from dlm.recipes.labelled import Labelled
from dlm.recipes.observing import Observer, Picture
from dlm.recipes.registry import Members, Registered
from dlm.recipes.shards import Owners
from dlm.recipes.shards import Serve as ServeFunction
from tests.lab.locks.programs.beliefs import would_be_valid
from tests.lab.locks.programs.process import SECOND, Interrupted, Task
from tests.lab.locks.programs.program import Program
from tests.lab.locks.workers.ownership import Serve
from tests.lab.locks.workers.registrations import Knowledge, Pictures, Registration
from tests.lab.locks.workers.terms import Term
from vsync.ipc.reply import Reply, Signal
from vsync.testing.evs_views import Violation

if TYPE_CHECKING:
    from tests.lab.locks.workers.world import World

REGISTRY, SHARDS, ELECTION = "staff", "jobs", "boss"


class Role:
    """A subclass has ``play``, which is repeated until ``stop``."""

    def __init__(self, world: World, program: Program) -> None:
        self.world, self.program, self.process, self.rng = world, program, program.process, program.rng
        self.name = f"{type(self).__name__.lower()}{world.programs.new_number() % 1000}"
        self.is_stopping = self.has_ended = False
        self.errors: Counter[str] = Counter()
        self._bell = Signal()
        self._is_nudged = False
        self._task: Task | None = None
        self.process.spawn(self._run)

    def __str__(self) -> str:
        return f"{self.name} in {self.program}"

    async def play(self) -> None:
        """Use the recipe."""
        raise NotImplementedError

    def missing(self) -> str:
        """Return what has not happened yet, but must in a calm cluster."""
        return ""

    def nudge(self) -> None:
        """Let it make a change, if it has any."""
        self._is_nudged = True
        self._bell.notify()

    def stop(self) -> None:
        """Let it end gracefully."""
        self.is_stopping = True
        self.nudge()

    def _cancel(self) -> None:
        if self._task is not None:
            self.process._interrupt(self._task, None)

    async def _run(self) -> None:
        self._task = self.process.current
        with suppress(Interrupted):
            while not self.is_stopping:
                try:
                    await self.play()
                except errors.DLMError as error:
                    self.errors[self.world.failed(str(self), error)] += 1
                    await self.process.sleep(self.world.timing.lease // 3)
        self.has_ended = True

    def _tap(self, options: Labelled, everyone: dict[str, Registration]) -> None:
        """The recipes do not show the locks of their registrations, which say when those must be visible."""
        take = options.take

        async def tapped(*args: Any) -> LockHandle:
            if args[6:]:
                return await self._take_shard(take(*args))
            label = json.loads(args[3])
            self.id = label["id"]
            registration = everyone.setdefault(self.id, Registration(self.program))
            try:
                held = await take(*args)
            except BaseException:
                registration.has_ghosts = True
                raise
            self.world.met["registration returned"] += registration.held is not None and not registration.is_valid
            registration.got(held, label["data"])
            self.world.say(f"{self} is registered with {held.fence}: {label}")
            return held

        vars(options)["take"] = tapped

    async def _take_shard(self, request: Awaitable[LockHandle]) -> LockHandle:
        raise NotImplementedError


class _Shards(AsyncShards):
    async def _call(self, serve: ServeFunction, shard: AsyncShard) -> None:
        await serve(shard)


class Worker(Role):
    """Its data is its name."""

    def __init__(self, world: World, program: Program, count: int = 0) -> None:
        super().__init__(world, program)
        plan = world.plan
        self.shards = _Shards(program.client, SHARDS, count or plan.shards, plan.max_pause, plan.keep)
        self.id = ""
        self.requests = 0  #: for shards, without a reply
        self.cleanup_us = self.rng.choice([1, 3_000, 30_000])  #: at most
        self.on_ending: Any = bool
        self._locks: set[int] = set()
        self._tap(self.shards._options, world.workers)

    async def play(self) -> None:
        await self.shards._run_worker(self._serve, self.name)

    def stop(self) -> None:
        super().stop()
        self.process.signal(self.rng.choice([self.shards.stop, self._cancel]))

    async def _take_shard(self, request: Awaitable[LockHandle]) -> LockHandle:
        self.requests += 1
        try:
            return await request
        except errors.InvalidRequest:
            self.world.met["request for a shard refused"] += 1
            raise
        finally:
            self.requests -= 1

    async def _serve(self, shard: AsyncShard) -> None:
        world, serve = self.world, Serve(self.name, shard, self.id)
        world.say(f"{self} serves {shard.number} with {shard.fence}")
        world.met["shard served again" if shard.fence in self._locks else "shard served"] += 1
        if shard.fence not in self._locks:
            self._locks.add(shard.fence)
            world.judge(self.program.got, shard.held)
        world.judge(world.ownership.begin, serve)
        world.ownership.serves.append(serve)
        try:
            if world.has_faults and self.rng.random() < world.plan.bad_serves:
                await self._misbehave()
                return
            await self._until_ending(shard)
            serve.is_ending, serve.has_lost = True, not (shard.held.released or would_be_valid(shard.held))
            world.say(f"{self} is asked to end {shard.number}: {shard.held._record.noticed_loss}")
            self.on_ending()
            await self.process.sleep(self.rng.randint(self.cleanup_us // 2, self.cleanup_us))
        finally:
            world.ownership.serves.remove(serve)

    async def _until_ending(self, shard: AsyncShard) -> None:
        """Wait like a thread, or like a task that is cancelled."""
        if self.rng.random() < 0.5:
            await shard.ending.wait()
            return
        cancelled = Reply()
        shard._on_ending = lambda: cancelled.settle(None, None)
        await self.process.wait(cancelled.done, None, cancelled)

    async def _misbehave(self) -> None:
        await self.process.sleep(self.rng.randint(1, 10_000))
        self.world.has_bad_serve = True
        if self.rng.random() < 0.5:
            raise OSError("the work has failed")


class Registrant(Role):
    """It updates its data when it is nudged."""

    def __init__(self, world: World, program: Program) -> None:
        super().__init__(world, program)
        self.id, self.version = "", 0
        self._registry = world.registry(program)
        self._tap(self._registry._options, world.registrations)

    async def play(self) -> None:
        registration = self._registry.register(self.version)
        try:
            async with registration:
                self.world.told("members")
                await self._update_until_stop(registration)
                self.world.registrations[self.id].is_ending = True
        finally:
            self.id = ""
        if _has_confirmed_end(registration._inside()):
            self.world.say(f"{self} has ended its registration")
            self.world.registrations[registration.id].is_gone = True
            self.world.told("members")

    async def _update_until_stop(self, registration: Any) -> None:
        while await self.process.wait(lambda: self._is_nudged, None, self._bell) and not self.is_stopping:
            self._is_nudged, self.version = False, self.version + 1
            try:
                await registration.update(self.version, self.world.timing.lease / SECOND)
                self.world.met["update"] += 1
                self.world.told("members")
            except errors.DLMError as error:
                self.world.failed(str(self), error)

    def missing(self) -> str:
        own = self.world.registrations.get(self.id)
        return "" if own and own.is_valid and own.version == self.version else "is not registered with its data"


def _has_confirmed_end(registered: Registered) -> bool:
    replies = [reply for reply, _ in registered._ended.result or ()]
    return bool(replies) and all(reply.settled and reply.error is None for reply in replies)


class Candidate(Role):
    """It resigns when it is nudged."""

    def __init__(self, world: World, program: Program) -> None:
        super().__init__(world, program)
        self._election = program.client.election(ELECTION, self.name, keep=world.plan.keep)

    def stop(self) -> None:
        super().stop()
        self.process.signal(self._election.stop)

    async def play(self) -> None:
        world, term = self.world, await self._election.campaign()
        held, watch = term.held, term.held._session.watch
        world.say(f"{self} leads in {term.fence}")
        world.met["term published by its grant" if term._announcer is None else "term announced"] += 1
        world.judge(self.program.got, held)
        world.terms.won(Term(self.program, held, self.name))
        world.told("leader")
        self._is_nudged = self.is_stopping
        subscription = watch.add(term, lambda *_: self.nudge())
        await self.process.wait(lambda: self._is_nudged, None, self._bell)
        watch.remove(subscription)
        session, was_valid = held._session, would_be_valid(held)
        world.say(f"{self} resigns")
        resigned = term.resign()
        try:
            if was_valid and self.rng.random() < 0.5:
                await self._read_own_release(session, term.fence, term._unlocks[0][0])
        except BaseException:
            resigned.close()
            raise
        await resigned
        if term._unlocks and all(reply.settled and reply.error is None for reply, _ in term._unlocks):
            world.terms.over = max(world.terms.over, term.fence)
            world.told("leader")

    async def _read_own_release(self, session: Any, fence: int, unlock: Reply) -> None:
        """A program sees what it has just done, even before that is confirmed."""
        leader = await self._election.leader()
        is_same_session = not session.closed and self.program.client._session is session
        if leader and leader.term == fence and is_same_session and unlock.error is None:
            self.world.fail(Violation("WORK-STALE", f"{self} finds itself as the leader after its release"))

    def missing(self) -> str:
        return "" if self.world.terms.valid() else "has no leader"


class Watcher(Role):
    """``last`` is what it has got last."""

    last: Any = "nothing"

    def truth(self) -> object:
        """Return what it must finally get."""
        raise NotImplementedError

    def stop(self) -> None:
        super().stop()
        self._cancel()

    def missing(self) -> str:
        return "" if self.last == self.truth() else f"sees {self.last}, and not {self.truth()}"

    def _got(self, result: object) -> None:
        self.world.say(f"{self} sees {result}")
        self.world.met[f"news for a {type(self).__name__}"] += 1
        self.last = result

    def _judge_pictures(self, observer: Observer) -> None:
        pictures, next_picture = Pictures(), observer.next

        async def tapped() -> Picture:
            picture = await next_picture()
            if not self.world.has_downgraded:
                self.world.judge(pictures.judge, str(self), picture)
            return picture

        vars(observer)["next"] = tapped


class MembersWatcher(Watcher):
    """Watches the registry."""

    async def play(self) -> None:
        members, knowledge = Members(self.world.registry(self.program)), Knowledge(self.world.registrations)
        self._judge_pictures(members._observer)
        try:
            while True:
                self._got(await members.next())
                self.world.judge(knowledge.judge, str(self), self.last)
        finally:
            members.claims._abandon()

    def truth(self) -> object:
        return self.world.true_members()


class OwnersWatcher(Watcher):
    """Watches the shards."""

    async def play(self) -> None:
        owners = Owners(self.program.client.shards(SHARDS, self.world.plan.shards))
        self._judge_pictures(owners._observer)
        try:
            while True:
                self._got(await owners.next())
        finally:
            owners.claims._abandon()

    def truth(self) -> object:
        return self.world.true_owners()


class LeadersWatcher(Watcher):
    """Watches the election. ``None`` may be an outage of its own node."""

    async def play(self) -> None:
        terms, leaders = self.world.terms, Leaders(self.program.client.election(ELECTION, self.name))
        known = terms.known()
        try:
            while True:
                leader = await leaders.next()
                self._got(leader and leader.term)
                if leader is not None:
                    self.world.judge(terms.judge, str(self), known, leader, False)
                    known = leader.term, known[1]
        finally:
            leaders.claims._abandon()

    def truth(self) -> object:
        return self.world.terms.valid()
