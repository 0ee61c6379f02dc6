"""One time budget for all membership states: when suspects are failed, and which members must not be.

A ring may make no progress for ``Timing.token``, in whatever states. Then the suspects are failed. Shorter stalls
add up to a *debt*, with the same limit. For about a lease the timeouts of Gather fail no member, because JOINs do
not show who is at fault. A node that was paused itself allows the other members a whole budget again.
"""

from __future__ import annotations

from collections.abc import Mapping, Set
from functools import cached_property
from typing import NamedTuple

from vsync.ring.engine_state import EngineState
from vsync.ring.membership import connectivity
from vsync.ring.roll_call.state import RollCall
from vsync.ring.roll_call.times import CLEARLY_SLOWER, LEASE_PARTS, MANY_MISSED, OUTLIER, OUTLIER_LAG, Pace, pace_of
from vsync.ring.states import OPERATIONAL
from vsync.types.views import Member
from vsync.wire.call_frame import Call, Grade, Symptom
from vsync.wire.membership_frames import Join

FORGIVENESS = 20  #: a debt shrinks by this part of the time that passes


def fresh_since(e: EngineState) -> int:
    """Return the time before which reports are out of date."""
    return e.now - pace_of(e.timing).fresh


def is_stalled(e: EngineState) -> bool:
    """True if the roll call applies, and the ring has made no progress for longer than an idle ring does."""
    needs_no_token = e.ring.alone and e.state is OPERATIONAL
    return bool(e.roll.weights) and not needs_no_token and e.now - e.roll.progress_at >= e.timing.token_retransmit


def majority(e: EngineState) -> set[Member]:
    """Return the members of the ring that can still be in the next one, if they are a majority."""
    if not e.roll.weights:
        return set()
    members = e.gathering.candidates() & e.ring.member_set
    moved_on = _moved_on(e)
    members -= e.peers.removed(members) | moved_on.keys()
    has_successor = any(report.is_primary for report in moved_on.values())
    return members if e.roll.is_majority(_nodes(members)) and not has_successor else set()


def protected(e: EngineState) -> set[Member]:
    """Return the members that no timeout of Gather may fail now."""
    roll = e.roll
    if not roll.weights or roll.futile_calls >= pace_of(e.timing).allowed:
        return set()
    waited, patience = e.now - roll.progress_at, pace_of(e.timing).patience
    is_patient = waited < patience or (waited < patience + e.timing.token and _majority_is_returning(e))
    members = majority(e) if is_patient else set()
    present = _nodes(members) - _silent(e)
    newcomers = _answering(e) & _nodes(e.gathering.candidates() - e.ring.member_set)
    depends_on_newcomers = not roll.is_majority(present) and roll.is_majority(present | newcomers)
    return set() if depends_on_newcomers else members


def awaited(e: EngineState) -> set[Member]:
    """Return the members that this node waits for because it has just returned from a pause.

    If a majority was paused, the other members have reported it as silent, and may have formed a ring without it.
    That makes them look like the faulty ones, although only the pause has stalled the ring. So neither a timeout
    nor a verdict fails them, unless the primary ring has been replaced or has lost its majority.
    """
    if e.now >= e.roll.waits_until or any(report.is_primary for report in _moved_on(e).values()):
        return set()
    members = e.gathering.candidates() & e.ring.member_set
    return members if e.roll.is_majority(_nodes(members)) else set()


def predates_return(e: EngineState, join: Join) -> bool:
    """True if the sender of this JOIN has given up on a majority that is now returning.

    The sender forms a ring without a quorum, and then merges. Believing its JOIN would fail it instead.
    """
    if not join.failed or is_outvoted(e, join):
        return False
    is_failed_with_majority = e.me in join.failed and _majority_is_returning(e) and protected(e)
    return bool(join.failed & awaited(e) or is_failed_with_majority)


def distrusts(e: EngineState, sender: Member, join: Join) -> bool:
    """True if a JOIN fails protected members, and its sender is a suspect or is left without a majority."""
    members = protected(e) if join.failed - e.gathering.failed else set()
    if not members & join.failed or not _hears_majority(e):
        return False
    has_majority = e.roll.is_majority(_nodes(join.proc - join.failed))
    return not has_majority or sender.node in _evidence(e, _nodes(members)).verdict().suspects


