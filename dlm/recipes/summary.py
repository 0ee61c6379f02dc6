"""What a recipe may ask about a lock repeatedly: a reply whose size does not depend on the length of the queue."""

from __future__ import annotations

from typing import NamedTuple

from dlm.session.deadline import Deadline
from dlm.session.session import Session
from dlm.types.locks import Holder


class Summary(NamedTuple):
    """What the session's node knows about one name, without asking other nodes."""

    holders: tuple[Holder, ...] = ()  #: except those in NL
    waiting_sessions: int = 0
    value: bytes = b""


async def summary_of(session: Session, name: bytes, deadline: Deadline) -> Summary:
    """Return the summary of a name. It is empty if the daemon refuses, or does not reply before the deadline."""
    reply = session.request("summary", {"name": name, "space": session.space})
    await session.driver.wait(reply.done, deadline.rest(), reply)
    if row := reply.result:
        return Summary(tuple(map(Holder.from_row, row["holders"])), row["waiting_sessions"], row["value"])
    return Summary()
