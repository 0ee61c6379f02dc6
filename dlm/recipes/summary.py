"""What a recipe may ask about a lock repeatedly: a reply whose size does not depend on the length of the queue."""

from __future__ import annotations

from typing import NamedTuple

from dlm.session.deadline import Deadline
from dlm.session.session import Session
from dlm.types.locks import Holder, LockInfo, Mode
from vsync.ipc.reply import Reply

_OLD_DAEMON = "lacks summary"  #: a key of ``Session.shared``


class Summary(NamedTuple):
    """What the session's node knows about one name, without asking other nodes."""

    holders: tuple[Holder, ...] = ()  #: except those in NL
    waiting_sessions: int = 0
    value: bytes = b""


async def summary_of(session: Session, name: bytes, deadline: Deadline) -> Summary:
    """Return the summary of a name. It is empty if the daemon refuses, or does not reply before the deadline."""

    async def ask(verb: str, **more: bool) -> Reply:
        reply = session.request(verb, {"name": name, "space": session.space, **more})
        await session.driver.wait(reply.done, deadline.rest(), reply)
        return reply

    if _OLD_DAEMON not in session.shared:
        reply = await ask("summary")
        if row := reply.result:
            return Summary(tuple(map(Holder.from_row, row["holders"])), row["waiting_sessions"], row["value"])
        if getattr(reply.error, "code", "") != "unknown_verb":
            return Summary()
        session.shared[_OLD_DAEMON] = True
    row = (await ask("show", local=True)).result
    return _summarize(LockInfo.from_row(row)) if row else Summary()


def _summarize(info: LockInfo) -> Summary:
    """A daemon of 0.3.0 can only list the whole queue."""
    holding = (*(info.holders or ()), *(info.converting or ()))
    sessions = {(one.node, one.session) for one in info.waiters or ()}
    return Summary(tuple(one for one in holding if one.mode is not Mode.NL), len(sessions), info.value or b"")
