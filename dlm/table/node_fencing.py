"""The replicated part of node fencing: which member fences a failed node, and what it has tried."""

from __future__ import annotations

from typing import Any, NamedTuple

from dlm.table import bodies
from dlm.table.effects import Effects
from dlm.table.members import Membership
from dlm.table.state import TableState
from vsync.types.views import Member


class FenceAttempt(NamedTuple):
    """What was tried to fence a node, as all members know it. It can be packed with msgpack."""

    fencer: int  #: the member whose task it is, or was last
    attempts: int = 0  #: failed attempts of this member
    code: int | None = None  #: exit code of the last attempt
    text: str = ""  #: what it said
    gave_up: bool = False  #: this member has given up
    fencers_given_up: int = 0  #: how many members have given up


def last_attempt(table: TableState, target: Member) -> FenceAttempt | None:
    """Return what was tried last to fence this member."""
    row = table.failures.attempts.get(target)
    return None if row is None else FenceAttempt(*row)


def fencer_of(order: tuple[int, ...], last: FenceAttempt | None) -> int | None:
    """Return the node whose task the fencing is, or ``None``.

    ``order`` are the members that can fence the failed node. The first one begins; if it gives up, the next one
    follows.
    """
    if not order:
        return None
    if last is None:
        return order[0]
    if last.fencer not in order:
        return min((node for node in order if node > last.fencer), default=order[0])
    if not last.gave_up:
        return last.fencer
    return order[(order.index(last.fencer) + 1) % len(order)]


def on_fence_tried(table: TableState, sender: Membership, body: tuple[Any, ...], out: Effects) -> None:
    """FENCE_TRIED: a member takes the task (no attempts yet), has failed, or gives up."""
    node, incarnation, attempts, code, text, over = bodies.FenceTried(*body)
    target, tries = Member(node, incarnation), table.failures.attempts
    if table.failures.needs_fencing(target):
        before = last_attempt(table, target)
        given_up = (before.fencers_given_up if before is not None else 0) + bool(over)
        tries[target] = FenceAttempt(sender.node, attempts, code, text, bool(over), given_up)
