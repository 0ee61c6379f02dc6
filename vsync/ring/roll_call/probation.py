"""When a node that has broken the ring may return.

It must first answer the calls of all members. If it keeps breaking the ring, it is also put on *probation*, which
starts again each time it stops answering. A ring that needs the node for its majority admits it immediately.
"""

from __future__ import annotations

from vsync.ring.engine_state import EngineState
from vsync.ring.roll_call import time_budget
from vsync.ring.roll_call.state import Standing
from vsync.ring.roll_call.times import OUTLIER, pace_of
from vsync.types.status.node import SickNode
from vsync.types.views import Member
from vsync.wire.call_frame import Objection, Symptom
from vsync.wire.membership_frames import Join

STALL_POINTS = 2  #: for a failure that has stalled the ring
VIEW_CHANGE_POINTS = 1  #: for one that has only cost a view change
POINTS = (4, 6)  #: for the short and the long probation
ENTRY_CALLS, ENTRY_ANSWERS = 8, 6  #: a node must answer so many of so many calls in time
LOOP_RESTARTS = 2  #: after so many restarts of a node in one view change, the ring is formed without it


def count_failures(e: EngineState, old_members: frozenset[Member]) -> None:
    """A new ring is installed. If it continues the primary one, note which nodes were failed without a goodbye."""
    roll, g = e.roll, e.gathering
    stayed = {member.node for member in old_members & e.ring.member_set}
    if not roll.is_majority(stayed):
        return
    pace = pace_of(e.timing)
    for each in roll.standings.values():
        if e.now - max(each.failed_at, each.probation_ends) > pace.forgotten:
            each.points = each.failures = 0
    failed = g.failed - e.departed - e.peers.removed(g.failed)
    for member in sorted(failed):
        standing = roll.standings.get(member.node)
        if standing is None or standing.incarnation != member.incarnation or member.node in e.ring.by_node:
            continue
        if e.now < standing.probation_ends:  # it was refused, and has not failed again
            continue
        if standing.suspected_at > roll.progress_at - pace.window:
            _note_failure(e, member.node, STALL_POINTS, standing.symptom)
        elif _keeps_restarting(e, member):
            _note_failure(e, member.node, VIEW_CHANGE_POINTS, Symptom.CRASHES)
        elif member in g.heard or member in g.rows:
            _note_failure(e, member.node, VIEW_CHANGE_POINTS, Symptom.PATH)
        elif member in old_members and e.now - standing.joined_at < pace.short_probation:
            _note_failure(e, member.node, VIEW_CHANGE_POINTS, Symptom.CRASHES)
        else:
            _note_failure(e, member.node, 0, Symptom.SILENT)