def is_outvoted(e: EngineState, join: Join) -> bool:
    """True if the sender of a JOIN that fails this node has a majority without it."""
    return e.roll.is_majority(_nodes(join.proc - join.failed))


def speaks_for_majority(e: EngineState, sender: Member) -> bool:
    """True if this node is outside the primary ring, and the sender is a member that takes part in a roll call."""
    report = e.roll.reports(fresh_since(e)).get(sender.node)
    return report is not None and report.is_primary and not majority(e)


def awaits_verdict(e: EngineState) -> bool:
    """True while it is too early to fail a member that misses a packet: the sender may be at fault."""
    return bool(protected(e)) and e.now < _deadline(e) + pace_of(e.timing).window


def awaits_stragglers(e: EngineState) -> bool:
    """True while a merge after a long outage waits for more paths to resume. A majority would evict the rest."""
    g = e.gathering
    is_incomplete_merge = e.roll.cut_off_from - g.proc and g.candidates() - e.ring.member_set
    if not is_incomplete_merge or g.intervals >= pace_of(e.timing).straggler_joins:
        return False
    reports = e.roll.reports(e.now - e.timing.token - e.timing.consensus).values()
    primary_ring_exists = any(report.is_primary and e.me.node not in report.members for report in reports)
    return not primary_ring_exists


def postponed_to(e: EngineState) -> int:
    """Return until when to wait for a view change that is slow but still moving."""
    roll, g = e.roll, e.gathering
    is_under_way = e.forming is not None or g.agreed >= g.candidates() or roll.moved_at > roll.stalled_since
    if not roll.attendances or not is_under_way:
        return 0
    return min(roll.moved_at + e.timing.consensus, roll.stalled_since + pace_of(e.timing).patience)


def leave_ring(e: EngineState) -> None:
    """A view change begins. A ring of one node has no token that would have shown its progress."""
    if e.roll.weights and e.ring.alone:
        e.roll.progress_at = e.roll.renewed_at = e.now


