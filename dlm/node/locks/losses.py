"""The node's account of lost locks, for its log, its metrics and ``vsync check``.

A lock is lost if it ends while its program relies on it. A kept lock outlives its session and its node, so it is
lost only when it is broken, expires, or is missing from a new table. A lock with only a ticket counts like an
ordinary one, with one exception: after the cluster has continued without its node, the program has the keep time to
resume it. The table cannot count such locks, because it also expires those of dead hosts. A counted lock may
therefore still be resumed, and the log then names it as ``suspended``.

Two kinds of loss have no node left that could report them: a parked lock belongs to no node, and a node that stops
takes its counters with it. Every member reports those, and one member adds them to its metric.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from itertools import islice

from dlm.node.locks.handles import Handle, Session, Sessions
from dlm.protocol.modes import NONE
from dlm.protocol.restart_limits import OVERDUE_US
from dlm.table.copies.schedule import Stage
from dlm.table.copies.table_copy import Replica
from dlm.table.effects import Expired
from dlm.table.messages import split_key
from dlm.types.names import name_text
from vsync.helpers.lately import LATELY_US

LOST = "dlm.locks_lost"
ABANDONED = "dlm.locks_abandoned"  #: The node cannot tell whether the program has exited, so these are not counted.
NAMES_PER_LINE = 10
PROGRAMS_PER_CAUSE = 5  #: Further programs share one line.
COLLECT_US = 100_000  #: A line waits this long for more losses.
PAUSE_US = 5_000_000  #: The least time between two groups of lines.
REMEMBERED_ENDS = 4096

#: The causes include the codes of ``Service.interrupted``.
CAUSES = {
    "silent": "the remote program stalled or was cut off",
    "disconnected": "the remote program exited or its connection broke",
    "no_lease": "the remote program left while the node had no lease",
    "slow": "the program did not read from its connection",
    "protocol": "the program sent an invalid frame",
    "revoked": "the program's client key was revoked",
    "behind": "the node did not know which client keys are valid",
    "policy": "the quorum policy allows no remote clients",
    "stopped": "the daemon was stopped",
    "evicted": "the cluster continued without this node",
    "diverged": "the node's lock table differed from the other members' tables",
    "broken": "broken with dlm break",
    "max_hold": "the program held the lock for longer than its max_hold",
    "released": "the lockspace was released by force",
    "permission": "the program's user lost its permission for the lockspace",
    "expired": "not resumed in time",
    "table_lost": "the cluster lost its lock table",
}

Program = tuple[int, str]  #: process id and name


@dataclass(slots=True)
class _Line:
    count: int = 0
    keys: list[bytes] = field(default_factory=list)


class RecentLosses:
    """Counts losses by cause, and forgets a cause when it has not occurred for five minutes."""

    def __init__(self) -> None:
        self.last_at = 0
        self._by_cause: dict[str, tuple[int, int]] = {}  # the count, and the time of the last loss

    def add(self, why: str, count: int, now: int) -> None:
        """Count more losses."""
        before, at = self._by_cause.get(why, (0, now))
        self._by_cause[why] = count + (before if now - at < LATELY_US else 0), now
        self.last_at = now

    def counts(self, now: int) -> Counter[str]:
        """Return the number of losses for each cause."""
        return Counter({why: count for why, (count, at) in self._by_cause.items() if now - at < LATELY_US})


@dataclass(slots=True)
class _Suspended:
    """Locks of one session that count as lost unless they are resumed."""

    session: Session
    cause: str
    keys: dict[int, bytes] = field(default_factory=dict)  #: by handle number


class Losses:
    """The losses that one node knows of."""

    def __init__(self, replica: Replica, sessions: Sessions) -> None:
        self._replica = replica
        self._sessions = sessions
        self.total = 0  #: Each lost lock is in the total of one node.
        self.in_stop = 0  #: The goodbye hands these to the other members.
        self.here = RecentLosses()  #: of this node's clients
        self.elsewhere = RecentLosses()  #: parked locks, and those of nodes that have stopped
        self.taken: Iterable[tuple[int, int]] = ()  #: handles that are broken or purged, but still in their session
        self.log_at = 0  #: when ``write_log`` is due; 0 if no line waits and no lock is suspended
        #: By session: the locks with only a ticket that the node's membership has taken with it.
        self._suspended: dict[int, _Suspended] = {}
        self._suspended_until = 0
        self._quiet_until = 0
        self._lines: dict[tuple[str, str], dict[Program | None, _Line]] = {}  # by cause and explanation
        self._ends: dict[Program, tuple[str, int]] = {}  # why its locks were parked, and until when they may be
        self._lost_with_table: set[tuple[int, int]] = set()  # pid and number of counted locks with only a ticket
        replica.schedule.add(Stage.EVENT, self, "log_at", lambda: self.log_at, self._write_if_due, quiet=True)

    # -- clients of this node

    def add(self, handle: Handle, cause: str) -> None:
        """Note the loss of one lock."""
        self._add(self._sessions[handle.session], cause, 1, [handle.key])

    def add_all(self, prefix: bytes, reason: str) -> None:
        """Note that the locks of one lockspace, or all, are about to end. ``reason``: a cause, or ``leaving``."""
        taken: dict[int, set[int]] = {}
        for number, h in self.taken:
            taken.setdefault(number, set()).add(h)
        cause = "stopped" if reason == "leaving" else reason
        for number, session in sorted(self._sessions.items()):
            uncounted = taken.get(number, set())
            if session.tickets and cause in ("evicted", "diverged"):
                uncounted = uncounted | self._suspend(session, cause, uncounted)
            self._add_held(session, prefix, cause, uncounted)
        if cause == "table_lost":
            self._lost_with_table = {(each.who.pid, h) for each in self._sessions.values() for h in each.tickets}

    def _suspend(self, session: Session, cause: str, taken: set[int]) -> set[int]:
        """Put off counting the locks of a session that have only a ticket, and return their numbers."""
        handles = [session.handles.peek(h) or session.handles.get(h) for h in sorted(session.tickets - taken)]
        held = [each for each in handles if each is not None and each.mode != NONE and not each.ending]
        suspended = self._suspended.setdefault(session.handles.session, _Suspended(session, cause))
        suspended.keys |= {each.h: each.key for each in held}
        self._suspended_until = self._replica.lease.all_over(self._replica.now) + self._replica.keep.at_most
        self.log_at = self.log_at or self._suspended_until
        return {each.h for each in held}

    def resumed(self, handle: Handle) -> None:
        """A RESUME has succeeded."""
        if (suspended := self._suspended.get(handle.session)) is not None:
            suspended.keys.pop(handle.h, None)

    def session_ends(self, number: int, code: str) -> None:
        """Note the end of a session. ``code`` is that of ``Service.interrupted``; it is empty after a close."""
        session = self._sessions.get(number)
        if session is None or not session.handles:
            return
        remote_without_lease = session.is_remote and self._replica.now >= self._replica.lease.deadline
        if remote_without_lease and code in ("", "disconnected"):
            code = "no_lease"
        if code:
            self._add_held(session, b"", code, {h for whose, h in self.taken if whose == number})

    def resume_refused(self, handle: Handle) -> None:
        """The table does not have a kept lock. Unless the table is new, the lock was released or has expired."""
        is_counted = (self._sessions[handle.session].who.pid, handle.h) in self._lost_with_table
        if (suspended := self._suspended.get(handle.session)) is not None and handle.h in suspended.keys:
            self._add(suspended.session, suspended.cause, 1, [suspended.keys.pop(handle.h)])
        elif self._replica.keep.table_was_lost(self._replica.now) and not is_counted:
            self.add(handle, "table_lost")

    def _add_held(self, session: Session, prefix: bytes, cause: str, taken: set[int]) -> None:
        """Count the locks of a session without visiting those at rest, of which there may be millions."""
        parked = set() if cause == "released" else set(session.kept)
        keeps_are_dropped = cause in ("evicted", "diverged", "table_lost") or not self._replica.open
        if parked and keeps_are_dropped:
            parked -= {handle.h for handle in session.handles.busy() if handle.keep_rid}
        if parked:
            self._remember_end(session, cause)
        count, keys = session.handles.count_held(prefix, parked | taken | session.idle(), NAMES_PER_LINE)
        if count:
            self._add(session, cause, count, keys)

    def _add(self, session: Session, cause: str, count: int, keys: Sequence[bytes]) -> None:
        why = CAUSES.get(cause, cause)
        self._collect(cause, why, (session.who.pid, session.who.name), count, keys)
        if cause == "disconnected":
            return
        self.here.add(why, count, self._replica.now)
        if cause == "stopped":
            self.in_stop += count
        else:
            self.total += count

    def _remember_end(self, session: Session, cause: str) -> None:
        replica, program = self._replica, (session.who.pid, session.who.name)
        self._ends.pop(program, None)
        self._ends[program] = cause, replica.lease.all_over(replica.now) + 2 * replica.keep.at_most + OVERDUE_US
        if len(self._ends) > REMEMBERED_ENDS:
            del self._ends[next(iter(self._ends))]

    # -- losses that every member reports

    def expired(self, lock: Expired) -> None:
        """Note the expiry of a parked lock. The node that had its session also knows why it was parked."""
        now, program, why = self._replica.now, (lock.pid, lock.program), CAUSES["expired"]
        cause, until = self._ends.get(program, ("", 0))
        if now < until:
            why += f" after {CAUSES.get(cause, cause)}"
        (self.here if now < until else self.elsewhere).add(why, 1, now)
        self._collect("expired", why, program, 1, [lock.key])
        if lock.by == self._replica.me:
            self.total += 1

    def said_goodbye(self, node: int, count: object) -> None:
        """Note how many locks the stop of another node has cost. That node's log names them."""
        replica = self._replica
        if node == replica.me:
            self.in_stop = 0  # a repeated goodbye must not count them again
        if node == replica.me or type(count) is not int or not 0 < count < 1 << 32:
            return
        why = f"the daemon of {replica.host.config.name(node)} was stopped"
        self.elsewhere.add(why, count, replica.now)
        replica.host.event(LOST, cause="stopped", why=why, count=count)
        staying = [member.node for member in replica.table.members.values() if not member.said_goodbye]
        if replica.me == min(staying, default=None):
            self.total += count

    # -- the log

    def _collect(self, cause: str, why: str, program: Program, count: int, keys: Sequence[bytes]) -> None:
        lines = self._lines.setdefault((cause, why), {})
        has_own_line = program in lines or len(lines) < PROGRAMS_PER_CAUSE
        line = lines.setdefault(program if has_own_line else None, _Line())
        line.count += count
        line.keys += keys[: NAMES_PER_LINE - len(line.keys)]
        due = max(self._replica.now + COLLECT_US, self._quiet_until)
        self.log_at = min(self.log_at or due, due)

    def _write_if_due(self, now: int) -> None:
        if self.log_at <= now:
            self.write_log()

    def write_log(self) -> None:
        """Write the lines that wait."""
        replica = self._replica
        if not replica.open:  # no program can resume its locks yet
            self._suspended_until = replica.lease.all_over(replica.now) + replica.keep.at_most
        for number in list(self._suspended) if replica.now >= self._suspended_until else ():
            if (lost := self._suspended.pop(number)).keys:
                self._add(
                    lost.session, lost.cause, len(lost.keys), list(islice(lost.keys.values(), NAMES_PER_LINE))
                )
        waiting, self._lines = self._lines, {}
        self.log_at = self._suspended_until if self._suspended else 0
        self._quiet_until = replica.now + PAUSE_US if waiting else self._quiet_until
        for (cause, why), lines in waiting.items():
            event = ABANDONED if cause == "disconnected" else LOST
            for program, line in lines.items():
                who = {"program": program[1], "pid": program[0]} if program else {"program": "(others)"}
                names = [_name(key) for key in line.keys]
                suspended = [_name(key) for key in line.keys if self._is_suspended(key, program, cause)]
                more = {"suspended": suspended} if suspended else {}
                self._replica.host.event(event, cause=cause, why=why, count=line.count, **who, locks=names, **more)

    def _is_suspended(self, key: bytes, program: Program | None, cause: str) -> bool:
        """True if a program can still resume a lock. Only the named ones are looked up, to keep the turn short."""
        waits, entry = self._replica.table.waits, self._replica.table.if_up_to_date(key)
        resource = entry.resource if entry else None
        locks = waits.overdue.suspended(resource)
        if cause == "stopped" and resource is not None:  # the table parks them only when this node has left
            locks += [lock for lock in resource.locks.values() if lock in waits.ticket_only]
        return any((lock.pid, lock.program) == program for lock in locks)


def _name(key: bytes) -> str:
    space, name = split_key(key)
    return name_text(name) if space == "default" else f"{name_text(name)} (lockspace {space})"
