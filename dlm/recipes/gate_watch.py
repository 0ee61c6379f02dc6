"""How the waiters of a semaphore notice that the holder of its gate is paused.

No event reports a paused process, so they have to poll. Three rules keep the cost independent of the queue:

- Only the first waiter of each session polls. The others sleep until it leaves the queue.
- The more sessions wait, the longer each one pauses, so together they poll at a constant rate.
- A poll reads summaries, which do not list the waiters.
"""

from __future__ import annotations

from random import Random

from dlm.recipes.summary import Summary, summary_of
from dlm.session.deadline import Deadline
from dlm.session.flows import Claims
from dlm.session.session import Session
from vsync.helpers.cpython import from_c
from vsync.ipc.reply import Reply, Signal

POLL_MS = 500  #: the shortest pause between two polls of a session
FEW_SESSIONS = 4  #: up to this many waiting sessions use the shortest pause
LONGEST_PAUSE_MS = 60_000  #: a session must notice that a long queue has dissolved


class _Shared:
    """What the waiters of one session have in common. Each change is one atomic step, so there is no mutex."""

    def __init__(self) -> None:
        self.waiters: list[GateWatch] = []
        self.next_poll = Deadline(POLL_MS / 1000)
        self.idle_fence: int | None = None  #: of the gate's holder, if it requested no permit at the last poll


class GateWatch:
    """One waiter's part in the polling. It is a claim, so a waiter that fails hands the task to the next one."""

    def __init__(self, claims: Claims, session: Session, gate: bytes, last_permit: bytes) -> None:
        self._session, self._gate, self._last_permit = session, gate, last_permit
        self._watches: dict[tuple[str, bytes], _Shared] = session.shared.setdefault("gate watches", {})
        self._key = session.space, last_permit
        self._shared = self._watches.get(self._key) or _Shared()
        self._promoted = Signal()
        claims.append(self)
        self._watches[self._key] = self._shared
        self._shared.waiters.append(self)

    async def until_holder_is_paused(self, granted: Reply, deadline: Deadline) -> Summary | None:
        """Return the gate if its holder seems to be paused, or ``None`` when the wait for the gate is over.

        A running holder has a request for each permit, so it is enough to check the one that it requests last.
        During a grace period the table shows a holder that has not been told of its grant, and may be the caller.
        """
        session, shared, wait = self._session, self._shared, self._session.driver.wait
        await wait(
            lambda: granted.settled or shared.waiters[:1] == [self], deadline.rest(), granted, self._promoted
        )
        while not await wait(granted.done, deadline.within(shared.next_poll.rest() or 0), granted):
            if deadline.over:
                break
            permit = await summary_of(session, self._last_permit, deadline)
            gate = await summary_of(session, self._gate, deadline)
            shared.next_poll = self._pause(gate.waiting_sessions)
            is_idle = gate.holders and not permit.waiting_sessions and not await self._grants_wait(deadline)
            before, shared.idle_fence = shared.idle_fence, gate.holders[0].fence if is_idle else None
            if is_idle and shared.idle_fence == before and not granted.settled:
                return gate
        return None

    async def _grants_wait(self, deadline: Deadline) -> bool:
        """True if the node defers its grants. A permit could then not be taken anyway."""
        reply = self._session.request("waiting", {"space": self._session.space})
        await self._session.driver.wait(reply.done, deadline.rest(), reply)
        return bool([row for row in reply.result or () if row["for"] in ("horizon", "lease")])

    def _pause(self, sessions: int) -> Deadline:
        """The pause is random, because sessions that arrived together would otherwise always poll together."""
        longest = min(POLL_MS * max(1, sessions / FEW_SESSIONS), LONGEST_PAUSE_MS)
        return Deadline(Random(self._session.clock_us()).uniform(POLL_MS, longest) / 1000)

    def found_permit(self) -> None:
        """More permits may be free, so the session's next waiter polls immediately."""
        self._shared.next_poll = Deadline(0)

    def abandon(self) -> None:
        """Stop watching. Repeating the call is harmless."""
        waiters = self._shared.waiters
        try:
            waiters.remove(self)
        except ValueError as error:
            if not from_c(error):
                raise
        for first in waiters[:1]:
            first._promoted.notify()
        if not waiters and self._watches.get(self._key) is self._shared:
            self._watches.pop(self._key, None)
