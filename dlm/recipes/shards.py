"""Shards: a fixed number of pieces of work, spread evenly over the workers that are there.

There is no leader, and no stored assignment. A worker registers on ``NAME/shards``, and a shard is a permit of the
semaphore below that name. Each worker computes its *share* from the order of the registrations, and has that many
*seats*. A seat waits for a permit, and serves whichever shard it gets.

Rules (docs/design/observing.md has their reasons):

W1. A shard's lock excludes every other owner, whatever the workers believe about each other.
W2. A seat releases a valid lock only after its ``serve`` has ended.
W3. The shares add up to the number of shards, and the older workers get the remainder. So no share rises when a
    worker comes, and none falls when one goes.
W4. A worker with too many seats first gives up those that own nothing.
W5. A worker that stops first gives up its share, and serves on until its successors are waiting.
W6. The oldest worker's number of shards counts. A worker with another number gets no share.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Any, Generic, TypeVar

from dlm.client.session import refusals
from dlm.client.session.callbacks import fitted
from dlm.client.session.flows import Claims, blocking_call
from dlm.client.session.handle import H, LockHandle
from dlm.client.session.held import Held
from dlm.client.session.lock_client import LockClient
from dlm.client.session.refusals import Title
from dlm.client.session.time_options import Keep
from dlm.errors import DLMError, InvalidRequest, LockLost
from dlm.protocol.permits import MAX_PERMITS, MISMATCH
from dlm.recipes import pins
from dlm.recipes.copying import ProcessBound
from dlm.recipes.election import TermEnd
from dlm.recipes.labelled import Labelled, Setbacks, is_lost
from dlm.recipes.mistakes import needs_client
from dlm.recipes.observing import Observer, Picture, picture_of
from dlm.recipes.registry import Entries, Entry, Registered, checked_data
from dlm.recipes.semaphore import PermitBase
from dlm.types.names import name_text
from dlm.types.recipe_names import SEMAPHORE, SHARDS_SUFFIX, SUFFIXES
from vsync.flows.deadline import FOREVER, Deadline, Timeout
from vsync.flows.flow import Cancellation, Driver, run
from vsync.ipc.reply import Reply

HANDOVER_S = 1.0  #: for which a worker that stops waits for its successors
RESTART_S = 1.0  #: after a ``serve`` has failed or returned
FIRST_RETRY_S = 0.05  #: after a request for a shard was refused; ``pins.LONGEST_PAUSE_S`` is the most

Serve = Callable[[Any], Any]

_log = logging.getLogger("dlm")


class ShardBase(PermitBase[H]):
    """The ownership of one shard, for one call of ``serve``."""

    def __init__(self, name: bytes, number: int, slot: H) -> None:
        super().__init__(name, number, slot)
        self.name = name  #: The name of the shards, as bytes.
        self.number = number  #: The number of this shard, from 0 to ``count - 1``.
        self._ending = Cancellation()
        self._on_ending: Callable[[], object] | None = None  #: set while asyncio runs ``serve``

    @property
    def fence(self) -> int:
        """The fencing token. It increases with each successive owner of this shard."""
        return self.held.fence

    def _end(self) -> None:
        """Ask ``serve`` to end, once."""
        was_asked = self._ending.is_set
        self._ending.set()
        if self._on_ending is not None and not was_asked:
            self._on_ending()


class Shard(ShardBase[Held]):
    """One shard that this worker owns. :meth:`dlm.Shards.run` passes it to ``serve``.

    Like the handle of a lock, it has ``valid`` and ``check()``, and can guard the writes to a dictionary.
    """

    @property
    def ending(self) -> TermEnd:
        """An event that is set when ``serve`` should return, because the shard moves, or is lost or suspended."""
        return TermEnd(self, self._ending)


def share_of(worker: str, workers: Sequence[str], count: int) -> int:
    """Return how many shards a worker should own (W3). ``workers`` are all ids, oldest first."""
    each, remainder = divmod(count, len(workers))
    return each + (workers.index(worker) < remainder)


def as_failure(error: BaseException) -> Exception:
    """Return an exception of ``serve`` as one that a seat survives. ``SystemExit`` would end only its thread."""
    if isinstance(error, Exception):
        return error
    failure = RuntimeError(f"{type(error).__name__} in serve() cannot stop the worker; use stop()")
    failure.__cause__ = error
    return failure


class Seat:
    """The claim of a worker to one shard. Its own thread or task takes the lock, serves, and releases."""

    def __init__(self, worker: Worker) -> None:
        self._worker = worker
        self.held: LockHandle | None = None
        self._shard: ShardBase[Any] | None = None
        self._leaving = Cancellation()
        self._has_run: dict[None, bool] = {}  # an interrupt may prevent ``run``, so the first to come decides
        self.ended = Reply()

    def leave(self) -> None:
        """Withdraw the request, or ask ``serve`` to end. ``ended`` is settled when the shard is released."""
        self._leaving.set()  # first: either this finds the shard, or ``_serve_once`` finds this
        if (shard := self._shard) is not None:
            shard._end()
        if not self._has_run.setdefault(None, False):
            self.ended.settle(None, None)

    async def run(self) -> None:
        """Own one shard after the other, until ``leave``."""
        worker, retry_s = self._worker, FIRST_RETRY_S
        self._has_run.setdefault(None, True)
        try:
            while not self._leaving.is_set:
                try:
                    await self._own()
                    retry_s = FIRST_RETRY_S
                except DLMError as error:  # if it cannot pass, the worker's watch raises it too
                    worker.note_refusal(error)
                    await self._pause(retry_s)
                    retry_s = min(2 * retry_s, pins.LONGEST_PAUSE_S)
        finally:
            self.ended.settle(None, None)

    async def _own(self) -> None:
        worker, claims = self._worker, Claims()
        try:
            if (held := await self._leaving.run(worker.driver, lambda: worker.take_shard(claims))) is None:
                return
            self.held = held
            worker.registered.renewer.add(held)
            while not (self._leaving.is_set or is_lost(held)):
                if held._loss_now() is None:
                    await self._serve_once(held)
                else:  # if the lock returns, nobody else has had the shard, and it need not move
                    await self._leaving.run(
                        worker.driver, lambda: held._poll_until(lambda: is_lost(held) or not held._loss_now(), None)
                    )
        finally:
            claims._abandon()  # W2
            if self.held is not None:
                worker.registered.renewer.remove(self.held)
                self.held._push_out()
            self.held = None

    async def _serve_once(self, held: LockHandle) -> None:
        worker, watch = self._worker, held._session.watch
        shard = self._shard = worker.shard_of(held)
        subscription = watch.add(shard, lambda *_: shard._end())
        failure: Exception | None = None
        try:
            if not self._leaving.is_set:
                await worker.shards._call(worker.serve, shard)
        except Exception as error:  # noqa: BLE001 - code of the program
            failure = error
        finally:
            watch.remove(subscription)
            self._shard = None
        is_asked = self._leaving.is_set or shard._ending.is_set or bool(held._loss_now())
        what = held._record.subject().text
        if is_asked and failure is not None and not isinstance(failure, LockLost):
            _log.error("serve() has failed for %s while it was ending", what, exc_info=failure)
        elif not is_asked:
            how = "has failed" if failure else "has returned before shard.ending was set"
            _log.error("serve() %s for %s, and is restarted in %g s", how, what, RESTART_S, exc_info=failure)
            await self._pause(RESTART_S)

    async def _pause(self, seconds: float) -> None:
        driver = self._worker.driver
        await self._leaving.run(driver, lambda: driver.wait(bool, seconds))


class Worker:
    """One call of ``run``. Only its caller changes the lists of seats."""

    def __init__(self, shards: ShardsBase[Any], serve: Serve, data: object) -> None:
        self.shards, self.serve = shards, serve
        self._client, self._name = shards._options.client, repr(name_text(shards.name))
        self.driver: Driver = self._client._connection.driver()
        title = Title(shards.name, f"the registration for the shards {self._name}")
        self.registered = Registered(shards._options, shards._key, title, {"data": data, "shards": shards.count})
        self._seats: list[Seat] = []
        self._leaving: list[Seat] = []
        self._setbacks = Setbacks(f"this worker lacks some of the shards {self._name}")

    # -- for the seats

    async def take_shard(self, claims: Claims) -> LockHandle:
        """Wait for any shard."""
        shards, title = self.shards, Title(self.shards.name, f"a shard of {self._name}")
        gate = shards._key + SUFFIXES[SEMAPHORE]
        try:
            held: LockHandle = await self._client._attempt(
                lambda session: shards._options.take(
                    claims, session, gate, self.registered.id, title, FOREVER, shards.count
                ),
                waits=True,
            )
        except DLMError as error:
            refusals.in_terms_of(error, gate, title)
            raise
        held._record.title = Title(shards.name, f"shard {_number_of(held)} of {self._name}")
        self._setbacks.clear()
        return held

    def shard_of(self, held: LockHandle) -> ShardBase[Any]:
        """Return what ``serve`` gets."""
        shard: ShardBase[Any] = self.shards._shard_class(self.shards.name, _number_of(held), held)
        return shard

    def note_refusal(self, error: DLMError) -> None:
        """At a cold start, the first workers ask for more than a name can queue. That passes without a word."""
        is_crowded = getattr(error, "code", "") == "too_many" and "on this name" in str(error)
        if not (is_crowded or self._client._connection.closed):
            self._setbacks.note(error)

    # -- the life of the worker

    async def run(self, claims: Claims) -> None:
        """Follow the registrations until the stop or an exception, and then hand the shards over."""
        try:
            await self.shards._stop.run(self.driver, lambda: self._follow(claims))
        finally:
            try:
                if any(seat.held for seat in self._seats):
                    await self._await_successors()
            finally:
                self._resize(0)
                claims.append(_AfterSeats(self._leaving, claims[:]))
                del claims[:-1]
                for seat in self._leaving:
                    await self.driver.wait(seat.ended.done, None, seat.ended)
        if self.registered.has_begun:
            await self.registered.end()
        claims._abandon()

    async def _follow(self, claims: Claims) -> None:
        await self.registered.begin(claims, FOREVER)
        observer, entries = Observer(self._client, self.shards._key), Entries()
        try:
            while True:
                workers = [each.id for each in self.shards._agreeing(entries.of(await observer.next()))]
                # Without its registration it keeps what it has, because it is about to return.
                if self.registered.id in workers:
                    self._resize(share_of(self.registered.id, workers, self.shards.count))
        finally:
            observer.claims._abandon()

    def _resize(self, share: int) -> None:
        self._seats.sort(key=lambda seat: seat.held is None)  # W4
        self._leaving = [seat for seat in self._leaving if not seat.ended.settled] + self._seats[share:]
        del self._seats[share:]
        # All of them, because an interrupt may have cut the last call short. The requests go first, or they would
        # get this worker's own shards.
        for seat in reversed(self._leaving):
            seat.leave()
        while len(self._seats) < share:
            self._seats.append(seat := Seat(self))
            self.driver.spawn(seat.run)

    async def _await_successors(self) -> None:
        """W5. Its registration stays until the end, because ``owners`` needs the data."""
        self._resize(sum(seat.held is not None for seat in self._seats))
        if self._client._connection.state()[0] != "open":
            return
        self.registered.change({**self.registered.fields, "leaving": True})
        observer, entries = Observer(self._client, self.shards._key, has_permits=True), Entries()

        async def until_queued() -> None:
            while True:
                picture = await observer.next()
                workers = self.shards._agreeing(entries.of(picture))
                is_known = self.registered.id not in [each.id for each in workers]
                if is_known and (not workers or picture.waiting >= len(self._seats)):
                    return

        try:
            with suppress(DLMError):
                await _within(self.driver, HANDOVER_S, until_queued)
        finally:
            observer.claims._abandon()


class _AfterSeats:
    """Keeps a worker registered until its last ``serve`` has ended, even if its caller does not wait for that."""

    def __init__(self, seats: Sequence[Seat], claims: Sequence[Any]) -> None:
        self._seats, self._claims = seats, Claims(claims)

    def _abandon(self) -> None:
        if waiting := [seat for seat in self._seats if not seat.ended.settled]:
            waiting[0].ended.then(self._abandon)
        else:
            self._claims._abandon()


async def _within(driver: Driver, seconds: float, flow: Callable[[], Any]) -> None:
    """Run a flow, and cancel it after this time."""
    limit, timeout, is_done = Deadline(seconds), Cancellation(), Reply()

    def cancel_if_late() -> float | None:
        if limit.over:
            timeout.set()
        return None if limit.over or is_done.settled else limit.rest()

    wake = driver.worker("dlm-handover", cancel_if_late)
    try:
        wake()
        await timeout.run(driver, flow)
    finally:
        is_done.settle(None, None)
        wake()


def _number_of(held: LockHandle) -> int:
    return int(held.name.rpartition(b"/")[2])


class Owners:
    """Follows the owners of shards, until its ``claims`` are abandoned."""

    def __init__(self, shards: ShardsBase[Any]) -> None:
        self._shards, self._entries = shards, Entries()
        self._observer = Observer(shards._options.client, shards._key, has_permits=True)
        self._last: dict[int, str] | None = None
        self.claims = self._observer.claims

    async def next(self) -> dict[int, Any]:
        """Return the owners: the first time at once, then when they differ."""
        while True:
            owners = self._shards._owners_in(await self._observer.next(), self._entries)
            if (texts := {number: each.data_text for number, each in owners.items()}) != self._last:
                self._last = texts
                return _data_of(owners)


def _data_of(owners: dict[int, Entry]) -> dict[int, Any]:
    return {number: each.fields["data"] for number, each in owners.items()}


S = TypeVar("S", bound=ShardBase[Any])


class ShardsBase(ProcessBound, Generic[S]):
    """The logic that ``Shards`` and ``AsyncShards`` share."""

    _shard_class: type[S]

    @needs_client("shards(name, count)")
    def __init__(
        self, client: LockClient[Any], name: str | bytes, count: int, max_pause: Timeout = None, keep: Keep = None
    ) -> None:
        self.name: bytes = refusals.recipe_name(name)  #: The name of the shards, as bytes.
        if type(count) is not int or not 1 <= count <= MAX_PERMITS:
            raise InvalidRequest(f"the number of shards must be 1..{MAX_PERMITS}, not {count!r}")
        self.count = count  #: The number of shards in the whole cluster.
        self._options = Labelled(client, max_pause, keep)
        self._key = self.name + SHARDS_SUFFIX
        self._stop = Cancellation()

    async def _call(self, serve: Serve, shard: S) -> None:
        """Run ``serve`` in the seat's thread or task, until it ends."""
        raise NotImplementedError

    async def _run(self, claims: Claims, serve: Callable[[S], object], data: object = None) -> None:
        """Take this worker's share of the shards, and call ``serve(shard)`` for each, until the worker stops.

        Each call has a thread of its own, and should return soon after :attr:`dlm.Shard.ending` is set. A shard
        moves only when its call has ended, or its lock is lost. If a call fails or returns earlier, that is logged,
        and it is repeated after a second. After a suspension, a shard that nobody else has had is served again.

        The worker stops after :meth:`~dlm.Shards.stop` or an exception such as ``KeyboardInterrupt``. It first
        waits for at most a second until its successors are ready, and then until all calls have ended. It waits out
        an outage of the daemon.

        Args:
            serve: Does the work of one shard.
            data: What :meth:`~dlm.Shards.owners` shows for this worker. See :meth:`dlm.Registry.register`.

        Raises:
            InvalidRequest: An older worker has another number of shards (code ``mismatch``), there are too many
                workers (``too_many``), or the data is too large.
            NotSupported: A node runs release 0.7.
            NotConnected: The daemon is unavailable and the client no longer waits for it, or the client is closed.
            TypeError: ``serve`` cannot be called with a shard, or JSON cannot represent the data.
        """
        fitted_serve = fitted(serve, "serve(shard)", self._options.client._awaits_callbacks)
        await Worker(self, fitted_serve, checked_data(data)).run(claims)

    def stop(self) -> None:
        """Let :meth:`~dlm.Shards.run` hand its shards over, and return.

        Any thread or signal handler may call this method. It returns immediately, and is not a coroutine. The
        effect is permanent. To work again, get a new object from :meth:`dlm.Client.shards`.
        """
        self._stop.set()

    async def _owners(self, claims: Claims) -> dict[int, Any]:
        """Return the ``data`` of each shard's owner by the shard's number. A shard without an owner is missing.

        The result may be out of date when it arrives, so an owner must refuse work for a shard that it no longer
        has. The call takes no lock, and waits for a quorum only during a planned restart.

        Raises:
            InvalidRequest: The workers have another number of shards (code ``mismatch``).
            NoQuorum: The node is not in the primary view.
            NotConnected: The daemon is unavailable.
        """
        with refusals.called(self._key, Title(self.name, f"the shards {name_text(self.name)!r}")):
            picture = await picture_of(self._options.client, claims, self._key, True)
        return _data_of(self._owners_in(picture, Entries()))

    def _owners_in(self, picture: Picture, entries: Entries) -> dict[int, Entry]:
        workers = entries.of(picture)
        self._agreeing(workers)
        by_id = {each.id: each for each in workers if each.fields.get("shards") == self.count}
        owned = [(row["permit"], row["label"]) for row in picture.holders.values() if "permit" in row]
        return {number: by_id[worker] for number, worker in sorted(owned) if worker in by_id}

    def _agreeing(self, entries: Sequence[Entry]) -> list[Entry]:
        """Return the workers that have a share. Raises ``InvalidRequest`` if the oldest disagrees (W6)."""
        staying = [each for each in entries if "shards" in each.fields and not each.fields.get("leaving")]
        if staying and (theirs := staying[0].fields["shards"]) != self.count:
            text = f"the workers of {name_text(self.name)!r} have {theirs} shards, not {self.count}"
            raise InvalidRequest(f"{text}; to change the number, stop all workers or use a new name", code=MISMATCH)
        return [each for each in staying if each.fields["shards"] == self.count]

    def __repr__(self) -> str:
        return f"<dlm.{type(self).__name__} {name_text(self.name)!r} count={self.count}>"


