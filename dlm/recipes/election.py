"""Leader election: the leader holds the lock ``NAME/leader`` in EX, and its fencing token is the term.

The candidates wait in the queue of that lock. Each request carries the candidate's identity, which the grant writes
into the value block. A term therefore costs two messages, and observers read or watch that name without a lock.
"""

from __future__ import annotations

import logging
import os
import socket
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import astuple, dataclass
from types import MappingProxyType
from typing import Any, Generic, TypeVar
from weakref import ref

from dlm.client.session import inspection
from dlm.client.session.any_handle import AnyHandle, LossBase
from dlm.client.session.core.lock_record import Released, Unlock
from dlm.client.session.flows import Claims, blocking_call
from dlm.client.session.handle import H, LockHandle
from dlm.client.session.held import BlockingHandle, Held, Loss
from dlm.client.session.lock_client import LockClient
from dlm.client.session.refusals import Title, called, in_recipe_terms, recipe_name, with_holders
from dlm.client.session.requests import LockRequest
from dlm.client.session.session import Session
from dlm.client.session.time_options import Keep, checked_keep, checked_max_hold
from dlm.client.session.with_blocks import Block
from dlm.errors import (
    InvalidRequest,
    LockCancelled,
    LockLost,
    LockTimeout,
    NotConnected,
)
from dlm.recipes import pins
from dlm.recipes.copying import ProcessBound
from dlm.recipes.former_release import Announcer, FormerObserver, leader_in, look
from dlm.recipes.mistakes import ExplainsMissing, needs_client
from dlm.recipes.observing import Observer, read
from dlm.types.locks import Holder, Mode
from dlm.types.names import name_text
from dlm.types.recipe_names import ELECTION, SUFFIXES
from dlm.types.status import HolderRow
from vsync.flows.deadline import FOREVER, Deadline, Timeout
from vsync.flows.dialer import RETRY_S
from vsync.flows.flow import Cancellation, Flow, blocking, run
from vsync.flows.server_exit import server_is_exiting
from vsync.helpers.forked import close_in_child
from vsync.ipc.reply import Signal

# -- term ------------------------------------------------------------------------------------------------------
# The handle of one term as the leader of an election, and the events that report its end.


class TermEndBase(LossBase):
    """Is set when a term is over, lost or resigned; with ``stop`` also when that is set."""

    def __init__(self, term: AnyHandle, stop: Cancellation | None = None) -> None:
        super().__init__(term)
        self._stop = stop or Cancellation()

    @property
    def reason(self) -> str | None:
        """Why the event is set, or ``None`` if it is not set.

        The value is ``"resigned"``, ``"stopped"``, or one of the reasons of :exc:`~dlm.LockLost`.
        """
        return super().reason

    def _reason_for(self, loss: str | None) -> str | None:
        if loss:
            return loss
        if self._held.released:
            return "resigned"
        return "stopped" if self._stop.is_set else None

    async def _wait(self, timeout: Timeout = None) -> bool:
        """Wait until the event is set.

        Args:
            timeout: How many seconds to wait. ``None`` waits forever.

        Returns:
            ``True`` if the event is set, or ``False`` if the timeout expired.
        """
        term = self._held
        return await self._stop.run(term._session.driver, lambda: term._wait_lost(timeout)) or self.is_set()


