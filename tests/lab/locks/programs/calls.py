"""The random calls of one task of a program: locks of every kind, conversions, values, lockspaces, recipes.

CALL  A call raises only what its documentation names.
DEADLOCK  A task that holds no lock, and passes neither flags nor a transaction, never gets ``Deadlock``.
STOP  A campaign returns immediately after ``stop()``, whatever it waits for.

Releases are judged by UNFINISHED of ``late/blocks.py``.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, contextmanager, nullcontext, suppress
from typing import Any, TypeVar

from dlm import errors
from dlm.client.aio.client import AsyncClient
from dlm.client.aio.held import AsyncHandle, AsyncHeld
from dlm.client.aio.lock import AsyncLock
from dlm.client.aio.recipes import AsyncElection, AsyncPermit, AsyncTerm
from dlm.client.session.core.lock_cache import MODES as CACHED
from dlm.client.session.core.lock_record import WRITERS
from dlm.client.session.handle import LockHandle
from dlm.protocol.modes import QUECVT_FROM, is_down
from dlm.types.locks import NO_FLAGS, Flag, Mode
from tests.lab.locks.programs.beliefs import Belief
from tests.lab.locks.programs.channels import RemoteChannel
from tests.lab.locks.programs.names import has_recipes_value
from tests.lab.locks.programs.process import SECOND, Interrupted
from tests.lab.locks.programs.program import Program
from tests.lab.locks.simulated_clients import join_name
from vsync.flows.flow import Flow
from vsync.testing.evs_views import Violation

R = TypeVar("R")
ANYWHERE = (
    Flag.HEADQUE, Flag.NOORDER, Flag.ALTPR, Flag.ALTCW, Flag.NOQUEUEBAST, Flag.NODLCKWT, Flag.NODLCKBLK,
    Flag.PERSISTENT,
)  # fmt: skip
#: What a correct call may raise under faults.
EXPECTED = (
    Interrupted, errors.LockTimeout, errors.LockLost, errors.NotConnected, errors.Deadlock, errors.NotHeld,
    errors.LockCancelled, errors.NoSuchSpace, errors.PermissionDenied, errors.SpaceBusy, errors.NotSupported,
)  # fmt: skip
STAMP_BYTES = 8  #: of the value that a program writes
#: The codes of ``InvalidRequest`` that are no mistake of the caller. ``tests.lab.locks.facts`` judges the last one.
REFUSALS = ("too_many", "draining", "outdated")
CAMPAIGN = "campaign()"  #: the value block of a lockspace may be too short for the name of a leader
MOST_HELD = 3
PERMITS = 2
XIDS = (1, 2)  #: so few that programs meet in them


class RandomCalls:
    """One task. ``run`` is its flow."""

    slowness = 1  #: its pauses, as a multiple of the usual ones

    def __init__(self, program: Program) -> None:
        self.program = program
        self.held: list[AsyncHandle] = []
        self.call = ""  #: the one that it makes now
        self.release_began: int | None = None  #: if that is a release
        self._world, self._habits, self._rng = program.world, program.world.habits, program.rng
        self._spaces: dict[str, AsyncClient] = {}
        self._last: tuple[str, bytes, Mode, bool | None] | None = None

    async def run(self) -> None:
        """Act until the faults end."""
        process, rng = self.program.process, self._rng
        while True:
            await process.sleep(1 + int(rng.expovariate(1 / (self.slowness * self._habits.interval))))
            if self._world.over or self.program.client._connection.closed:
                break
            try:
                await self._act()
            except EXPECTED as error:
                self._world.met[type(error).__name__] += 1
                if isinstance(error, errors.NoSuchSpace):
                    self._spaces.clear()
                if isinstance(error, errors.LockLost) and self.call.startswith("convert"):  # as from ``check()``
                    for belief in self.program.beliefs:
                        if (belief.held.name, belief.held.fence) == (error.name, error.fence):
                            belief.is_given_up = True
                            self.program.saw(belief.held, False)
            except errors.InvalidRequest as error:
                if error.code not in REFUSALS and not (self.call == CAMPAIGN and error.rule == "E7"):
                    raise
            self.call = ""
            if self._world.over or not process.alive:
                break
        await self.release_all()

    async def release_all(self) -> None:
        """Release what the task holds, also a lock that is being converted.

        The break of a kept lock has to end without the holder's help, or a release would hide that it hangs.
        """
        breaking = self._world.breaking
        while any(each.name in breaking and each.is_kept() and each.valid() for each in self.program.beliefs):
            await self.program.process.sleep(self._habits.interval)
        while self.held:
            with suppress(errors.LockLost, errors.NotHeld):
                await self.held.pop().release()

    def _happens(self, chance: float) -> bool:
        return chance > 0 and self._rng.random() < chance

    async def _act(self) -> None:
        habits, rng = self._habits, self._rng
        if self._happens(habits.end):
            await self._end()
            return
        invalid = (held for held in self.held if rng.random() < 0.3 and not self._look(held))
        for held in [held for held in invalid if rng.random() < 0.7]:
            await self._release(held)
        if self._happens(habits.breaking):
            await self._break()
        elif self._spaces and self._happens(0.02):
            self._world.met["space closed"] += 1
            self.call = "close() of a lockspace"
            self.program.closed_spaces.add(space := rng.choice(sorted(self._spaces)))
            await self._spaces.pop(space).close()
        elif not self.held or (len(self.held) < MOST_HELD and self._happens(habits.nesting)):
            if self._happens(habits.recipes):
                await (self._nest() if self._happens(0.25) else self._recipe())
            else:
                await (self._lock_all() if self._happens(habits.together) else self._lock())
        elif not self._happens(habits.staying):
            await self._use(rng.choice(self.held))
        self._trouble()

    async def _use(self, held: AsyncHandle) -> None:
        """Convert or release a lock. One in CR may stay: it makes conversions to EX take their alternative."""
        if not isinstance(held, AsyncHeld):
            await self._release(held)
        elif held.mode is Mode.CR and self._happens(self._habits.alternatives):
            pass
        elif self._happens(self._habits.converting * (1 if held.mode in (Mode.PW, Mode.CW) else 0.4)):
            await self._convert(held)
        else:
            await self._release(held)

    async def _make(self, what: str, call: Flow[R]) -> R:
        """Make a call that may wait, and interrupt some."""
        self.call = what
        if self._happens(self._habits.flags):
            return await self.program.process.interrupted_after(self._moment(), call)
        return await call

    @contextmanager
    def _requesting(self, is_plain: bool = True) -> Iterator[None]:
        """DEADLOCK. The code inside requests new locks. Flags and transactions can close a cycle without any."""
        task = self.program.process.current
        holds = any(belief.task is task and not belief.held.released for belief in self.program.beliefs)
        try:
            yield
        except errors.Deadlock as error:
            if is_plain and not holds:
                raise Violation("DEADLOCK", f"{self.program}: a task that holds nothing gets {error!r}") from None
            raise

    async def _campaign(self, election: AsyncElection, timeout: float | None = None) -> AsyncTerm:
        """Campaign for one term. Some candidates are interrupted, and some are stopped by a signal handler."""
        process, self.call = self.program.process, CAMPAIGN
        if not self._happens(self._habits.flags):
            return await election.campaign(timeout)
        if (moment := self._moment()) % 2:
            return await process.interrupted_after(moment, election.campaign(timeout))
        stopped_at: list[int] = []

        def stop() -> None:
            stopped_at.append(process.scheduler.now)
            election.stop()

        process.scheduler.after(moment, process.signal, stop)
        try:
            return await election.campaign(timeout)
        finally:
            if stopped_at and process.alive:
                self._world.met["candidate stopped"] += 1
                if delay := process.scheduler.now - stopped_at[0]:
                    raise Violation("STOP", f"{self.program}: campaign() returned {delay} µs after stop()")

    async def _make_release(self, held: AsyncHandle, **args: bool) -> None:
        """Release a lock. The rule RETURN limits the call, unless it writes the value block of an ordinary lock."""
        has_value = not isinstance(held, AsyncTerm) and any(each.value_dirty for each in held._records)
        if not (has_value or "invalidate" in args) or all(part._kept_until() for part in held._parts):
            self.release_began = self._world.cluster.scheduler.now
        try:
            with (
                self._judging(held),
                nullcontext() if isinstance(held, AsyncTerm) else self._reporting_rivals(held),
            ):
                await self._make(f"release({args})", held.release(**args))
        finally:
            self.release_began = None

    @contextmanager
    def _judging(self, held: AsyncHandle) -> Iterator[None]:
        """UNFINISHED. The code inside ends the work under this handle. It must raise after an invalid look."""
        beliefs = [belief for belief in self.program.beliefs_of(held) if not belief.over]
        is_interrupted = any(belief.looks.is_interrupted for belief in beliefs)
        was_valid = bool(beliefs) and all(belief.valid() for belief in beliefs)
        try:
            yield
        except errors.LockLost:
            if was_valid and not is_interrupted:
                raise Violation("CALL", f"{self.program}: the work under {held!r} fails for no reason") from None
            self._world.met["interrupted release fails with a valid lock"] += was_valid
            raise
        if is_interrupted:
            raise Violation("UNFINISHED", f"{self.program}: the work under {held!r} succeeds after an invalid look")

    @contextmanager
    def _reporting_rivals(self, held: AsyncHandle) -> Iterator[None]:
        """UNBROKEN. The code inside releases this handle, and must raise if a rival has had one of its locks."""
        rival = self._rival_of(held)
        yield
        if rival:
            raise Violation("UNBROKEN", f"{self.program}: the release of {held!r} has succeeded after {rival}")

    def _rival_of(self, held: AsyncHandle) -> str:
        return next(filter(None, map(self._world.holders.rival_of, self.program.beliefs_of(held))), "")

    def _look(self, held: AsyncHandle) -> bool:
        """Return whether it is valid. The rules have to know of each look."""
        return self.program.saw(held, held.valid)

    def _renew(self, held: AsyncHandle) -> bool:
        """Start its hold limit again, and return whether that was asked for."""
        if not self._look(held):
            return False
        try:
            held.renew()
        except errors.InvalidRequest as error:
            if error.code != "not_supported":
                raise
            return False
        for belief in self.program.beliefs_of(held):
            belief.got_at = self.program.clock()
        return True

    def _moment(self) -> int:
        """Draw a time in µs: often so short that it ends while a reply is on its way."""
        return self._rng.randint(1, self._rng.choice([300, 4 * self._habits.interval]))

    # -- faults

    async def _end(self) -> None:
        program = self.program
        for belief in program.beliefs:
            if belief.held in self._world.persistent:
                self._world.orphans.append((program.home, belief.held.space, belief.held.name, belief.held.mode))
        if self._happens(0.5):
            await program.client.close()
        self._world.replace(program)

    def _trouble(self) -> None:
        program, habits, world = self.program, self._habits, self._world
        if world.over:
            return
        longest = 2 * world.cluster.options.timing.lease
        if self._happens(habits.stop):
            world.met["stopped"] += 1
            program.stop(self._rng.randint(1, longest))
        if isinstance(channel := program.channel, RemoteChannel) and self._happens(habits.cut):
            world.met["cut"] += 1
            program.cut_at = world.cluster.scheduler.now
            if self._happens(0.3):
                channel.reset()
            else:
                channel.cut = True
                world.cluster.scheduler.after(self._rng.randint(1, 2 * longest), channel.mend)

    # -- arguments

    def _name(self) -> bytes:
        if self._happens(self._habits.apart):
            return b"p0"
        if self._happens(self._habits.own):
            nodes = sorted(self._world.cluster.nodes)
            return b"own%d" % (self._rng.choice(nodes) if self._happens(0.05) else self.program.home.id)
        return b"r%d" % self._rng.randrange(self._habits.names)

    def _mode(self) -> Mode:
        return Mode(self._rng.choice(self._habits.modes))

    def _space(self) -> str:
        """Draw a lockspace: mostly the first one, so that the programs meet."""
        spaces = self._habits.spaces
        return spaces[0] if self._happens(0.5) else self._rng.choice(spaces)

    async def _client(self, space: str) -> AsyncClient:
        if space == "default":
            return self.program.client
        if space not in self._spaces or self._happens(0.05):  # another task or an operator may have closed it
            client = self.program.client
            if self._happens(0.3):
                for_all = client.create_space(space, permissions=0o666, exclusive=False)
                await self._make(f"create_space({space})", for_all)
            self._spaces[space] = await self._make(f"space({space})", client.space(space))
        return self._spaces[space]

    def _timeout(self) -> float | None:
        """Draw a time-out. A task that holds locks seldom waits long: that would stop all others, too."""
        if self._happens(0.2):
            return 0
        if self.held and self._happens(0.9):
            return self._rng.randint(1, 2 * self._habits.interval) / SECOND
        return self._moment() / SECOND if self._happens(0.1 + 2 * self._habits.flags) else None

    def _flags(self, *more: Flag) -> Flag:
        flags = NO_FLAGS
        for flag in (*ANYWHERE, *more) if self._habits.flags else ():
            if self._rng.random() < self._habits.flags:
                flags |= flag
        return flags & ~Flag.PERSISTENT if self._habits.only_keepable else flags

    def _common(self) -> dict[str, Any]:
        """Draw the arguments that locks and multi-locks have in common."""
        return {
            "timeout": self._timeout(),
            "no_quorum": "fail" if self._happens(0.2) else "wait",
            "xid": self._rng.choice(XIDS) if self._happens(self._habits.flags) else None,
            "on_lost": self._on_lost if self._happens(0.2) else None,
            "keep": self._keep(),
            "max_hold": self._max_hold(),
        }

    def _max_hold(self) -> float | None:
        """Draw a hold limit: from one that ends before the reply is read, to one that outlasts a restart."""
        if not self._happens(self._habits.limited):
            return None
        lease = self._world.cluster.options.timing.lease
        return self._rng.randint(1, self._rng.choice([self._habits.interval, 2 * lease, 10 * lease])) / SECOND

    def _keep(self) -> bool | float | None:
        lease = self._world.cluster.options.timing.lease / SECOND
        choices = [True] if self._habits.only_keepable else [True, True, True, lease, False]
        return self._rng.choice(choices) if self._happens(self._habits.keeping) else None

    # -- calls

    async def _lock(self) -> None:
        world, args = self._world, self._common()
        orphans = [orphan for orphan in world.orphans if orphan[0] is self.program.home]
        if orphans and self._happens(0.5):
            world.orphans.remove(orphans[0])
            (_, space, name, mode), flags, cache = orphans[0], Flag.ORPHAN, None
            world.takes_orphans(join_name(space, name))
        elif self._last is not None and self._happens(self._habits.repeating):
            (space, name, mode, cache), flags = self._last, NO_FLAGS
        else:
            space, name, mode = self._space(), self._name(), self._mode()
            cache = True if mode in CACHED and self._happens(self._habits.caching) else None
            expedite = mode is Mode.NL and args["timeout"] != 0
            flags = NO_FLAGS if cache else self._flags(Flag.EXPEDITE if expedite else Flag.NOQUEUE)
            self._last = space, name, mode, cache
        if cache or flags & (Flag.PERSISTENT | Flag.ORPHAN):
            args["max_hold"] = None
        if self._happens(0.3):
            args["on_blocking"] = self._on_blocking
        client = await self._client(space)
        began = world.cluster.scheduler.now
        with self._requesting(not (flags or args["xid"])):
            request = client.acquire(name, mode, flags=flags, cache=cache, **args)
            held = await self._make(f"acquire({name!r})", request)
        if world.cluster.scheduler.now == began:
            self._check_reuse(held, cache)
        world.met.update(str(flag.name).lower() for flag in flags)
        if flags & (Flag.PERSISTENT | Flag.ORPHAN):
            world.persistent.append(held)
        self.held.append(held)
        self._got(held, args["max_hold"], bool(args["on_lost"]))

    def _check_reuse(self, held: AsyncHeld, cache: bool | None) -> None:
        """LEASE. The call has not waited, so the lock comes from the cache. Raises ``Violation``."""
        self._world.met["taken again" if cache else "taken again by default"] += 1
        belief = Belief(self.program, held)
        if not belief.valid():
            raise Violation("LEASE", f"{belief} of {held.name!r} is taken again, but it is not valid")
        for onlooker in self._world.on_reuse:
            onlooker(self.program)

    async def _lock_all(self) -> None:
        names = [(self._name(), self._mode()) for _ in range(self._rng.choice([1, 2, 2, 3, 5]))]
        client = await self._client(self._space())
        args = self._common()
        with self._requesting(not args["xid"]):
            group = await self._make(f"acquire_all({names})", client.acquire_all(*names, **args))
        self._world.met["together"] += 1
        self.held.append(group)
        for held in group:
            self._got(held, args["max_hold"], bool(args["on_lost"]))

    async def _nest(self) -> None:
        """Take a reentrant lock, work in an inner block, and release it."""
        client, inner = await self._client(self._space()), AsyncExitStack()
        lock = client.lock(self._name(), self._mode(), self._timeout(), reentrant=True, keep=self._keep())
        with self._requesting():
            held = await self._make(f"acquire() of {lock!r}", lock.acquire())
        self._got(held)
        await inner.enter_async_context(await self._inner_block(lock))
        await self.program.process.sleep(self._moment())
        if self._happens(0.5):
            self._look(held)
        try:
            with self._judging(held), self._reporting_rivals(held):
                await inner.aclose()
            self._world.met["inner block"] += 1
        except errors.LockLost:
            self.program.saw(held, False)
        if lock._due() is not held:  # what ``release`` does, without its event loop
            raise Violation("CALL", f"{self.program}: the inner block of {held!r} has not undone its acquisition")
        await self._make_release(held)

    async def _inner_block(self, lock: AsyncLock) -> AbstractAsyncContextManager[object]:
        """Return one of the two ways to enter a reentrant lock again."""
        return lock if self._happens(0.5) else await lock.acquire()

    async def _recipe(self) -> None:
        """Take a permit or lead. Each is a lock in EX, so the rules for holders and fences judge it."""
        client, timeout = await self._client(self._space()), self._timeout()
        got: AsyncPermit | AsyncTerm
        if self._happens(0.5):
            resizes = self.program.pid % 3 == 0  # as in a rolling deploy that adds a permit
            semaphore = client.semaphore("s", PERMITS + resizes, keep=self._keep(), resizable=resizes)
            got = await self._make("semaphore.acquire()", semaphore.acquire(timeout))
        else:
            with self._requesting():
                got = await self._campaign(client.election("e", str(self.program.pid), keep=self._keep()), timeout)
        self._world.met["permit" if isinstance(got, AsyncPermit) else "term"] += 1
        self.held.append(got)
        self.program.got(got.held)

    def _got(self, held: LockHandle, max_hold: float | None = None, has_on_lost: bool = False) -> None:
        self._world.granted += 1
        belief = self.program.got(held, max_hold, has_on_lost)
        if (entry := held._record.entry) is not None and not entry.uses and entry.given > 1:
            self._world.fences.reserved(belief, entry.given)  # for later uses of the cached lock
        if held.value_valid and not has_recipes_value(belief.name):  # a rival may ask for the lock of a recipe
            self._world.values.reads(belief, held.value)

    async def _convert(self, held: AsyncHeld) -> None:
        old, new, timeout = held.mode, self._rng.choice([self._mode(), self._mode(), Mode.NL]), self._timeout()
        more = [Flag.QUECVT] if new in QUECVT_FROM[old] else []
        flags = self._flags(*more, *([] if timeout == 0 else [Flag.CONVDEADLK]))
        if held._hold_until():
            flags &= ~Flag.PERSISTENT
        if held.converting:  # an interrupted one has no reply yet
            return
        if self._happens(self._habits.alternatives):
            new = Mode.EX if old > Mode.CR else new
            flags = self._rng.choice([Flag.ALTPR, Flag.ALTPR, Flag.ALTCW])
        args: dict[str, Any] = {}
        if old in WRITERS and new <= old and self._happens(2 * self._habits.writing):
            args = {"invalidate": True} if self._happens(0.2) else {"value": self._stamp(held).value}
        fence = held.fence
        if self._happens(self._habits.stop_at_loss):  # the cluster acts on the conversion before it reads the reply
            self.program.stop(self._rng.randint(1, self._world.cluster.options.timing.lease // 2))
        await self._make(f"convert({held.name!r})", held.convert(new, timeout, flags=flags, **args))
        is_stronger = not (new == old or is_down(old, new))
        for belief in self.program.beliefs_of(held):
            belief.looks.converted(self.program.process.scheduler.now, is_stronger)
        self._world.met.update(["converted", *(str(flag.name).lower() for flag in (*flags, *held.outcome))])
        if held.fence > fence and old not in WRITERS and held.value_valid:
            self._world.values.reads(_AsNow(self.program, held), held.value)

    def _stamp(self, held: AsyncHeld) -> _AsNow:
        writer = _AsNow(self.program, held)
        self._world.values.asks(writer)
        return writer

    async def _release(self, held: AsyncHandle) -> None:
        if held not in self.held:
            return
        self.held.remove(held)
        if not isinstance(held, AsyncHeld) or held.mode not in WRITERS or not self._happens(self._habits.writing):
            await self._make_release(held, wait=self._happens(0.1))
        elif self._happens(0.2):
            await self._make_release(held, invalidate=True)
        else:
            writer, certain = self._stamp(held), self._happens(0.7) and not held.converting
            held.value = writer.value
            await self._make_release(held, wait=certain)
            if certain:
                self._world.values.writes(writer)

    async def _break(self) -> None:
        await self._break_name(await self._client(self._space()), self._name())

    async def _break_name(self, client: AsyncClient, name: bytes) -> None:
        world, key = self._world, join_name(client.space_name, name)
        world.takes_orphans(key)
        world.breaking.append(key)
        try:
            broken = await self._make(f"break_lock({name!r})", client.break_lock(name))
        finally:
            world.breaking.remove(key)
        world.met["broken"] += len(broken)

    # -- callbacks

    def _on_lost(self, held: AsyncHandle, reason: str) -> None:
        self._world.met[f"on_lost {reason}"] += 1
        self.program.saw(held, False)

    def _on_blocking(self, held: AsyncHeld, mode: Mode) -> None:
        async def give_way() -> None:
            with suppress(*EXPECTED):
                if held in self.held and not held.converting:
                    self.held.remove(held)
                    await held.release()

        self._world.met["advice"] += 1
        self.program.process.spawn(give_way)


class _AsNow(Belief):
    """A handle with the mode and the fence that it has at this moment."""

    granted = 0

    def __init__(self, program: Program, held: LockHandle) -> None:
        super().__init__(program, held)
        self.fence, self.granted = held.fence, self.mode
        self.value = held.fence.to_bytes(STAMP_BYTES, "big")  #: what it writes: its fence says who it was
