"""Lock requests. Each is claimed before it is sent, so it is withdrawn if the caller gives up."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Generic, Literal

from dlm.errors import LockTimeout
from dlm.session.deadline import Deadline
from dlm.session.flows import Claims
from dlm.session.handle import H
from dlm.types.locks import NO_FLAGS, Flag
from vsync.ipc.reply import Reply

if TYPE_CHECKING:
    from dlm.session.session import Session

__all__ = ["LockRequest", "WhenNoQuorum", "first_answered", "request_args"]

WhenNoQuorum = Literal["wait", "fail"]

#: Owners of requests that belong to no thread have numbers above those of threads. Deadlock detection assumes that
#: an owner needs everything that it waits for. That is wrong for a caller that needs one of several locks.
APART = 1 << 40


def request_args(session: Session, deadline: Deadline, no_quorum: str, identity: tuple[int, int]) -> dict[str, Any]:
    """Return the arguments that all lock requests have, without defaults: each one costs time at both ends."""
    xid, owner = identity
    args: dict[str, Any] = {"space": session.space, "valblk": True, "xid": xid, "owner": owner}
    if deadline.timeout == 0:
        args["noqueue"], no_quorum = True, "fail"
    elif deadline.timeout:
        args |= deadline.args()
    if no_quorum != "wait":
        args["no_quorum"] = no_quorum
    return args


class LockRequest(Generic[H]):
    """The request for the lock of a new handle. It is sent when it is made."""

    def __init__(
        self,
        claims: Claims,
        held: H,
        deadline: Deadline,
        flags: Flag = NO_FLAGS,
        *,
        no_quorum: WhenNoQuorum = "wait",
        xid: int | None = None,
        cache: bool | None = False,
        apart: bool = False,
        one_of: int = 0,
    ) -> None:
        """``apart`` gives the request an owner of its own, so that deadlock detection never refuses it.

        Of the requests with the same ``one_of`` the node grants one, and withdraws the others.
        """
        claims.append(held)
        session = held._session
        self.held, self._deadline = held, deadline
        args = request_args(session, deadline, no_quorum, session.identity(xid, claims, (held,)))
        self._holder = (args["xid"], args["owner"]) if claims.in_block else None
        args["h"], args["name"], args["mode"] = held.serial, held.name, held.mode._value_
        if flags:
            if flags & Flag.EXPEDITE:
                args.pop("noqueue", None)
            args |= flags.args()
        if held.tells:
            args["blocking"] = True
        if held._keep is not None and session.seed:
            args["no_auto_keep"] = True
        if apart:
            args |= {"xid": 0, "owner": APART + held.serial}
        if one_of:
            args["one_of"] = one_of
        if cache or cache is None:
            session.cache.ask(held, cache, flags, args)
        held._mark_requested(adopts="orphan" in args)
        self.reply = session.request("lock", args)

    async def granted(self, relied_on: bool = False) -> H:
        """Wait for the lock and return its handle. ``relied_on``: the program gets it, not just a recipe."""
        held, session = self.held, self.held._session
        try:
            held.mark_granted(await session.outcome(self.reply, held.name, self._deadline))
        finally:
            if self.reply.error is not None:
                held._mark_gone()
        if relied_on:
            held._rely(self._holder)
        if held.generation > session.root.generation:
            await held._wait_for_lease(self._deadline)
            await session.watch.catch_up(session, held.generation)
        if held.loss_now():
            await held._wait_for_lease(self._deadline)
        if held.entry is not None:
            session.cache.granted(held)
        if held._adopting:
            held._mark_adopted()
        if relied_on and held._wants_keeping():
            await session.connection.keeper.keep_now([held], self._deadline)
        return held

    async def if_free(self, relied_on: bool = False) -> H | None:
        """As ``granted``, for a request that does not queue. Return ``None`` if the lock is not free."""
        try:
            return await self.granted(relied_on)
        except LockTimeout:
            if self.reply.error is None:
                raise
            self.held.abandon()
            return None


async def first_answered(asked: Sequence[LockRequest[H]], deadline: Deadline) -> LockRequest[H]:
    """Wait until one of the requests has a reply, or until the deadline. Return that one; withdraw the others."""
    replies = [one.reply for one in asked]
    await asked[0].held._session.driver.wait(lambda: any(map(Reply.done, replies)), deadline.rest(), *replies)
    first = min(asked, key=lambda one: (not one.reply.settled, one.reply.error is not None))
    for one in asked:
        if one is not first:
            one.held.abandon()
    return first