class TermBase(AnyHandle, Generic[H]):
    """One term as the leader. ``fence`` is its number, which increases also across crashes and restarts."""

    def __init__(self, election: ElectionBase[Any], held: H) -> None:
        self.identity: str = election.identity  #: The identity of the candidate that won this term.
        #: The number of the term, for use as a fencing token. It increases with each term, even across crashes and
        #: restarts.
        self.fence: int = held.fence
        self.since: float = held.held_since  #: When the election was won, as a ``time.time()`` value.
        self.held = held  #: The handle of the underlying lock.
        self._session = held._session
        self._election = election
        self._unlocks: Sequence[Unlock] = ()
        self._announcer: Announcer | None = None  #: only if the grant has not published the identity
        held._record.whole = ref(self)  # a term that the program drops must end

    @property
    def _parts(self) -> Sequence[LockHandle]:
        return (self.held,)

    def _release(self, wait: bool, invalidate: bool) -> Released:
        lost = None if self.held.released else self._loss_error(is_final=True)
        self._abandon()
        return lost, self._unlocks

    async def _released_by(
        self, lost: LockLost | None, unlocks: Sequence[Unlock], timeout: float | None = None
    ) -> None:
        """Without a quorum the node does not confirm the release, so the wait ends with the lease."""
        held, session = self.held, self.held._session
        if held._kept_until():  # the keeper ends that wait
            await AnyHandle._released_by(self, lost, unlocks, timeout)
            return
        for reply, _ in unlocks:
            while not await session.driver.wait(reply.done, session.lease_rest_s(), reply):
                if session.clock_us() >= session.lease()[1]:
                    break
        if lost is not None:
            raise lost

    def _abandon(self) -> None:
        certain = self.held._loss_now() is None  # after a loss the node may not answer
        self.held._record.set_value(b"")
        # It does not matter whether the block is written: the end of the session marks it as not valid.
        self._unlocks = [(reply, False) for reply, _ in self.held._record.unlock(wait=certain)] or self._unlocks
        if self._announcer is not None:
            self._announcer.end(self._unlocks if certain else ())
        self._election._terms.discard(self)

    def __repr__(self) -> str:
        reason = self._loss_now()
        state = "suspended" if reason == "lease" else reason or ("resigned" if self.released else "leading")
        return f"<{type(self).__name__} {self.fence} of {self.identity!r}, {state}>"


class TermEnd(TermEndBase, Loss):
    """The type of the events :attr:`dlm.Term.lost` and :attr:`dlm.Term.ending`.

    Test it or wait for it like a ``threading.Event``. Its ``reason`` tells why it was set.
    """

    wait = blocking(TermEndBase._wait)  # type: ignore[arg-type]  # mypy compares the types of self


class Term(TermBase[Held], BlockingHandle):
    """One period of leadership, won in an :class:`~dlm.Election`. Leaving its ``with`` block resigns."""

    @property
    def lost(self) -> TermEnd:
        """An event that is set when the term is over, because it was lost or the leader resigned."""
        return TermEnd(self)

    @property
    def ending(self) -> TermEnd:
        """An event that is set when the leader should start no more work.

        It is set whenever :attr:`~dlm.Term.lost` is set, and also after :meth:`dlm.Election.stop`.
        """
        return TermEnd(self, self._election._stop)

    def resign(self) -> None:
        """Step down, and wait until the next candidate can lead. Resigning twice is not an error.

        Raises:
            LockLost: Leadership may already have been lost before this call, or the program has seen the term
                invalid and ``wait_valid`` has not succeeded since.
        """
        self.release()


# -- election --------------------------------------------------------------------------------------------------

__all__ = ["Election", "ElectionBase", "Leader", "Leaders", "Loop", "Term", "TermBase", "TermEnd", "TermEndBase"]

MAX_IDENTITY = 1000  #: bytes, of the 1024 that a value block has
SHORT_TERM_S = 1.0  #: a loop whose terms are shorter than this begins them at this interval
_SHORT_TERMS = (
    "election %r: terms end immediately, so this candidate now campaigns only every %g s. "
    "The body of the loop should run until term.ending is set; check whether it fails or returns early"
)

_log = logging.getLogger("dlm")


@dataclass(frozen=True, slots=True)
class Leader:
    """The leader of an election, as reported by :meth:`dlm.Election.leader`."""

    identity: str  #: The identity under which the leader campaigned.
    term: int  #: The number of the leader's term, which equals its :attr:`dlm.Term.fence`.
    node: int  #: The ID of the node to which the leader is connected, or was last connected while it moves.
    session: int  #: The number of the leader's session on that node.

    @property
    def fence(self) -> int:
        """The leader's fencing token. It is the same as :attr:`term`, under the name that all handles use."""
        return self.term

    def __eq__(self, other: object) -> bool:
        if isinstance(other, str):
            raise TypeError("a Leader is not a string: compare leader.identity instead")
        if not isinstance(other, Leader) or type(other) is not type(self):
            return NotImplemented
        return astuple(self) == astuple(other)


T = TypeVar("T", bound=TermBase[Any])


