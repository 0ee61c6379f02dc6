"""The handle of one term as the leader of an election, and the events that report its end."""

from __future__ import annotations

import struct
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Generic
from weakref import ref

from dlm.client.session.any_handle import AnyHandle, LossBase
from dlm.client.session.core.lock_record import Released, Unlock
from dlm.client.session.deadline import FOREVER, GRACE_S, Timeout
from dlm.client.session.flows import Cancellation, Claims, blocking
from dlm.client.session.handle import H, LockHandle
from dlm.client.session.held import BlockingHandle, Held, Loss
from dlm.errors import DLMError, LockLost
from dlm.recipes.notifier import Notifier
from dlm.types.locks import Mode

if TYPE_CHECKING:
    from dlm.recipes.election import ElectionBase


LEADER_HEAD = struct.Struct(">QIQ")  #: of the value block: term, node, session; the identity follows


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

    def __init__(self, election: ElectionBase[Any], held: H, notifier: Notifier) -> None:
        self.identity: str = election.identity  #: The identity of the candidate that won this term.
        #: The number of the term, for use as a fencing token. It increases with each term, even across crashes and
        #: restarts.
        self.fence: int = held.fence
        self.since: float = held.held_since  #: When the election was won, as a ``time.time()`` value.
        self.held = held  #: The handle of the underlying lock.
        self._session = held._session
        self._election = election
        self._notifier = notifier
        self._unlocks: Sequence[Unlock] = ()
        term = ref(self)  # a term that the program drops must end

        def moved() -> None:
            if (found := term()) is not None:
                found._session.driver.spawn(found._announce_again)

        held._record.on_moved = moved

    async def _announce(self, timeout: float | None) -> None:
        """Write who leads into the value block, and wake the observers."""
        me = self._notifier.session.channel.welcome
        said = LEADER_HEAD.pack(self.fence, int(me["node"]["id"]), int(me["session"])) + self.identity.encode()
        await self.held._convert(Mode.EX, timeout, value=said)
        self._notifier.notify()

    async def _announce_again(self) -> None:
        """The lock has moved. Until this is done, or if it fails, observers find the leader in the table."""
        session, claims = self.held._session, Claims()
        with suppress(DLMError):
            self._notifier.abandon()
            self._notifier = await Notifier.open(claims, session, "election", self._election.name, FOREVER)
            await session.driver.wait(lambda: not self.held.converting, GRACE_S, session.changed)
            if not self.held.released:
                claims.clear()
                await self._announce(None)
        claims.abandon()

    @property
    def _parts(self) -> Sequence[LockHandle]:
        return (self.held,)

    def _release(self, wait: bool, invalidate: bool) -> Released:
        lost = None if self.held.released else self.loss_error(is_final=True)
        self.abandon()
        return lost, self._unlocks

    async def _released_by(
        self, lost: LockLost | None, unlocks: Sequence[Unlock], timeout: float | None = None
    ) -> None:
        """Without a quorum the node does not confirm the release, so the wait ends with the lease."""
        held, session = self.held, self.held._session
        if held.kept_until():  # the keeper ends that wait
            await AnyHandle._released_by(self, lost, unlocks, timeout)
            return
        for reply, _ in unlocks:
            while not await session.driver.wait(reply.done, session.lease_rest_s(), reply):
                if session.clock_us() >= session.lease()[1]:
                    break
        if lost is not None:
            raise lost

    def abandon(self) -> None:
        certain = self.held.loss_now() is None  # after a loss the node may not answer
        self.held._record.set_value(b"")
        # It does not matter whether the block is written: the end of the session marks it as not valid.
        self._unlocks = [(reply, False) for reply, _ in self.held._record.unlock(wait=certain)] or self._unlocks
        self._election.ended(self, self._notifier, certain)

    def __repr__(self) -> str:
        reason = self.loss_now()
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
