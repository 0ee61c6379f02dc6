"""The states of a lock in the library, and all rules that lead from one to the next.

This file reads no clock and knows no session. ``Record`` and ``Kept`` store the states, read the facts, ask these
rules, and act on the answers. Times are µs of boot time. M1 to M29 are in docs/design/kept-locks.md.

What the program sees
---------------------
::

                       its time runs out
    grant ---> VALID ----------------------> SUSPENDED
                 |   <----------------------     |
                 |    a new lease, or a late     |
                 |    RESUME with proof          |
                 +----------> LOST <-------------+          a release ends any of the three

Only the loss and the release are stored. Whether the time has run out is computed at each check, by ``validity``.

A lock belongs to a *session* with a node, which renews a *lease*. A session is *over* for the lock when it closes,
or when its node is evicted, which raises the *generation* of the lease. A *ticket* is a secret in the cluster's
lock table, with which the request RESUME moves the lock to another session. There are three kinds of lock:

============ ================================= ===================================================
ordinary     valid until the lease expires     lost when its session is over
ticket only  the same                          suspended when its session is over
kept         valid for a *keep time* longer    still valid until that time, and then suspended
============ ================================= ===================================================

A local lock gets a ticket after a second, and a keep time when its node drains or stops. A remote lock gets a keep
time after a moment. ``keep=True`` asks for it with the grant, and ``keep=False`` makes the lock ordinary forever.

Within its session, any suspended lock is valid again with the next lease. Without a session it stays suspended for
up to ten minutes, but **only if** it has *proof*, which needs a lockspace with ``answer = "stable"``, and the
program has ``Interest``. Otherwise it is lost as soon as its time has run out. ``on_lost`` ends that interest, and
so does a ``check()`` that raises outside a ``with`` block; reading ``valid`` does not.

================ ============ ============================================ =============
call             valid        suspended                                    lost
================ ============ ============================================ =============
``check()``      returns      ``LockSuspended``, a kind of ``LockLost``    ``LockLost``
``release()``    returns      the same; ``LockLost`` without a session     ``LockLost``
``wait_valid()`` returns      waits                                        ``LockLost``
``on_lost``      not called   called once, and is a look                   called once
================ ============ ============================================ =============

A release frees the lock even if it raises, and a second one raises ``NotHeld``. Once the program has seen the lock
invalid, it has a *doubt*, which only a successful ``wait_valid()`` clears. With a doubt, the release raises
``LockLost`` even for a valid lock, and ``once_per`` records nothing. The end of a block is a release. If there is
no doubt and a RESUME may still succeed, it first waits for that, for at most the keep time.

The state machines
------------------
====================== ================================ ==========================================
value                  answers                          writer
====================== ================================ ==========================================
``Life``               does the node have the lock?     the requester; then the one that unlocks
``Protection``         what must the keeper do?         nobody: it is derived from ``Kept``
``Attention``          may the library give it up?      the program's threads, by ``Event``
``Interest``           is it resumed after its time?    the same
``Record.doubt``       may the work be unfinished?      the program's threads
``Record.told``        does the program know of a loss? the same
``Record.lost``        why was it lost?                 any thread
``Record.released``    has the program released it?     any thread
====================== ================================ ==========================================

The *reader* handles the replies and pushes of a session. The *keeper* sends KEEP and RESUME.

Invariants
----------
1. A lock is valid only while no other client can have it. If that is uncertain, it is suspended or lost.
2. ``lost`` and ``released`` are set once and never cleared. They are fields of their own, so that no thread can
   undo them by writing a state that it has computed earlier.
3. A handle stops being valid before the message that frees its lock is sent.
4. No thread takes a mutex, because a signal handler may raise at any step. A transition is one statement without
   a call, such as ``interest = INTEREST[event][interest]``, which CPython does not interrupt.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import IntEnum, auto
from typing import Literal, TypeVar

from dlm.protocol.modes import is_down
from dlm.protocol.restart_limits import OVERDUE_US

# -- why a lock is not valid. ``replies.LOST_TEXT`` has all reasons

SUSPENDED = "lease"  #: the only reason that is no loss
FORKED = "forked"  #: this is a child of the process that holds the lock
MAX_HOLD = "max_hold"
BROKEN = "broken"
EVICTED = "evicted"
DAEMON_GONE = "daemon_gone"
FORGOTTEN = "forgotten"

#: These end a lock in its session, but the table may still have it under its ticket.
RESUMABLE_REASONS = frozenset({DAEMON_GONE, "leaving", EVICTED, "diverged", "moved"})
FORGOTTEN_AFTER_US = 90_000_000  #: long enough for a program that looks once a minute


# -- valid, suspended or lost


def validity(
    now: int,
    lease: tuple[int, int],
    generation: int,
    over: str | None,
    is_marked: bool,
    hold_until: int,
    may_move: bool = False,
    kept_until: int | None = None,
    resume_until: int = 0,
    has_hung_up: bool = False,
) -> str | None:
    """Return ``None`` if a lock is valid, ``SUSPENDED``, or why it is lost. The caller stores a loss.

    Args:
        now: The time.
        lease: The generation and the deadline of its session's lease. Read it before all other facts, because the
            node renews a lease as soon as it has told the session of a loss.
        generation: That in which the lock was granted or resumed.
        over: Why its session is over, if that is known already.
        is_marked: The node has marked the lock as broken.
        hold_until: When its ``max_hold`` expires; 0 if it has none.
        may_move: It has a ticket.
        kept_until: The end of its keep time; ``None`` if it has none.
        resume_until: See the function of that name.
        has_hung_up: The node has found the program's socket closed, and has therefore freed its locks (M2).
    """
    if over == FORKED:
        return FORKED
    if hold_until and now >= hold_until:
        return MAX_HOLD
    if not over and lease[0] > generation:
        over = EVICTED
    if over and not may_move:
        return over
    if is_marked:
        return BROKEN
    if has_hung_up:
        return DAEMON_GONE
    # Without a keep time, others can get the lock as soon as its session is over (M26).
    if kept_until is None:
        is_in_time = not over and lease[0] == generation and now < lease[1]
    else:
        is_in_time = now < kept_until
    if over and not (over in RESUMABLE_REASONS and (is_in_time or now < resume_until)):
        return over
    return None if is_in_time else SUSPENDED


def kept_until(until: int, last_lease: int, keep_us: int, has_left: bool) -> int:
    """Return the new end of a keep time (M1). Leases add nothing once the lock has left their session (M7)."""
    return max(until, last_lease + keep_us) if keep_us and last_lease and not has_left else until


def last_chance(in_time_until: int, over_at: int) -> int:
    """Return until when the table may still have a lock that has left its session at ``over_at`` (M24).

    It retains an expired lock for ``OVERDUE_US``, ten minutes, unless another client requests the name.
    """
    return max(in_time_until, over_at) + OVERDUE_US


def resume_until(chance: int, has_proof: bool, is_wanted: bool, is_releasing: bool) -> int:
    """Return until when a lock without a session is only suspended after its time; 0 if it is lost then.

    The wait is of use only if a late reply could count, and the program needs the lock or its release (M27).
    """
    return chance if has_proof and (is_wanted or is_releasing) else 0


def is_proof(fence: int, watermark: int | None) -> bool:
    """True if the lockspace has been stable since the grant, so that nobody had the lock meanwhile (M23).

    A stable lockspace answers a grant only when all nodes have it. Its ``watermark`` is the highest fencing token
    from before it became stable; any other lockspace has none.
    """
    return watermark is not None and fence > watermark


def loss_on_resume(over: str, is_late: bool, has_proof: bool, granted: int, mode: int) -> str | None:
    """Return why a lock is lost although its RESUME has succeeded in the mode ``granted``; else ``None``."""
    if is_late and not has_proof:
        return over  # another client may have had the lock meanwhile (M8)
    if granted != mode and not is_down(granted, mode):
        return "diverged"  # the table lacks a confirmed conversion, so others may hold the name (M10)
    return None


# -- what the node has


class Life(IntEnum):
    """``NEW -> REQUESTED -> GRANTED -> ENDED``. A refusal returns to ``NEW``, and an unlock ends any state.

    Each use of a cached lock has a record of its own, which begins as ``GRANTED`` and ends without a message.
    """

    NEW = auto()  #: the node has nothing
    REQUESTED = auto()  #: the node may have the request or the lock, so giving up needs an unlock
    GRANTED = auto()  #: the requester has read the grant. A conversion does not leave this state
    ENDED = auto()  #: the unlock has been sent, or left to the keeper


NEW, REQUESTED, GRANTED, ENDED = Life  # a member of an enumeration is slow to look up


class Protection(IntEnum):
    """The state of a lock that has a ticket, or has asked for one::

    ordinary --KEEP--> ASKING <-----> HELD --session over--> PARKED --RESUME--> ASKING
       ^                 |             |
       +-----refused-----+--no need----+                any state --> LOST, RELEASING
    """

    ASKING = auto()  #: KEEP or RESUME is in flight, or the first KEEP has failed together with the session
    HELD = auto()  #: a session has the lock. The keeper adjusts its keep time (M11)
    PARKED = auto()  #: no session has it. The keeper resumes it
    LOST = auto()  #: the keeper forgets it, after releasing it if it was resumed in vain
    RELEASING = auto()  #: the keeper moves it like a held lock until a node confirms the release


def protection(is_releasing: bool, is_asking: bool, is_lost: bool, has_ticket: bool, is_over: bool) -> Protection:
    """Derive the state. It is not stored, because the program, the reader and the keeper each write a part."""
    if is_releasing:
        return Protection.RELEASING
    if is_asking:
        return Protection.ASKING
    if is_lost:
        return Protection.LOST
    if not has_ticket:
        return Protection.ASKING
    return Protection.PARKED if is_over else Protection.HELD


class ReleaseStep(IntEnum):
    """What the keeper does next about a release. Only ``LET_EXPIRE`` ends it; the others free its caller."""

    WAIT = auto()
    LET_EXPIRE = auto()
    RETURN = auto()
    REPORT_SESSION_OVER = auto()  #: these three raise ``NotConnected`` in a caller that writes the value block
    REPORT_UNCONFIRMED = auto()
    REPORT_NO_QUORUM = auto()


def release_step(
    *,
    is_over: bool,
    is_worth_a_move: bool,
    may_arrive: bool,
    is_lost: bool,
    has_only_ticket: bool,
    has_expired: bool,
    has_lease: bool,
    writes: bool,
) -> ReleaseStep:
    """A caller waits for its release no longer than the lock would have been valid.

    ``may_arrive``: a RESUME is in flight. ``has_expired``: the keep time is over. ``writes``: the value block.
    """
    if is_over:
        if not (is_worth_a_move or may_arrive):  # else a new request could overtake the release
            return ReleaseStep.LET_EXPIRE
        if is_lost or has_only_ticket:
            return ReleaseStep.REPORT_SESSION_OVER
        return ReleaseStep.REPORT_UNCONFIRMED if has_expired else ReleaseStep.WAIT
    if has_lease:
        return ReleaseStep.WAIT
    if has_only_ticket:  # as for an ordinary lock, only a write waits for a quorum
        return ReleaseStep.WAIT if writes else ReleaseStep.RETURN
    return ReleaseStep.REPORT_NO_QUORUM if has_expired else ReleaseStep.WAIT


# -- what the program has seen (M27)
#
# A *look* tells the program whether the lock is valid: ``valid``, ``suspended``, ``check()``, ``lost``, the end of
# ``wait_valid()`` or ``wait_lost()``, the call of ``on_lost``, and a conversion to a stronger mode. ``repr`` is
# none. A program that has seen its lock invalid may have stopped its work, and may never release the lock. A later
# valid look shows that it still has the handle. It does not show that the work has continued, because it may come
# from a log line or a health endpoint.


class Event(IntEnum):
    """What a program does. An event that a table does not list leaves that state as it is."""

    SAW_VALID = auto()
    SAW_SUSPENDED = auto()  #: a look has found it invalid, and it is not lost
    CHECK_RAISED = auto()  #: ``check()`` has raised outside a ``with`` block
    SHOWED_INTEREST = auto()  #: it has called ``wait_valid()``, entered the handle's block, or re-entered
    STOPS_AT_SUSPENSION = auto()  #: it has ``on_lost``, is a leader or ``dlm run``, or requests the name again
    EXEMPTED = auto()  #: the lock is persistent, or tooz or ``dlm run`` watches it


class Attention(IntEnum):
    """Whether the program may have forgotten the lock."""

    ATTENDED = 0
    #: The last look has found it suspended. It still returns, but the library frees it if the program
    #: drops the handle (``on_drop``), requests the name again (``keeping/verdicts.py``), or ignores its return
    #: (``is_forgotten``). Its work is unfinished, so its value block becomes invalid.
    UNATTENDED = auto()
    EXEMPT = auto()


#: Why the library must not give up a lock that is stored and unattended. An enumeration would slow the import.
#:
#: - ``call``: ``wait_valid()`` has found it suspended, or a re-entry is checking it.
#: - ``block``: an inner block of a reentrant lock. Its end is certain, so no look ends it.
#: - ``acquire``: an inner ``acquire`` has succeeded since the last invalid look, so its work has not stopped. It
#:   ends with its ``release``, or with the next invalid look, after which the program may never release it.
ActiveUse = Literal["call", "block", "acquire"]


class Interest(IntEnum):
    """Whether a lock without a session is worth resuming after its time has run out. If not, it is lost then."""

    WANTED = 0
    WRITTEN_OFF = auto()  #: the program has had ``LockLost``, and has no block that would release the lock
    NEVER = auto()


S = TypeVar("S", bound=IntEnum)


def _complete(states: type[S], changes: Mapping[Event, Mapping[S, S]]) -> dict[Event, dict[S, S]]:
    """Add the transitions that change nothing, so that a lookup needs no call."""
    return {event: {state: changes.get(event, {}).get(state, state) for state in states} for event in Event}


ATTENTION = _complete(Attention, {
    Event.SAW_SUSPENDED: {Attention.ATTENDED: Attention.UNATTENDED},
    Event.SAW_VALID: {Attention.UNATTENDED: Attention.ATTENDED},
    Event.EXEMPTED: dict.fromkeys(Attention, Attention.EXEMPT),
})  # fmt: skip
INTEREST = _complete(Interest, {
    Event.CHECK_RAISED: {Interest.WANTED: Interest.WRITTEN_OFF},
    Event.SHOWED_INTEREST: {Interest.WRITTEN_OFF: Interest.WANTED},
    Event.SAW_VALID: {Interest.WRITTEN_OFF: Interest.WANTED},
    Event.STOPS_AT_SUSPENSION: dict.fromkeys(Interest, Interest.NEVER),
})  # fmt: skip


def is_wanted(interest: Interest, is_dropped: bool, relied_on: bool, was_told: bool) -> bool:
    """True if the program has a use for the lock after a suspension, even if it has not stored the handle."""
    return (relied_on and not was_told) if is_dropped else interest is Interest.WANTED


def is_ignored(is_valid: bool, is_in_use: bool) -> bool:
    """True if the time runs after which an unattended lock is forgotten. Otherwise that time starts again.

    ``is_in_use``: the program waits for the lock or converts it, or is in its block, whose end will release it.
    """
    return is_valid and not is_in_use


def is_forgotten(since: int, now: int) -> bool:
    """True if the library releases a lock that has been ignored since that time; 0 if it is not ignored."""
    return since != 0 and now >= since + FORGOTTEN_AFTER_US


class DropStep(IntEnum):
    """What the library does when the program drops a handle that it has not released."""

    RELEASE = auto()
    GIVE_UP = auto()  #: forget it, and free it if there is a ``reason_to_give_up``
    HOLD = auto()  #: the program may mean to hold the lock until it exits, so it only gets a warning


def on_drop(releases_dropped: bool, relied_on: bool, was_told: bool, attention: Attention) -> DropStep:
    """``releases_dropped``: the client has the option ``dropped="release"``."""
    if releases_dropped:
        return DropStep.RELEASE
    return (
        DropStep.HOLD if relied_on and not was_told and attention is not Attention.UNATTENDED else DropStep.GIVE_UP
    )


def reason_to_give_up(lapse: str, attention: Attention, is_lost: bool, over: str | None) -> str:
    """After ``DropStep.GIVE_UP``: return the reason for the loss; empty if nothing is to be freed.

    ``lapse`` is why a previous session has lost it, if the program has not seen it valid since its late RESUME.
    """
    return lapse or ((over or FORGOTTEN) if attention is Attention.UNATTENDED and not is_lost else "")