class ElectionBase(ExplainsMissing, ProcessBound, Generic[T]):
    """The logic that ``Election`` and ``AsyncElection`` share."""

    _term_class: type[T]
    _instead_of = MappingProxyType(
        {
            "is_leader": "test `term.valid` on the term that campaign() or `for term in election` gives you",
            "run": "do the leader's work in the body of `for term in election`",
        }
    )

    @needs_client("election(name)")
    def __init__(
        self, client: LockClient[Any], name: str | bytes, identity: str | None = None, keep: Keep = None,
        max_hold: Timeout = None,
    ) -> None:  # fmt: skip
        """``identity`` is what others learn about this candidate; the default is host and process id."""
        self.name: bytes = recipe_name(name)  #: The name of the election, as bytes.
        if identity is not None and len(identity.encode()) > MAX_IDENTITY:
            raise InvalidRequest(f"an identity must be at most {MAX_IDENTITY} bytes")
        self.identity: str = identity or ""  #: The identity that observers see when this candidate leads.
        if identity is None:
            self._name_after_process()
            close_in_child(self._name_after_process)
        self._client = client
        self._keep = checked_keep(keep)
        self._max_hold = checked_max_hold(max_hold)
        self._key = self.name + SUFFIXES[ELECTION]
        self._title = Title(self.name, f"the leadership of the election {name_text(self.name)!r}")
        self._terms: set[TermBase[Any]] = set()
        self._resigned = 0  #: how often
        self._resigning = Signal()
        self._stop = Cancellation()

    def _name_after_process(self) -> None:
        self.identity = f"{socket.gethostname()}/{os.getpid()}"

    # -- leading

    async def _campaign(self, claims: Claims, timeout: Timeout = None) -> T:
        """Wait until this candidate is the leader. If the call fails, the candidate leaves the queue.

        Args:
            timeout: How many seconds to wait, as for :meth:`dlm.Client.acquire`. ``None`` waits forever.

        Returns:
            The new term. When it is used as a context manager, leaving the block resigns, and raises
            :exc:`~dlm.LockLost` if the term was lost inside the block.

        Raises:
            LockTimeout: The election was not won in time.
            LockCancelled: :meth:`~dlm.Election.resign` was called during the wait, or the candidate has been
                stopped.
            LockLost: The term was lost before the call could return.
            Deadlock: The request was refused to resolve a deadlock.
            NotConnected: The daemon is unavailable.
        """
        try:
            return await self._until_won(claims, Deadline(timeout), self._resigned)
        except LockTimeout as late:
            in_recipe_terms(late, self.name, "the leadership of the election")
            raise

    async def _until_won(self, claims: Claims, deadline: Deadline, resigned: int) -> T:
        def campaign() -> Flow[T]:
            flow = self._client._attempt(
                lambda session: self._win(claims, session, deadline, resigned), claims, deadline, self.name
            )
            return self._client._timed("term", self.name, flow)

        if (term := await self._stop.run(self._client._connection.driver(), campaign)) is None:
            raise LockCancelled(f"election {name_text(self.name)!r}: this candidate was stopped", name=self.name)
        return term

    async def _win(self, claims: Claims, session: Session, deadline: Deadline, resigned: int) -> T:
        wanted = self._client._handle_class(session, self._key, Mode.EX)
        wanted._choose_keep(self._keep)
        wanted._limit_hold(self._max_hold)
        wanted._end_at_suspension()  # the leader stops its work then, and observers see no leader
        wanted._record.title = self._title
        more = None if session.has_former_daemon else {"identity": self.identity}
        asked = LockRequest(claims, wanted, deadline, more=more)
        await session.driver.wait(
            lambda: asked.reply.settled or resigned != self._resigned, deadline.rest(), asked.reply, self._resigning
        )
        self._require_candidate(resigned)
        if (held := await asked.if_free(relied_on=True)) is None:
            text = f"election {name_text(self.name)!r} was not won within {deadline.timeout:g} s"
            late = LockTimeout(text, name=self.name, timeout=deadline.timeout)
            raise with_holders(late, asked.reply.error, "the leadership")
        term = self._term_class(self, held)
        claims[:] = [term]
        self._terms.add(term)
        if not _is_published(held):
            term._announcer = Announcer(held, self.name, self.identity)
            await term._announcer.begin(deadline)
        self._require_candidate(resigned)
        return term

    def _require_candidate(self, resigned: int) -> None:
        if resigned != self._resigned:
            raise LockCancelled(f"election {name_text(self.name)!r}: this candidate resigned", name=self.name)

    def stop(self) -> None:
        """Withdraw from the election after the current unit of work.

        Any thread or signal handler may call this method. It returns immediately, and is not a coroutine.

        A current term stays valid, and :attr:`dlm.Term.ending` is set. When the body of the election loop finishes,
        the leader resigns and the loop exits. A waiting candidate leaves the queue, even without quorum or a
        daemon: its loop exits, and :meth:`~dlm.Election.campaign` raises :exc:`~dlm.LockCancelled`.

        The effect is permanent. To campaign again, get a new candidate from :meth:`dlm.Client.election`.
        """
        self._stop.set()

    @property
    def stopped(self) -> bool:
        """Whether :meth:`~dlm.Election.stop` has been called."""
        return self._stop.is_set

    def _resign(self) -> Flow[None]:
        """Give up this candidate's terms and candidacy immediately, and wait until the next candidate can lead.

        A waiting :meth:`~dlm.Election.campaign` raises :exc:`~dlm.LockCancelled`, and a loop over the election
        exits. The candidate may campaign again afterwards.
        """
        self._resigned += 1
        self._resigning.notify()
        terms = self._terms.copy()
        Claims(terms)._abandon()

        async def freed() -> None:
            for term in terms:
                await term._released_by(None, term._unlocks)

        return freed()

    # -- observing

    async def _leader(self, claims: Claims) -> Leader | None:
        """Ask the cluster who the current leader is.

        The query takes no lock. It waits for a quorum only during a planned restart.

        Returns:
            The leader, or ``None`` if there is none.

        Raises:
            NoQuorum: The node is not in the primary view.
            NotConnected: The daemon is unavailable.
        """

        async def step(session: Session) -> HolderRow | None:
            if session.has_former_daemon:
                return leader_in(await look(claims, session, self._key))
            row: HolderRow | None = (await read(session, self._key))["leader"]
            return row

        with called(self._key, self._title):
            return _leader_from(await self._client._attempt(step, no_quorum="fail"))

    async def _candidates(self, claims: Claims) -> tuple[Holder, ...]:
        """Return the waiting candidates in queue order, without the leader.

        Each entry gives the candidate's program, node and process ID. A candidate's identity is published only when
        it becomes the leader.

        Raises:
            NoQuorum: The node is not in the primary view.
            NotConnected: The daemon is unavailable.
        """
        await self._leader(claims)  # now this node knows the current queue
        return await inspection.contenders(self._client, self._key) or ()

    def __repr__(self) -> str:
        return f"<dlm.{type(self).__name__} {name_text(self.name)!r} identity={self.identity!r}>"


