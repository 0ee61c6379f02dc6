"""Send and answer calls.

While the ring is stalled, all its nodes call each other. Members also call a node that waits to return. A call and
its answer each fill a packet and pass through an event loop. So one test shows cuts, delay, loss, ports that drop
large packets, pauses and hung disks. A healthy ring sends no calls.
"""

from __future__ import annotations

from vsync.ring.engine_state import EngineState
from vsync.ring.outputs import Send
from vsync.ring.roll_call import probation, time_budget
from vsync.ring.roll_call.state import Attendance
from vsync.ring.roll_call.times import pace_of
from vsync.ring.states import CALL_TIMER, OPERATIONAL
from vsync.types.views import Member
from vsync.wire.call_frame import Call, Symptom, encode_call
from vsync.wire.frames import FrameType

ETHERNET, JUMBO = 1500, 9000  #: bytes of a packet on the network
ENCAPSULATION = 128  #: the most that the ring adds to the payload of a packet
RECOVERY_VISITS = 5  #: of the token count as steps; a token that only circles after that is no progress
PARDONED = "an operator has ended it"


def watch(e: EngineState) -> None:
    """Set the timer for the moment at which the ring counts as stalled."""
    needs_no_token = e.ring.alone and e.state is OPERATIONAL
    if e.roll.weights and not needs_no_token:
        due = e.roll.progress_at + e.timing.token_retransmit
        e.timers.setdefault(CALL_TIMER, due if due > e.now else e.now + pace_of(e.timing).interval)


def start(e: EngineState) -> None:
    """Send the first call now, unless calls are being sent already."""
    if not e.roll.attendances:
        e.timers.pop(CALL_TIMER, None)
        on_timer(e)


def on_timer(e: EngineState) -> None:
    """Judge the answers so far, and send the next call."""
    roll, pace = e.roll, pace_of(e.timing)
    roll.number += 1
    grades = {node: each.grade(roll.number, pace.allowed) for node, each in roll.attendances.items()}
    roll.grades = {node: grade for node, grade in grades.items() if grade.lag}
    if time_budget.is_stalled(e):
        _note_stall(e, frozenset())
    steps_before, roll.steps = roll.steps, _steps(e)
    if roll.steps > steps_before and roll.attendances:
        roll.moved_at = e.now
    due = roll.called_at + pace.interval if roll.attendances else roll.progress_at + e.timing.token_retransmit
    time_budget.charge(e, own_pause=e.now - due if time_budget.is_stalled(e) else 0)
    probation.on_interval(e)
    nodes = sorted(_to_call(e).intersection(roll.asked_for.union(roll.standings), e.others()))
    roll.attendances = {node: roll.attendances.get(node) or Attendance(roll.number) for node in nodes}
    roll.grades = {node: grade for node, grade in roll.grades.items() if node in roll.attendances}
    roll.called_at = e.now
    if nodes:
        e.counters["roll_calls_tx"] += 1
        e.output(Send(tuple(nodes), _frame(e, roll.number, is_answer=False)))
        e.timers[CALL_TIMER] = e.now + pace.interval
    else:
        roll.excused = roll.futile_calls = 0
        watch(e)


def on_call(e: EngineState, sender: Member, call: Call) -> None:
    """Answer a call, or count an answer."""
    roll = e.roll
    standing = roll.standings.get(sender.node)
    if standing is None or sender.node == e.me.node:
        return
    is_candidate = sender in e.gathering.proc and sender not in e.gathering.failed
    last = standing.report if standing.report and standing.reported_at > e.now - e.timing.token else call
    if is_candidate and (call.ring_seq, call.steps) > (last.ring_seq, last.steps):
        roll.moved_at = e.now
    standing.report, standing.reported_at = call, e.now
    if e.me.node in call.objections:
        roll.objected_at = e.now
    is_being_readmitted = e.now - roll.objected_at < e.timing.consensus
    if call.is_primary and (call.is_stalled or is_being_readmitted):
        e.backoff.pop(sender, None)  # the members decide when this node returns, and may need it at any moment
    for node in sorted(call.pardons) if sender in e.ring.member_set else ():
        probation.forgive(e, node, PARDONED)
    if call.is_answer:
        _count_answer(e, sender.node, call.number)
        return
    e.send(sender.node, _frame(e, call.number, is_answer=True))
    if call.is_stalled and (is_candidate or not roll.weights):
        _note_stall(e, call.members)
        start(e)


def pardon(e: EngineState, node: int) -> None:
    """An operator ends the probation of a node. The calls of the next token timeout tell the other members."""
    if e.roll.weights and node in e.roll.standings:
        probation.forgive(e, node, PARDONED)
        e.roll.standings[node].pardon_ends = e.now + e.timing.token
        start(e)


def _count_answer(e: EngineState, node: int, number: int) -> None:
    roll = e.roll
    attendance, standing = roll.attendances.get(node), roll.standings[node]
    if roll.number - number >= pace_of(e.timing).allowed:
        if standing.symptom in (Symptom.SILENT, Symptom.LOSSY, Symptom.DEAF):
            standing.symptom = Symptom.SLOW
    elif attendance is not None and attendance.first <= number <= roll.number:
        attendance.note_answer(number, roll.number)


def _note_stall(e: EngineState, members: frozenset[int]) -> None:
    roll = e.roll
    if not _stall_continues(e):
        roll.stalled_since = roll.moved_at = e.now
        roll.asked_for = frozenset()
    roll.stalled_at = e.now
    roll.asked_for |= members.intersection(e.others())


def _stall_continues(e: EngineState) -> bool:
    return bool(e.roll.stalled_at) and e.now - e.roll.stalled_at < pace_of(e.timing).stall_gap


def _to_call(e: EngineState) -> set[int]:
    roll, waiting = e.roll, probation.waiting(e)
    candidates = {member.node for member in e.gathering.candidates()}
    if _stall_continues(e):
        return waiting | candidates | (set() if roll.weights else roll.asked_for)
    # A lossy or starved host stalls the ring again soon, so the evidence against it is kept up to date.
    may_stall_again = e.now - roll.stalled_at < pace_of(e.timing).aftermath and candidates & roll.grades.keys()
    if may_stall_again or _pardons(e):
        return waiting | candidates
    reports = roll.reports(time_budget.fresh_since(e))
    asked = set(waiting)
    for node in waiting - probation.objections(e).keys():  # one member's objection is enough
        objectors = [other for other in sorted(candidates & reports.keys()) if node in reports[other].objections]
        asked.update(objectors[:1] or candidates)
    return asked


def _pardons(e: EngineState) -> frozenset[int]:
    return frozenset(node for node, standing in e.roll.standings.items() if e.now < standing.pardon_ends)


def _steps(e: EngineState) -> int:
    """Return a number that grows with each hop of a commit token, and with each packet of Recovery."""
    steps = e.counters.get("memb_commit_token_tx", 0)
    return steps + e.forming.ring.aru + min(e.forming.ring.visits, RECOVERY_VISITS) if e.forming else steps


def _frame(e: EngineState, number: int, is_answer: bool) -> bytes:
    call = Call(
        e.info,
        number,
        e.ring.id.seq,
        _steps(e),
        frozenset(e.ring.by_node),
        _pardons(e),
        e.roll.grades,
        probation.objections(e),
        is_primary=bool(e.roll.weights),
        is_stalled=time_budget.is_stalled(e),
        is_answer=is_answer,
    )
    packet = e.config.packet_bytes + ENCAPSULATION
    return encode_call(e.headers[FrameType.CALL], call, packet if packet <= JUMBO else ETHERNET)