class Shards(ShardsBase[Shard]):
    """A number of shards that workers divide among themselves, returned by :meth:`dlm.Client.shards`.

    A shard never has two valid owners. Once the workers are stable, every shard has one, and their shares differ by
    at most one. When a worker comes or goes, only the surplus moves.

    Example::

        import dlm

        locks = dlm.Client()
        shards = locks.shards("orders", 4)

        def serve(shard):
            while not shard.ending.wait(0.1):
                print("working on shard", shard.number, "with fencing token", shard.fence)
                shards.stop()  # a service would call this on SIGTERM

        shards.run(serve, data="10.0.0.7:8000")
    """

    _shard_class = Shard
    run = blocking_call(ShardsBase[Shard]._run)
    owners = blocking_call(ShardsBase._owners)

    async def _call(self, serve: Serve, shard: Shard) -> None:
        try:
            serve(shard)
        except BaseException as error:  # noqa: BLE001 - code of the program
            raise as_failure(error)  # noqa: B904 - it has its cause

    def watch(self) -> Iterator[dict[int, Any]]:
        """Yield what :meth:`~dlm.Shards.owners` returns, at once and after each change, indefinitely.

        See :meth:`dlm.Registry.watch` for the details and the exceptions.
        """
        owners = Owners(self)
        try:
            while True:
                yield run(owners.next())
        finally:
            owners.claims._abandon()