class Loop:
    """The campaigns of one loop over an election.

    A body that fails at its start, for example because the database is down, would make the candidates pass the
    leadership around as fast as the cluster can grant it. The candidate therefore pauses, but only after it has
    resigned, so that others can lead meanwhile. One short term is no reason: it may be part of a failover.
    """

    def __init__(self, election: ElectionBase[Any]) -> None:
        self._election = election
        self._resigned = election._resigned
        self._pause = Deadline(0)  #: runs from the start of the last term
        self._short_terms = 0  #: in a row

    def _is_over(self) -> bool:
        return self._resigned != self._election._resigned or self._election._stop.is_set

    async def next_term(self, claims: Claims) -> Any:
        """Return the next term; ``None`` after ``resign()`` or ``stop()``. The last term must have ended."""
        await self._pause_after_short_terms()
        while not self._is_over():
            try:
                term = await self._election._until_won(claims, FOREVER, self._resigned)
            except (LockCancelled, LockLost):
                pass
            except NotConnected:
                if not server_is_exiting():
                    raise
                self._election.stop()  # the application is about to do the same
            else:
                self._pause = Deadline(SHORT_TERM_S)
                return term
            claims._abandon()
        return None

    async def _pause_after_short_terms(self) -> None:
        self._short_terms = 0 if self._pause.over else self._short_terms + 1
        if self._short_terms < 2 or self._is_over():
            return
        election = self._election
        if self._short_terms == 2:
            _log.warning(_SHORT_TERMS, name_text(election.name), SHORT_TERM_S)
        driver = election._client._connection.driver()
        await election._stop.run(
            driver, lambda: driver.wait(self._is_over, self._pause.rest(), election._resigning)
        )