def _note_failure(e: EngineState, node: int, points: int, symptom: Symptom) -> None:
    standings = e.roll.standings
    standing = standings[node]
    if standing.is_kept_out:  # its attempt to return has failed
        points, symptom = max(points, VIEW_CHANGE_POINTS), symptom if points else standing.symptom
    standing.is_kept_out, standing.symptom, standing.failed_at = True, symptom, e.now
    if symptom is Symptom.SILENT and not standing.failures:
        time_budget.excuse_outage(e, node)
    standing.failures += 1
    standing.points += points
    # If most hosts fail about as often, they are all overloaded, and none of them is to blame.
    usual = OUTLIER * e.roll.typical({other: each.points for other, each in standings.items()})
    pace = pace_of(e.timing)
    lengths = pace.short_probation, pace.long_probation
    earned = [span for least, span in zip(POINTS, lengths, strict=True) if standing.points - usual >= least]
    if earned and points:
        standing.probation, standing.probation_ends = earned[-1], e.now + earned[-1]
        e.counters["probations"] += 1
        details = {"symptom": symptom.name.lower(), "failures": standing.failures}
        e.log("probation_started", node=node, probation_ms=earned[-1] // 1000, **details)


def end(e: EngineState, node: int, why: str) -> None:
    """End the probation of a node, if it has one."""
    standing = e.roll.standings[node]
    if standing.probation:
        standing.probation, standing.probation_ends = 0, min(standing.probation_ends, e.now)
        e.log("probation_ended", node=node, why=why)


def forgive(e: EngineState, node: int, why: str) -> None:
    """End the probation of a node, and forget its failures."""
    if standing := e.roll.standings.get(node):
        end(e, node, why)
        standing.points = standing.debt_ends = 0


def waiting(e: EngineState) -> set[int]:
    """Return the nodes that are kept out and were heard recently."""
    since = e.now - pace_of(e.timing).absence
    return {node for node, standing in _kept_out(e).items() if standing.heard_at > since}


def on_interval(e: EngineState) -> None:
    """End probations that are over, and start those of silent nodes again."""
    pace = pace_of(e.timing)
    # If the ring works although its members do not answer in time either, the calls prove nothing.
    all_are_slow = e.roll.futile_calls >= pace.allowed
    for node, standing in _kept_out(e).items():
        grade = e.roll.grades.get(node)
        silent_for = grade.silence * pace.interval if grade else 0
        if e.now >= standing.probation_ends:
            end(e, node, "it is over")
            standing.is_kept_out = not all_are_slow
        elif silent_for >= pace.long_silence and not e.roll.excused:
            standing.probation_ends = e.now + standing.probation
        is_heard_without_answers = standing.reported_at + e.timing.token < standing.heard_at < e.now - pace.interval
        if standing.symptom is Symptom.SILENT and silent_for >= e.timing.token and is_heard_without_answers:
            standing.symptom = Symptom.DEAF


def objections(e: EngineState) -> dict[int, Objection]:
    """Return the nodes that this member does not admit yet."""
    return {
        node: Objection(max(0, standing.probation_ends - e.now), standing.failures, standing.symptom)
        for node, standing in _kept_out(e).items()
        if e.now < standing.probation_ends or not _answers_well(e, node)
    }


def keeps_out(e: EngineState, node: int) -> bool:
    """True if this node must not start or disturb a view change, because a member objects or has yet to say."""
    if node not in _kept_out(e) or any(member.node == node for member in e.gathering.candidates()):
        return False
    members, reports = time_budget.majority(e), e.roll.reports(time_budget.fresh_since(e))
    others = [reports.get(member.node) for member in members - {e.me}]
    others_object = any(report is None or node in report.objections for report in others)
    return bool(members) and (node in objections(e) or others_object or time_budget.is_stalled(e))


def brought_along(e: EngineState, sender: Member, join: Join) -> set[Member]:
    """Return the nodes on probation that the JOIN of a newcomer names, because they were in its ring.

    If a member has failed or the ring is stalled, they may be needed for the majority.
    """
    g, members = e.gathering, e.ring.member_set
    on_probation = {node for node, standing in _kept_out(e).items() if e.now < standing.probation_ends}
    is_plain_merge = (
        sender not in members and not members & (g.failed | join.failed) and not time_budget.is_stalled(e)
    )
    return {member for member in join.proc - g.proc if member.node in on_probation} if is_plain_merge else set()


def in_restart_loop(e: EngineState) -> set[Member]:
    """Return the newcomers whose nodes keep restarting during this view change, if the members can do without them.

    Each new process makes the view change start again, and none is silent for long enough to become a suspect.
    A process is left out only once. Its JOINs go on naming its predecessors, so each would cost another view.
    """
    first_attempts = e.gathering.candidates() - e.ring.member_set - e.backoff.keys()
    newcomers = {member for member in first_attempts if _keeps_restarting(e, member)}
    return newcomers if newcomers and _has_heard_majority(e) else set()


def _has_heard_majority(e: EngineState) -> bool:
    """A member that has sent no JOIN may be dead, and then the ring may need the node that keeps restarting."""
    present = time_budget.majority(e) & (e.gathering.heard | {e.me})
    return bool(present) and e.roll.is_majority({member.node for member in present})


def _keeps_restarting(e: EngineState, member: Member) -> bool:
    """Planned restarts count too. They lead to no probation, because each goodbye clears the points."""
    processes = [each for each in e.gathering.failed if each.node == member.node]
    return sum(each.incarnation < member.incarnation for each in processes) >= LOOP_RESTARTS


def decides(e: EngineState, node: int) -> bool:
    """True if the calls decide when this node returns, instead of ``backoff`` and ``survey``."""
    return node in _kept_out(e)


def has_to_wait(e: EngineState) -> bool:
    """True while the primary ring keeps this node out. It would otherwise slip in with another node that starts."""
    reports = () if e.roll.weights else e.roll.reports(time_budget.fresh_since(e)).values()
    return any(report.is_primary and e.me.node in report.objections for report in reports)


def needed(e: EngineState) -> set[Member]:
    """Return the nodes that are kept out and answer, if the members are no majority without them."""
    answering = _kept_out(e).keys() & e.roll.reports(time_budget.fresh_since(e)).keys()
    if not answering or time_budget.majority(e):
        return set()
    return {Member(node, e.roll.standings[node].incarnation) for node in answering}


def sick_nodes(e: EngineState) -> list[SickNode]:
    """Return the rows for the status. A node that is simply down has none."""
    own, alive = objections(e), waiting(e)
    found = [(node, each) for node, each in own.items() if each.probation or node in alive]
    for report in e.roll.reports(time_budget.fresh_since(e)).values():
        if e.me.node not in report.members and e.me.node in report.objections and report.is_primary:
            found.append((e.me.node, report.objections[e.me.node]))
        elif report.ring_seq == e.ring.id.seq:
            found += [(node, each) for node, each in report.objections.items() if each.probation or node in alive]
    longest = dict(sorted(found))
    return [
        {"node": node, "symptom": symptom.name.lower(), "failures": failures, "probation_us": probation}
        for node, (probation, failures, symptom) in longest.items()
    ]


def _kept_out(e: EngineState) -> dict[int, Standing]:
    roll = e.roll
    return {node: each for node, each in roll.standings.items() if each.is_kept_out and node in roll.weights}


def _answers_well(e: EngineState, node: int) -> bool:
    attendance = e.roll.attendances.get(node)
    if attendance is None or e.roll.number - attendance.newest > pace_of(e.timing).allowed:
        return False
    return attendance.answers_among(ENTRY_CALLS) >= ENTRY_ANSWERS
