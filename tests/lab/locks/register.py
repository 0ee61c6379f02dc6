"""A checker for the registers that locks protect.

A register (``dlm.FencedResource``) remembers the largest fence with which a client opened it to write (``claim``)
or wrote, and refuses smaller ones. The rules, from the notes of the clients alone:

=============  ============================================================================================
``stale``      no operation is accepted with an old fence after a client opened or wrote with a newer one
``register``   the operations are linearizable (``wgl``)
``refused``    no operation is refused while its lock (PR, PW or EX) is valid
=============  ============================================================================================

Operations without a reply, of clients that were killed, may have had their effect or not.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping

from dlm.types.locks import Mode
from tests.lab.locks.calls import History, Op, Problem, Result, Verb
from tests.lab.locks.linear import Stretch, fence_text
from tests.lab.ring.wgl import NEVER, Call, Undecided, linearize

State = tuple[int, int]  #: the value, and the largest fence seen
NOBODY = "the judge"
GUARDED = frozenset({int(Mode.PR), int(Mode.PW), int(Mode.EX)})


def judge_registers(
    history: History, stretches: Mapping[tuple[str, int], list[Stretch]], final: Mapping[str, int] | None = None
) -> list[Problem]:
    """Judge all registers. ``stretches``: the valid times of locks, by client and handle; ``final``: the values at
    the end, if they are known.
    """
    names: dict[str, list[Op]] = defaultdict(list)
    for op in history.registers:
        names[op.name].append(op)
    problems: list[Problem] = []
    for name in sorted(names):
        ops = sorted(names[name], key=lambda op: op.called)
        problems += _stale(name, ops)
        problems += _valid_and_refused(name, ops, stretches)
        if final is not None:
            ops.append(_last_read(name, final.get(name, 0), history.end + 1))
        problems += _no_register(name, ops, history)
    return problems


def _last_read(name: str, value: int, t: int) -> Op:
    return Op(NOBODY, 0, Verb.READ, 0, name, "", "", t, False, t, Result.OK, NEVER, 0, value)


def _stale(name: str, ops: list[Op]) -> list[Problem]:
    """Find operations that were accepted with an old fence; ``ops`` are in the order of their calls."""
    accepted = [op for op in ops if op.result is Result.OK and op.returned is not None]
    marks = sorted((op for op in accepted if op.verb is not Verb.READ), key=lambda op: op.returned or 0)
    problems, newest, index = [], None, 0
    for op in accepted:
        while index < len(marks) and (marks[index].returned or 0) < op.called:
            if newest is None or marks[index].fence > newest.fence:
                newest = marks[index]
            index += 1
        if newest is not None and newest.fence > op.fence:
            text = f"{op} with fence {fence_text(op.fence)} was accepted after {fence_text(newest.fence)}: {newest}"
            problems.append(Problem("stale", f"{name}: {text}"))
    return problems


def _valid_and_refused(
    name: str, ops: list[Op], stretches: Mapping[tuple[str, int], list[Stretch]]
) -> list[Problem]:
    problems = []
    for op in ops:
        if op.result is not Result.NO or op.returned is None:
            continue
        for stretch in stretches.get((op.client, op.handle), ()):
            inside = stretch.start <= op.called and op.returned < stretch.end
            if inside and stretch.mode in GUARDED and stretch.fence == op.fence:
                problems.append(Problem("refused", f"{name}: {op}; its lock is valid all the while: {stretch}"))
    return problems


def _no_register(name: str, ops: list[Op], history: History) -> list[Problem]:
    calls = [_call(op, history) for op in ops if op.verb is not Verb.READ or op.result is not Result.UNKNOWN]
    try:
        found = linearize(calls, (0, 0), step)
    except Undecided as undecided:
        return [Problem("register", f"{name}: not decided, {undecided}")]
    if found.good:
        return []
    assert found.stuck is not None
    tail = "; ".join(describe(calls[index].what) for index in found.order[-4:])
    stuck = describe(calls[found.stuck].what)
    return [Problem("register", f"{name}: no order explains {stuck}. Explained until then: … {tail or 'nothing'}")]


def _call(op: Op, history: History) -> Call[Op]:
    """Return the call for the search. A client did nothing after it was killed."""
    if op.returned is not None and op.result is not Result.UNKNOWN:
        return Call(op.called, op.returned, op)
    return Call(op.called, max(op.called, history.deaths.get(op.client, NEVER)), op, optional=True)


def step(state: State, op: Op) -> State | None:
    """The specification: return the state after an operation, ``None`` if its result is not possible."""
    value, seen = state
    if op.result is Result.NO:
        return state if op.fence < seen else None
    if op.fence < seen:
        return None
    if op.verb is Verb.WRITE:
        return op.value, op.fence
    if op.result is Result.OK and op.value != value:
        return None
    return state if op.verb is Verb.READ else (value, op.fence)


def describe(op: Op) -> str:
    """Format an operation with its value and fence."""
    return f"{op} (value {op.value}, fence {fence_text(op.fence)})"