class Leaders:
    """Follows who leads an election, until its ``claims`` are abandoned."""

    def __init__(self, election: ElectionBase[Any]) -> None:
        self._client = election._client
        self._observer = Observer(election._client, election._key)
        self._former = FormerObserver(election.name, election._key)
        self.claims = Claims([self._observer.claims, self._former.claims])
        self._known: HolderRow | None = None
        self._is_first = True

    async def next(self) -> Leader | None:
        """Return the leader: the first time at once, then when it is another one. A move is no change."""
        while True:
            row = await self._client._attempt(self._observe, waits=True)
            is_new = self._is_first or (row and row["fence"]) != (self._known and self._known["fence"])
            self._known, self._is_first = row, False
            if is_new:
                return _leader_from(row)

    async def _observe(self, session: Session) -> HolderRow | None:
        if session.has_former_daemon:
            return await self._former.observe(session, self._known)
        observer, needs_gap = self._observer, self._is_first or self._known is not None
        while (picture := await observer.next_in(session, reports_outage=needs_gap)) is None:
            if observer.is_cut_off and needs_gap:
                if not session.connection.expects_daemon():
                    return None
                await pins.sleep(session, RETRY_S)  # a planned restart is no gap, unless it takes too long
        return next((row for row in picture.holders.values() if "node" in row), None)


class Election(ElectionBase[Term]):
    """A candidate in a leader election, returned by :meth:`dlm.Client.election`.

    Iterating over the election yields a :class:`~dlm.Term` each time this candidate wins, so the body of the loop
    runs only as the leader. When the body finishes, the candidate resigns and campaigns again, behind the
    candidates that are already waiting. A loop whose term is lost therefore does not lead again before its body has
    finished. Threads or tasks that share this object each campaign for their own term. If consecutive terms last
    less than a second, the candidate logs a warning and campaigns only once per second.

    :meth:`~dlm.Election.resign`, ``break``, ``return`` or an exception gives up both the term and the candidacy.
    For a term that outlives the statement, call :meth:`~dlm.Election.campaign`.
    :meth:`~dlm.Election.stop` lets the body finish first. The loop waits out an outage of the daemon.

    Example::

        import dlm

        locks = dlm.Client()
        election = locks.election("scheduler", identity="host-a")
        for term in election:
            while not term.ending.wait(0.1):
                print("leading in term", term.fence)
                election.stop()  # a service would call this on SIGTERM
    """

    _term_class = Term
    campaign = blocking_call(ElectionBase[Term]._campaign)
    resign = blocking(ElectionBase._resign)
    leader = blocking_call(ElectionBase._leader)
    candidates = blocking_call(ElectionBase._candidates)

    def __iter__(self) -> Iterator[Term]:
        """Campaign repeatedly, and yield each term that this candidate wins."""
        turn = _Turn(self)
        while True:
            with turn as term:
                if term is None:
                    return
                yield term

    def changes(self) -> Iterator[Leader | None]:
        """Yield the current leader, and then the new leader after every change, indefinitely.

        ``None`` means that there is no leader, or that this node is not in the primary view. Changes in quick
        succession may be reported as one.

        Raises:
            NotConnected: The daemon is unavailable.
        """
        observer = Leaders(self)
        try:
            while True:
                yield run(observer.next())
        finally:
            observer.claims._abandon()


class _Turn(Block[Term | None]):
    """One pass of a loop over an election."""

    def __init__(self, election: Election) -> None:
        self._loop = Loop(election)

    def _enter(self, claims: Claims) -> Term | None:
        term: Term | None = run(self._loop.next_term(claims))
        return term

    def _exit(self, value: Term | None, error: BaseException | None) -> None:
        if value is not None:
            with suppress(LockLost):
                value.resign()


def _is_published(held: LockHandle) -> bool:
    """True if the grant has written this term into the value block. Beside a node of 0.7.0 it does not."""
    row = leader_in(held)
    return row is not None and row["fence"] == held.fence


def _leader_from(row: HolderRow | None) -> Leader | None:
    return None if row is None else Leader(row["label"], row["fence"], row["node"], row["session"])
