"""A linearizability checker for locks: is there one order of all grants that explains what every client saw?

The specification is one lock per name: a grant is possible when no other handle has an incompatible mode, and its
fence is larger than all before. A history is good if every operation can be given one instant between its call and
its reply such that the specification allows them in that order. A handle counts from its reply until its release,
or a conversion that takes something away, is *called*; or until its client knows of its loss or its lease has
expired. The checker uses nothing but the notes of the clients.

For locks no search is needed. Fences rise from grant to grant, so they *are* the order, and it is enough to give
each grant its earliest possible instant: after the call, after the instant of the grant before, and after the end
of every earlier hold that excludes it. An end is bounded only by its call, so it can always be that early. An
earlier instant of one grant never delays a later grant, so no other choice can succeed where this one fails. The
history is bad if the earliest instant of a grant is after its reply. ``wgl`` finds the same with a search, which
takes longer (tests/simulators/locks/test_linear_random.py compares them).

===============  ============================================================================================
``invocation``   every reply, grant and notice belongs to a request, and has its mode and name
``once``         no operation has two replies
``answer``       every operation has a reply, unless its client was killed
``sequence``     a client does nothing with a lock that was not granted or was released
``time``         a client's clock does not go backwards
``end``          every grant ends: released, reported lost, or its client was killed
``revived``      a lock is not held again by the same grant after a final loss
``exclusion``    no two valid handles have incompatible modes at the same instant
``fence``        every grant, and every conversion that is not downwards, has a new fence, larger than the handle's
                 last; other conversions keep the fence
``order``        there is an instant for every grant, in the order of the fences
``progress``     without faults nobody waits longer than ``bound`` for a name that no other client uses
===============  ============================================================================================
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field

from dlm.client.session.conversion import both
from dlm.protocol.modes import COMPATIBLE, NAMES
from dlm.types.locks import Mode
from tests.lab.locks.calls import BUSY, PASSING, Handle, History, Note, Op, Problem, Result, Verb, What, read

__all__ = ["Grant", "Stretch", "Verdict", "grants_of", "judge", "judge_notes", "order_problems"]

NL = int(Mode.NL)


@dataclass(frozen=True, slots=True)
class Stretch:
    """The time in which a client relied on one mode of a handle: from ``start`` to before ``end``."""

    mode: int
    start: int
    end: int
    fence: int
    op: Op  #: the operation that began it

    def __str__(self) -> str:
        who = f"{self.op.client} op {self.op.number} at node {self.op.node}"
        what = f"{NAMES[self.mode]} fence {fence_text(self.fence)}"
        return f"{who}: {what} from {_time(self.start)} to {_time(self.end)}"


@dataclass(slots=True)
class Grant:
    """A grant or a conversion that is not downwards. It happened at an instant from ``op.called`` to
    ``op.returned``.

    ``ends``: the times at which it was reduced, each with the mode that was left; the last one is NL, unless the
    conversion ``next`` follows.
    """

    op: Op
    mode: int
    fence: int
    ends: list[tuple[int, int]] = field(default_factory=list)
    next: Grant | None = None

    def free_for(self, mode: int) -> int | None:
        """Return since when it is compatible with ``mode``; ``None`` if not before ``next``."""
        if COMPATIBLE[self.mode][mode]:
            return 0
        return next((t for t, left in self.ends if COMPATIBLE[left][mode]), None)

    def __str__(self) -> str:
        return f"{self.op}: {NAMES[self.mode]} with fence {fence_text(self.fence)}"


@dataclass(slots=True)
class Verdict:
    """The result. ``good`` if no rule is broken; the numbers are statistics."""

    problems: list[Problem] = field(default_factory=list)
    stretches: dict[tuple[str, int], list[Stretch]] = field(default_factory=dict)  #: by client and handle
    grants: int = 0
    conversions: int = 0
    refused: int = 0
    lost: int = 0
    unknown: int = 0

    @property
    def good(self) -> bool:
        """True if no rule is broken."""
        return not self.problems

    def report(self, limit: int = 20) -> str:
        """Return the first ``limit`` problems, one a line."""
        lines = [str(problem) for problem in self.problems[:limit]]
        if len(self.problems) > limit:
            lines.append(f"... and {len(self.problems) - limit} more")
        return "\n".join(lines)


def judge_notes(notes: Iterable[Note], bound_us: int = 0) -> Verdict:
    """Judge a history that is given as notes."""
    return judge(read(notes), bound_us)


def judge(history: History, bound_us: int = 0) -> Verdict:
    """Judge all locks of a history. Without faults, a wait for nobody may last ``bound_us``, or forever if 0."""
    verdict = Verdict(list(history.problems))
    names: dict[str, list[_LockHistory]] = defaultdict(list)
    for handle in history.handles:
        lock = _LockHistory(verdict, history, handle)
        names[handle.acquire.name].append(lock)
        verdict.stretches[handle.acquire.client, handle.acquire.handle] = lock.stretches
        _count(verdict, lock)
    for name in sorted(names):
        locks = names[name]
        _check_exclusion(verdict, name, [stretch for lock in locks for stretch in lock.stretches])
        grants = [grant for lock in locks for grant in lock.grants]
        _check_fences(verdict, name, grants)
        verdict.problems += order_problems(name, grants)
        if bound_us:
            _Waits(verdict, history, locks, bound_us).check()
    return verdict


def grants_of(history: History, name: str) -> list[Grant]:
    """Return all grants of a name, to judge their order by other means."""
    locks = [_LockHistory(Verdict(), history, each) for each in history.handles if each.acquire.name == name]
    return [grant for lock in locks for grant in lock.grants]


def _count(verdict: Verdict, lock: _LockHistory) -> None:
    acquire = lock.handle.acquire
    verdict.grants += acquire.result is Result.OK
    verdict.refused += acquire.result is Result.NO
    verdict.unknown += acquire.result is Result.UNKNOWN
    verdict.conversions += sum(each.result is Result.OK for each in lock.handle.converts)
    release = lock.handle.release
    verdict.lost += lock.lost is not None or (release is not None and release.result is Result.NO)


# -- one handle --------------------------------------------------------------------------------------------------


class _LockHistory:
    """The history of one lock: when its client relied on which mode, and the grants that this needs."""

    def __init__(self, verdict: Verdict, history: History, handle: Handle) -> None:
        self.handle = handle
        self.stretches: list[Stretch] = []
        self.grants: list[Grant] = []
        self.lost: Note | None = None  #: the first notice of a final loss
        self.over = history.end  #: when the lock had certainly ended
        self._verdict = verdict
        self._history = history
        self._seen = self._deadline = 0
        self._fence_known = True
        self._mode = NL
        acquire = handle.acquire
        if acquire.result is Result.OK and acquire.returned is not None:
            self._granted(acquire, acquire.returned)
        elif acquire.returned is not None:
            self.over = acquire.returned
        else:
            self.over = history.deaths.get(acquire.client, history.end)

    def _granted(self, acquire: Op, at: int) -> None:
        self._mode = _number(acquire.mode)
        # A client may be stopped between its grant and its note, so that the lease has expired by then.
        self._seen, self._deadline = min(at, acquire.deadline), acquire.deadline
        self._require_fence(acquire)
        self.grants.append(Grant(acquire, self._mode, acquire.fence))
        end = self._find_end()
        self._rely(acquire, self._mode, at, end, acquire.fence)
        for convert in self.handle.converts:
            self._convert(convert, end)
        self.grants[-1].ends.append((end, NL))

    def _rely(self, op: Op, mode: int, start: int, end: int, fence: int) -> None:
        """The client relies on ``mode`` from ``start`` until ``end``, or until the next call of this method."""
        if self.stretches:
            last = self.stretches[-1]
            self.stretches[-1] = Stretch(last.mode, last.start, min(last.end, start), last.fence, last.op)
        self.stretches.append(Stretch(mode, start, end, fence, op))

    # -- its end

    def _find_end(self) -> int:
        """Return until when the client could rely on the lock: the call of its release, or its loss."""
        lost: Note | None = None  # since when it is lost, the last time
        for note in self.handle.notices:
            if self.lost is not None:
                self._after_loss(note)
            elif note.what is What.LOST:
                self._deadline = max(self._deadline, note.deadline)
                lost = lost or note
                self.lost = None if note.reason in PASSING else note
            else:  # its expired lease was renewed: the hold has continued
                self._seen, self._deadline, lost = note.t, max(self._deadline, note.deadline), None
        release = self.handle.release
        if release is None:
            return self._end_without_release(lost)
        self.over = release.called if release.returned is None else release.returned
        if release.result is Result.OK and self.lost is not None:
            self._add("revived", f"{release}: it was lost ({self.lost.reason}) at {_time(self.lost.t)}")
        held = release.result is Result.OK or (release.result is Result.UNKNOWN and lost is None)
        if held and self.lost is None:  # if a lease had expired, it was renewed by then
            return release.called
        return self._end_by_loss(release.called if lost is None else lost.t)

    def _end_without_release(self, lost: Note | None) -> int:
        acquire = self.handle.acquire
        if lost is not None:
            self.over = lost.t
        elif acquire.client in self._history.deaths:
            self.over = self._history.deaths[acquire.client]
            return self._seen
        if self.lost is None and acquire.client not in self._history.deaths:
            self._add("end", f"{acquire}: was neither released nor reported lost")
        return self._seen if lost is None else self._end_by_loss(lost.t)

    def _end_by_loss(self, noticed: int) -> int:
        """Return the earliest time at which a lock can have been lost whose loss was noticed at ``noticed``."""
        acquire = self.handle.acquire
        began = acquire.returned or 0
        release = self.handle.release
        reason = self.lost.reason if self.lost is not None else release.reason if release is not None else ""
        if reason in GIVEN_UP:
            return self._seen
        if reason in TAKEN:
            return self._end_by_taking(noticed)
        if any(began - LEAVE_US <= t <= noticed for t in self._history.leaves.get(acquire.node, ())):
            return self._seen  # a node that leaves ends leases before their deadline
        return max(self._seen, min(noticed, self._deadline))

    def _end_by_taking(self, noticed: int) -> int:
        """A client that runs confirms such a loss before it notes it. A stopped one has the lock for its lease."""
        acquire = self.handle.acquire
        seen = [note.deadline for note in self.handle.notices if note.what is What.SEEN]
        deadline = max([acquire.deadline, *seen])
        stops = self._history.stops.get(acquire.client, ())
        ends = [min(until, deadline) for since, until in stops if self._seen <= since and until <= noticed]
        return max([self._seen, *ends[:1]])

    def _after_loss(self, note: Note) -> None:
        assert self.lost is not None
        if note.what is What.SEEN:
            text = f"is valid at {_time(note.t)}, but was lost ({self.lost.reason}) at {_time(self.lost.t)}"
            self._add("revived", f"{self.handle.acquire}: {text}")

    # -- conversions

    def _convert(self, op: Op, end: int) -> None:
        old, new = self._mode, _number(op.mode)
        down = both(Mode(old), Mode(new)) == new
        if op.called >= end and op.result is not Result.OK:
            return
        if op.result is Result.NO:
            return  # the old mode stayed
        grant = self.grants[-1]
        if op.result is Result.UNKNOWN:
            self._fence_known = False
            self._smaller(op, int(both(Mode(old), Mode(new))), end)
        elif down:
            if self._fence_known and op.fence != grant.fence:
                text = f"a conversion downwards changed the fence {fence_text(grant.fence)}"
                self._add("fence", f"{op}: {text} to {fence_text(op.fence)}")
            self._smaller(op, new, end)
        else:
            self._larger(op, old, new, end)

    def _smaller(self, op: Op, new: int, end: int) -> None:
        self._mode = new
        self.grants[-1].ends.append((min(op.called, end), new))
        if op.called < end:
            self._rely(op, new, op.called, end, self.grants[-1].fence)

    def _larger(self, op: Op, old: int, new: int, end: int) -> None:
        assert op.returned is not None
        before = self.grants[-1]
        self._require_fence(op)
        if op.fence <= before.fence:
            text = f"has fence {fence_text(op.fence)} after {fence_text(before.fence)}"
            self._add("fence", f"{op}: a conversion that is not downwards {text}")
        grant = Grant(op, new, op.fence)
        before.next = grant
        self.grants.append(grant)
        self._mode, self._fence_known = new, True
        if op.called < end:
            self._rely(op, int(both(Mode(old), Mode(new))), op.called, end, before.fence)
        if op.returned < end:
            self._rely(op, new, op.returned, end, op.fence)

    def _require_fence(self, op: Op) -> None:
        if op.fence <= 0:
            self._add("fence", f"{op}: it has no fence")

    def _add(self, rule: str, text: str) -> None:
        self._verdict.problems.append(Problem(rule, text))


GIVEN_UP = ("space_closed", "purged")  #: reasons of a loss that the client itself has asked for
TAKEN = ("broken", "released")  #: reasons of a loss that an operator has asked for
LEAVE_US = 1_000_000  #: a node that is stopped cleanly may grant locks for so long

# -- one name ----------------------------------------------------------------------------------------------------


def _check_exclusion(verdict: Verdict, name: str, stretches: list[Stretch]) -> None:
    """Check the rule ``exclusion`` for one name."""
    under_way: list[Stretch] = []
    for stretch in sorted(stretches, key=lambda each: (each.start, each.fence)):
        if stretch.start >= stretch.end or stretch.mode == NL:
            continue
        under_way = [other for other in under_way if other.end > stretch.start]
        for other in under_way:
            same = (other.op.client, other.op.handle) == (stretch.op.client, stretch.op.handle)
            if not same and not COMPATIBLE[other.mode][stretch.mode]:
                shared = (min(other.end, stretch.end) - stretch.start) / 1000
                text = f"{name} is held twice for {shared:.3f} ms: {other}; {stretch}"
                verdict.problems.append(Problem("exclusion", text))
        under_way.append(stretch)


def _check_fences(verdict: Verdict, name: str, grants: list[Grant]) -> None:
    """Check that no two grants have the same fence."""
    users: dict[int, Grant] = {}
    for grant in grants:
        other = users.setdefault(grant.fence, grant)
        if other is not grant and grant.fence > 0:
            verdict.problems.append(Problem("fence", f"{name}: one fence for two grants: {other}; {grant}"))


def order_problems(name: str, grants: list[Grant]) -> list[Problem]:
    """Return the grants for which there is no instant. Without any, the history of this name is linearizable."""
    problems: list[Problem] = []
    now, last = 0, ""  # the instant of the previous grant, and this grant
    free: list[tuple[int, str]] = [(0, "")] * len(NAMES)  # by mode: since when it can be granted, and why
    blocking: dict[tuple[str, int], Grant] = {}  # grants that a conversion will replace, by that conversion
    for grant in sorted(grants, key=lambda each: (each.fence, each.op.called)):
        blocking.pop(_key(grant), None)
        returned = grant.op.returned
        assert returned is not None
        earliest, why = max((now, last), (grant.op.called, ""), free[grant.mode], key=lambda each: each[0])
        blockers = [other for other in blocking.values() if other.free_for(grant.mode) is None]
        if blockers:
            text = f"granted before the conversion of one that excludes it: {blockers[0]}"
            problems.append(Problem("order", f"{name}: {grant}; {text}"))
        elif earliest > returned:
            problems.append(Problem("order", f"{name}: {grant}; not before {_time(earliest)}, because of {why}"))
        else:
            now, last = earliest, str(grant) if earliest > now else last
        for mode in range(len(NAMES)):
            since = grant.free_for(mode)
            if since is not None and since > free[mode][0]:
                free[mode] = (since, str(grant))
        if grant.next is not None:
            blocking[_key(grant.next)] = grant
    return problems


def _key(grant: Grant) -> tuple[str, int]:
    return grant.op.client, grant.op.number


class _Waits:
    """The rule ``progress`` for one name."""

    def __init__(self, verdict: Verdict, history: History, locks: list[_LockHistory], bound: int) -> None:
        self.verdict = verdict
        self.history = history
        self.bound = bound
        self.locks = sorted(locks, key=lambda lock: lock.handle.acquire.called)
        self.calls = [lock.handle.acquire.called for lock in self.locks]

    def check(self) -> None:
        for lock in self.locks:
            for op in lock.handle.ops():
                if op.verb is Verb.RELEASE:
                    continue
                until = op.returned if op.returned is not None else lock.over
                if op.patient and until - op.called > self.bound:
                    self._wait(lock, op, op.called, until)
                elif op.result is Result.NO and op.reason == BUSY and op.verb is Verb.ACQUIRE:
                    self._wait(lock, op, op.called - self.bound - 1, until)

    def _wait(self, own: _LockHistory, op: Op, start: int, until: int) -> None:
        """Report a wait that is too long without any other client, in a time without faults."""
        for calm_from, calm_to in self.history.calm:
            begin, end = max(start, calm_from), min(until, calm_to)
            if end - begin > self.bound and self._gap(own, begin, end) > self.bound:
                text = f"waited for {(until - op.called) / 1e6:.3f} s, or was refused, though nobody else was there"
                self.verdict.problems.append(Problem("progress", f"{op}: {text}"))
                return

    def _gap(self, own: _LockHistory, begin: int, end: int) -> int:
        longest, free_since = 0, begin
        for lock in self.locks[: bisect_left(self.calls, end)]:
            if lock is own or lock.over <= begin:
                continue
            longest = max(longest, lock.handle.acquire.called - free_since)
            free_since = max(free_since, lock.over)
        return max(longest, end - free_since)


def _number(mode: str) -> int:
    return NAMES.index(mode)


def fence_text(fence: int) -> str:
    """Format a fence as its two parts: the ring's sequence number and a counter."""
    return f"{fence >> 32:x}.{fence & 0xFFFFFFFF}" if fence >> 32 else str(fence)


def _time(t: int) -> str:
    return f"{t / 1e6:.6f}"