def note_failures(e: EngineState) -> None:
    """If another node was failed, give the remaining ones half of what is left of the lease."""
    roll, timing = e.roll, e.timing
    if roll.weights and len(e.gathering.failed) > roll.failed:
        roll.failed = len(e.gathering.failed)
        left = roll.renewed_at + timing.lease - e.now
        roll.extended_to = e.now + (min(left // LEASE_PARTS, timing.token) if left > 0 else timing.token)


def note_pause(e: EngineState, now: int) -> None:
    """This node was paused from ``e.now`` until ``now``. It waits for the members of a primary ring for one budget.

    Until the ring has worked again, further pauses only interrupt that wait. If each of them started it again,
    nodes that are paused frequently would never exclude a dead member.
    """
    roll = e.roll
    if not roll.weights:
        return
    has_worked_since_last_pause = roll.progress_at >= roll.waits_until - e.timing.token
    if has_worked_since_last_pause:
        roll.waits_until = now + e.timing.token
    elif e.now < roll.waits_until:
        roll.waits_until += now - e.now


def charge(e: EngineState, own_pause: int) -> None:
    """One call interval has passed. If the ring is stalled, add it to the debts of the suspects.

    While no majority answers, the whole network may be down. Its paths resume one by one, and the later the longer
    it was down. So no node is blamed for as long again.
    """
    roll, pace = e.roll, pace_of(e.timing)
    if not roll.weights:
        return
    if own_pause > pace.window:
        _add_debt(e, e.me.node, own_pause - pace.window)
    is_isolated = not _hears_majority(e)
    is_futile = is_isolated and (not is_stalled(e) or _exchanges_joins_with_majority(e))
    roll.futile_calls = roll.futile_calls + 1 if is_futile else 0
    if is_isolated:
        roll.excused = min(roll.excused + 1, pace.max_excused)
    elif roll.excused:
        roll.excused -= 1
    elif members := majority(e):
        verdict = _evidence(e, _nodes(members)).verdict()
        _note_suspects(e, verdict)
        for node in verdict.suspects:
            if _waits_for(e, node):
                _add_debt(e, node, pace.interval)


def excuse_outage(e: EngineState, node: int) -> None:
    """A node was failed for its first silence. Cancel its debt, unless that was the reason.

    One outage says nothing about the host, but would leave it only half a budget when it has to catch up.
    """
    if _debt(e, node) < e.timing.token:
        e.roll.standings[node].debt_ends = 0


def overdue(e: EngineState) -> set[Member]:
    """Return the nodes to fail now."""
    members = _nodes(majority(e)) if e.roll.attendances and not e.roll.excused else set()
    if not members:
        return set()
    roll, pace, evidence = e.roll, pace_of(e.timing), _evidence(e, members)
    lease_left = roll.renewed_at + e.timing.lease - e.now
    is_urgent = 0 < lease_left < pace.urgent  # once the lease has expired, haste saves no lock
    verdict = evidence.verdict(is_urgent)
    _note_suspects(e, verdict)
    grades_may_be_stale = _moved_within(e, pace.interval) and not is_urgent
    if e.me.node in verdict.suspects or grades_may_be_stale:
        return set()
    # If all hosts are equally slow, failing one of them does not help.
    usual_debt = OUTLIER * roll.typical({node: _debt(e, node) for node in members})
    nodes = {node for node in verdict.suspects if _keeps_stalling(e, node, usual_debt)}
    # A view change that is still moving would only have to start again.
    is_moving = _moved_within(e, pace.step)
    is_spent = e.now >= _deadline(e) and is_stalled(e)
    if is_spent and not verdict.suspects:
        verdict = _last_resort(e, members)
        _note_suspects(e, verdict)
        nodes = set(verdict.suspects)
    elif is_spent:
        long_gone = {node for node in verdict.suspects if _is_long(e, evidence.silence(node))}
        slowest = {node for node in verdict.suspects if _debt(e, node) >= usual_debt and evidence.stands_out(node)}
        if long_gone or verdict.symptom is Symptom.PATH:
            nodes |= long_gone or verdict.suspects
        elif is_urgent or not is_moving:
            nodes |= slowest
    return {member for member in e.gathering.candidates() if member.node in nodes}


def _last_resort(e: EngineState, members: Set[int]) -> Verdict:
    """Return whom to fail if the budget is spent and the members alone show no suspect."""
    moved_on = _nodes(_moved_on(e).keys() - e.gathering.failed)
    if moved_on and e.roll.is_majority(members & _answering(e) | {e.me.node}):
        return Verdict(frozenset(moved_on))
    outside = _answering(e) - e.ring.by_node.keys()
    silent = _evidence(e, members | outside).silent() if outside else frozenset()
    replaceable = {node for node in silent & members if _is_long(e, e.roll.grades.get(node, Grade()).silence)}
    if replaceable and e.me.node not in silent:
        return Verdict(frozenset(replaceable))
    has_consensus = e.agreement.members == e.gathering.candidates()
    is_stuck = has_consensus and e.roll.called_at - e.roll.moved_at >= pace_of(e.timing).stuck
    newcomers = _nodes(e.gathering.candidates() - e.ring.member_set)
    if is_stuck and all(node not in e.roll.grades or node in _answering(e) for node in members):
        # No call shows every fault, but the ring has worked without the newcomers.
        failed_before = {node for node in newcomers & e.roll.standings.keys() if e.roll.standings[node].points}
        return Verdict(frozenset(failed_before or newcomers), Symptom.VIEW_CHANGE)
    return Verdict()


def _moved_within(e: EngineState, span: int) -> bool:
    """True if the view change has advanced at any node during this time."""
    return e.roll.moved_at > max(e.roll.stalled_since, e.now - span)


def _is_long(e: EngineState, silence: int) -> bool:
    """True if a slow disk or a busy host does not explain a silence of this many intervals."""
    pace = pace_of(e.timing)
    return silence * pace.interval >= pace.long_silence


def _keeps_stalling(e: EngineState, suspect: int, usual_debt: int) -> bool:
    """True if the ring waits for this suspect again, and the stalls add up to the budget."""
    standing, grade = e.roll.standings.get(suspect), e.roll.grades.get(suspect, Grade())
    excess = _debt(e, suspect) - usual_debt
    if standing is None or excess <= 0 or not grade.silence or not _waits_for(e, suspect):
        return False
    is_suspect_for_budget = e.now - standing.suspected_since >= pace_of(e.timing).suspicion
    is_silent_now = grade.silence > 1  # the answer to the last call may still be in flight
    misses_most_calls = grade.missed >= MANY_MISSED and is_silent_now
    return excess >= e.timing.token or (is_suspect_for_budget and misses_most_calls)


def _waits_for(e: EngineState, suspect: int) -> bool:
    """True if the ring is stalled, or if both the token and the last answer of this suspect are late."""
    token_is_late = bool(e.late_since) or e.state is not OPERATIONAL
    return is_stalled(e) or (token_is_late and e.roll.grades.get(suspect, Grade()).silence > 0)


def _deadline(e: EngineState) -> int:
    """Return when the budget is spent. After a slow rotation it is shorter, because the lease is older."""
    roll, timing = e.roll, e.timing
    return max(min(roll.progress_at, roll.renewed_at + timing.token_retransmit) + timing.token, roll.extended_to)


def _evidence(e: EngineState, voters: Set[int]) -> Evidence:
    grades = {node: report.grades for node, report in e.roll.reports(fresh_since(e)).items()}
    grades[e.me.node] = e.roll.grades
    nodes = _nodes(e.gathering.candidates()) & e.roll.standings.keys() | voters
    return Evidence(e.roll, pace_of(e.timing), nodes, voters, grades)


def _moved_on(e: EngineState) -> dict[Member, Call]:
    """Return the members that have installed a newer ring without this node."""
    return {
        e.ring.by_node[node]: report
        for node, report in e.roll.reports(0).items()
        if node in e.ring.by_node and report.ring_seq > e.ring.id.seq and e.me.node not in report.members
    }


def _silent(e: EngineState) -> set[int]:
    allowed = pace_of(e.timing).allowed
    return {node for node, grade in e.roll.grades.items() if grade.silence >= allowed}


def _answering(e: EngineState) -> set[int]:
    return {node for node, attendance in e.roll.attendances.items() if attendance.newest} - _silent(e)


def _hears_majority(e: EngineState) -> bool:
    """True unless so many nodes fail to answer in time that the others are no majority."""
    members = _nodes(e.ring.member_set - e.gathering.failed)
    return e.roll.is_majority((members - _silent(e)) | (_answering(e) - e.ring.by_node.keys()))


def _majority_is_returning(e: EngineState) -> bool:
    """True if no majority was answering, and now one is heard again.

    Its frames count before the next call shows them in the grades. Otherwise a timeout could fail some of the
    returning nodes and keep the others, and the nodes that are failed would be a majority against this one.
    """
    roll, since = e.roll, e.now - pace_of(e.timing).join_gap
    heard = {
        node for node in e.ring.by_node.keys() & roll.standings.keys() if roll.standings[node].heard_at > since
    }
    return bool(roll.excused) and (_hears_majority(e) or roll.is_majority(heard | {e.me.node}))


def _exchanges_joins_with_majority(e: EngineState) -> bool:
    since, standings = e.now - pace_of(e.timing).join_gap, e.roll.standings
    hearing = {member.node for member, (_, heard) in e.gathering.rows.items() if e.me in heard}
    heard = {node for node in hearing & standings.keys() if standings[node].heard_at > since}
    return e.roll.is_majority(heard | {e.me.node})


def _note_suspects(e: EngineState, verdict: Verdict) -> None:
    for node in verdict.suspects & e.roll.standings.keys():
        stalls_commit = verdict.symptom is Symptom.SILENT and node in _nodes(e.agreement.members)
        standing = e.roll.standings[node]
        if standing.suspected_at < fresh_since(e):
            standing.suspected_since = e.now
        standing.suspected_at, standing.symptom = e.now, Symptom.VIEW_CHANGE if stalls_commit else verdict.symptom


def _debt(e: EngineState, node: int) -> int:
    standing = e.roll.standings.get(node)
    return max(0, standing.debt_ends - e.now) // FORGIVENESS if standing else 0


def _add_debt(e: EngineState, node: int, span: int) -> None:
    if standing := e.roll.standings.get(node):
        standing.debt_ends = e.now + FORGIVENESS * min(_debt(e, node) + span, pace_of(e.timing).max_debt)


def _nodes(members: Set[Member]) -> set[int]:
    return {member.node for member in members}


# -- verdict ---------------------------------------------------------------------------------------------------
# Name the suspects, given the grades that the nodes give each other.
#
# A bad grade shows a bad *path*, and not which end is at fault. But healthy nodes have good paths to each other. So
# while a majority is healthy, a node that has no good paths to a majority is certainly sick, and no complaint of a
# sick node can make a healthy one look like that. Only a path that is bad by itself is decided by node ids.

PERFECT = Grade()
NOISE = 2  #: a difference in lag below this says nothing


class Verdict(NamedTuple):
    """The nodes that hold up the ring. The others are a majority."""

    suspects: frozenset[int] = frozenset()
    symptom: Symptom = Symptom.SILENT


class Evidence:
    """The paths between ``nodes``. Only the votes of ``voters`` count. ``grades`` are by caller and called node."""

    def __init__(
        self,
        roll: RollCall,
        pace: Pace,
        nodes: Set[int],
        voters: Set[int],
        grades: Mapping[int, Mapping[int, Grade]],
    ) -> None:
        self._roll, self._pace, self._nodes, self._voters = roll, pace, nodes, voters
        self._heard = grades.keys() & voters
        self._paths: dict[tuple[int, int], Grade] = {}
        for caller in grades.keys() & nodes:
            for called, grade in grades[caller].items():
                if called in nodes and called != caller:
                    worse = Grade(*map(max, grade, self._path(caller, called)))
                    self._paths[caller, called] = self._paths[called, caller] = worse

    def verdict(self, is_urgent: bool = False) -> Verdict:
        """Return the suspects. If it ``is_urgent``, the slowest node is one even though it answers in time."""
        if silent := self.silent():
            return Verdict(silent, Symptom.SILENT)
        if unreliable := self._unreliable(is_urgent):
            return Verdict(unreliable, Symptom.LOSSY)
        return Verdict(self._ends_of_broken_paths(), Symptom.PATH)

    def silent(self) -> frozenset[int]:
        """Return the nodes that have no working paths to a majority now."""
        ends = {node for (node, _), grade in self._paths.items() if grade.silence >= self._pace.allowed}
        return self._if_dispensable({node for node in ends if self.silence(node) >= self._pace.allowed})

    def silence(self, node: int) -> int:
        """Return for how many intervals a node has had no working paths to a majority."""
        return self._roll.typical({voter: self._path(node, voter).silence for voter in self._voters})

    def stands_out(self, node: int) -> bool:
        """True if this node has recently been at least three times as slow as the majority."""
        return self._lag(node) >= self._unusual_lag

    @cached_property
    def _unusual_lag(self) -> int:
        return OUTLIER_LAG * self._roll.typical({voter: self._lag(voter) for voter in self._voters})

    def _lag(self, node: int) -> int:
        return self._roll.typical({voter: self._path(node, voter).lag for voter in self._voters})

    def _unreliable(self, is_urgent: bool) -> frozenset[int]:
        """Return the end of the worst path whose other paths are clearly worse than those of the other end."""
        allowed = self._pace.allowed
        bad = [(g.silence >= allowed, g.lag, ends) for ends, g in self._paths.items() if g.missed or is_urgent]
        if not bad:
            return frozenset()
        (better_lag, _), (worse_lag, worse) = sorted((self._lag(node), node) for node in max(bad)[2])
        is_clear = worse_lag >= CLEARLY_SLOWER * better_lag + NOISE and self.stands_out(worse)
        return self._if_dispensable({worse} if is_clear else set())

    def _ends_of_broken_paths(self) -> frozenset[int]:
        """Return the nodes outside the largest group without a broken path. Voters stay rather than newcomers."""
        broken = {ends for ends, g in self._paths.items() if self._is_broken(g)}
        if not broken:
            return frozenset()
        members = {Member(node, 0) for node in self._nodes}
        rows = {a: (0, frozenset(b for b in members if (a.node, b.node) not in broken)) for a in members}
        voters = connectivity.largest_clique((m for m in members if m.node in self._voters), rows)
        staying = connectivity.clique(min(voters), members, rows, voters)
        return self._if_dispensable({member.node for member in members - staying})

    def _is_broken(self, path: Grade) -> bool:
        is_unusually_lossy = path.missed >= MANY_MISSED and path.lag >= self._unusual_lag
        return path.silence >= self._pace.lasting or is_unusually_lossy

    def _if_dispensable(self, suspects: Set[int]) -> frozenset[int]:
        # A path that nobody has measured looks perfect, so only nodes that are heard can form the majority.
        return frozenset(suspects if self._roll.is_majority(self._heard - suspects) else ())

    def _path(self, a: int, b: int) -> Grade:
        return self._paths.get((a, b), PERFECT)
