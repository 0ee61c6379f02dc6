"""The verdict of the trial notices each kind of violation, and excuses only what the manual allows."""

import io

import pytest

from tests.trial.records import (
    COUNTER,
    DICTIONARY,
    GREEDY,
    ONCE,
    OPERATOR,
    PERIOD_S,
    REMOTE,
    UNCONTENDED,
    Record,
    new_records,
)
from tests.trial.verdict import CALMING_S, FULL_CRASH, HANG_S, OUTAGE, RESTART, STALL, Verdict

HOSTS = {"a": "a", "old": "a", "b": "b", "far": REMOTE}  #: by program


def operator(event, **details):
    return Record(0, OPERATOR, "", event, details)


def judged(*records, now=0):
    verdict = Verdict(print)
    for name, host in HOSTS.items():
        verdict.add(operator("started", name=name, host=host, is_old=name == "old", tasks=["turns"]))
    for record in records:
        verdict.add(record)
    verdict.check(now)
    verdict.check(now)  # must report nothing twice
    return verdict


def valid(program, task, fence, *times):
    return [Record(time, program, task, "valid", {"fence": fence, "before": time}) for time in times]


def error(program, task, kind, text=""):
    return Record(1, program, task, "error", {"kind": kind, "text": text})


def run(program, period):
    return [
        Record(1, program, "job", "run", {"period": period}),
        Record(2, program, "job", "offered", {"period": period, "has_run": True}),
    ]


def read(values, before, generation="first"):
    return Record(9, "b", DICTIONARY, "read", {"values": values, "before": before, "generation": generation})


@pytest.mark.parametrize(("task", "kind"), [("turns", "two holders"), ("leader", "two leaders")])
def test_an_overlap_is_a_violation_even_on_a_failed_host(task, kind):
    first = operator("disturbed", hosts=["a"], cause="killed"), *valid("a", task, 1, 1, 3)
    assert judged(*first, *valid("b", task, 2, 4)).violations == {}
    assert judged(*first, *valid("b", task, 2, 2)).violations == {kind: 1}
    assert judged(*first, *valid("b", task, 1, 4)).violations == {"fencing token": 1}


@pytest.mark.parametrize(
    ("program", "node", "kept", "cause", "is_excused"),
    [
        ("a", "a", False, "killed", True),
        ("a", "a", False, RESTART, False),
        ("b", "b", False, "killed", False),
        ("far", "a", False, "killed", True),
        ("far", "a", True, "killed", False),
        ("far", "b", False, "killed", False),
    ],
)
def test_only_a_failure_of_its_own_node_excuses_a_loss(program, node, kept, cause, is_excused):
    fault = operator("disturbed", hosts=["a"], cause=cause)
    loss = Record(1, program, "turns", "invalid", {"reason": "lease", "node": node, "kept": kept})
    verdict = judged(fault, loss)
    assert (verdict.excused.total(), verdict.violations["needless loss"]) == (is_excused, not is_excused)
    assert judged(fault, operator("recovered"), loss).violations == {"needless loss": 1}


@pytest.mark.parametrize(
    ("program", "node", "kept", "reason", "is_excused"),
    [
        ("a", "a", False, "evicted", True),
        ("b", "b", False, "lease", True),
        ("b", "b", False, "evicted", False),
        ("far", "b", False, "daemon_gone", True),
        ("far", "a", True, "lease", False),
        ("far", "b", True, "moved", False),
    ],
)
def test_a_stalled_majority_excuses_no_eviction_of_others_and_no_kept_lock(program, node, kept, reason, is_excused):
    loss = Record(1, program, "turns", "invalid", {"reason": reason, "node": node, "kept": kept})
    verdict = judged(operator("disturbed", hosts=["c", "a", "d"], cause=STALL), loss)
    assert (verdict.excused.total(), verdict.violations["needless loss"]) == (is_excused, not is_excused)


@pytest.mark.parametrize("program", HOSTS)
def test_a_restart_of_all_nodes_excuses_nothing(program):
    loss = Record(1, program, "turns", "invalid", {"reason": "lease", "node": "a", "kept": False})
    restart = operator("disturbed", hosts=["a", "b"], cause=RESTART)
    verdict = judged(restart, loss, error(program, "turns", "NotConnected"))
    assert verdict.violations == {"needless loss": 1, "unexpected error": 1}


@pytest.mark.parametrize(
    ("program", "kind", "cause", "is_excused"),
    [
        ("old", "NotConnected", RESTART, False),
        ("a", "NotConnected", RESTART, False),
        ("a", "NotConnected", "killed", True),
        ("b", "NotConnected", "killed", False),
        ("a", "StateLost", "killed", False),
        ("b", "LockSuspended", "killed", False),
        ("b", "LockSuspended", STALL, True),
        ("b", "LockLost", STALL, False),
    ],
)
def test_an_exception_needs_an_excuse(program, kind, cause, is_excused):
    verdict = judged(operator("disturbed", hosts=["a"], cause=cause), error(program, DICTIONARY, kind))
    assert verdict.violations == ({} if is_excused else {"unexpected error": 1})


@pytest.mark.parametrize("cause", ["killed", STALL, OUTAGE])
@pytest.mark.parametrize(("reason", "violations"), [("lease", {}), ("evicted", {"loss without a rival": 1})])
def test_a_failure_may_only_suspend_a_lock_without_a_rival(cause, reason, violations):
    invalid = Record(1, "a", f"{UNCONTENDED}-a", "invalid", {"reason": reason, "node": "a", "kept": False})
    assert judged(operator("disturbed", hosts=["a"], cause=cause), invalid).violations == violations


@pytest.mark.parametrize("cause", [OUTAGE, FULL_CRASH])
def test_progress_is_due_again_when_the_daemons_start_after_an_outage(cause):
    down = operator("created"), operator("disturbed", hosts=["a", "b"], cause=cause)
    start = Record(3 * PERIOD_S, OPERATOR, "", "starting", {})
    assert judged(*down, now=start.time).violations == {}
    assert judged(*down, start, now=start.time + HANG_S).violations == {}
    assert judged(*down, start, now=start.time + 4 * PERIOD_S).violations == {"hang": 2, "skipped period": 1}


def test_a_restart_does_not_excuse_a_write_with_an_unknown_outcome():
    restart, unknown = operator("disturbed", hosts=["a"], cause=RESTART), ("NotConnected", "whether it was applied")
    assert judged(restart, error("a", DICTIONARY, *unknown)).violations == {"unexpected error": 1}


def test_each_program_and_some_leader_must_make_progress():
    turns = [valid(name, "turns", time, time)[0] for time, name in enumerate(HOSTS, 2)]
    leader, now = valid("b", "leader", 1, 2), HANG_S + 1
    assert judged(*turns, *leader, now=now).violations == {}
    assert judged(*turns, now=now).violations == {"hang": 1}
    assert judged(*turns[1:], *leader, now=now).violations == {"hang": 1}
    assert judged(*turns[1:], *leader).idle_since(1) == [("a", "turns")]
    assert judged(operator("killed", name="a"), *turns[1:], *leader, now=now).violations == {}


def test_a_job_may_run_again_only_after_an_interruption():
    (begin, end), again = run("a", 1), run("b", 1)
    assert judged(begin, operator("killed", name="a"), *again).violations == {}
    assert judged(begin, end, again[0]).violations == {"doubled period": 1}
    assert judged(begin, again[0], end, again[1]).violations == {"doubled period": 1}


def test_a_period_without_a_run_is_a_violation():
    records, now = [operator("created"), *run("a", 1), *run("a", 3)], 5 * PERIOD_S
    assert judged(*records, now=now).violations["skipped period"] == 1
    assert judged(*records, *run("b", 2), now=now).violations["skipped period"] == 0


def test_a_read_must_see_the_writes_that_were_confirmed_before_it_began():
    write = Record(5, "a", DICTIONARY, "written", {"value": 7})
    assert judged(write, read({"a": 6}, 4), read({"a": 7}, 6)).violations == {}
    assert judged(write, read({"a": 6}, 6)).violations == {"lost write": 1}
    assert judged(write, read({}, 6)).violations == {"lost write": 1}
    assert judged(read({}, 1), read({}, 2, "second")).violations == {"lost state": 1}


CRASH = operator("disturbed", hosts=["a", "b"], cause=FULL_CRASH)


def test_a_crash_of_all_nodes_and_of_the_writer_excuses_no_loss_in_a_dictionary():
    before = read({}, 1), Record(5, "a", DICTIONARY, "written", {"value": 7}), CRASH, operator("killed", name="a")
    assert judged(*before, read({"a": 7}, 6)).violations == {}
    assert judged(*before, read({}, 6, "second")).violations == {"lost write": 1, "lost state": 1}
    assert judged(*before, error("b", DICTIONARY, "StateLost")).violations == {"unexpected error": 1}


@pytest.mark.parametrize("program", HOSTS)
@pytest.mark.parametrize("task", ["turns", f"{UNCONTENDED}-a"])
def test_a_crash_of_all_nodes_excuses_every_lost_lock(program, task):
    loss = Record(1, program, task, "invalid", {"reason": "table_lost", "node": "a", "kept": True})
    assert judged(CRASH, loss).violations == {}
    assert judged(CRASH, operator("recovered"), loss).violations.total() == 1


@pytest.mark.parametrize("cause", ["killed", RESTART, STALL, OUTAGE, FULL_CRASH])
def test_no_fault_excuses_a_deadlock_because_each_thread_has_only_one_lock(cause):
    fault = operator("disturbed", hosts=["a", "b"], cause=cause)
    deadlocks = [error(program, "turns", "Deadlock") for program in HOSTS]
    assert judged(fault, *deadlocks).violations == {"unexpected error": len(HOSTS)}


def test_a_crash_of_all_nodes_excuses_no_second_run():
    first, second, later = (Record(1, "a", ONCE, "began", {"period": period}) for period in (1, 1, 2))
    assert judged(first, CRASH, later).violations == {}
    assert judged(first, CRASH, second).violations == {"repeated job": 1}
    assert judged(*run("a", 1), CRASH, run("b", 1)[0]).violations == {"doubled period": 1}


@pytest.mark.parametrize(
    ("value", "before", "violations"),
    [(8, 6, {}), (6, 4, {}), (6, 6, {"lost addition": 1}), (7, 4, {"repeated number": 1})],
)
def test_an_addition_exceeds_all_that_were_confirmed_before_it_began(value, before, violations):
    first = Record(5, "a", COUNTER, "added", {"value": 7, "before": 3})
    second = Record(9, "old", COUNTER, "added", {"value": value, "before": before})
    assert judged(first, CRASH, second).violations == violations


BURST = (
    operator("started", name="greedy-old", host="a", is_old=True, tasks=[GREEDY]),
    operator("started", name="greedy-new", host=REMOTE, is_old=False, tasks=[GREEDY]),
    operator("bursting"),
)
CALMING = Record(10, OPERATOR, "", "calming", {})


def tally(library, time, grants, timeouts):
    return Record(time, f"greedy-{library}", GREEDY, "tally", {"grants": grants, "timeouts": timeouts})


OVERLOADED = tally("old", 1, 1, 0), tally("new", 1, 1, 9)


@pytest.mark.parametrize("program", [*HOSTS, "greedy-old", "greedy-new"])
@pytest.mark.parametrize("restart", [(), (operator("disturbed", hosts=["a"], cause=RESTART),)])
def test_a_burst_excuses_no_loss_and_no_exception(program, restart):
    loss = Record(1, program, "turns", "invalid", {"reason": "lease", "node": "a", "kept": False})
    errors = [error(program, "turns", kind) for kind in ("LockTimeout", "LockLost", "NotConnected")]
    assert judged(*BURST, *restart, loss, *errors).violations == {"needless loss": 1, "unexpected error": 3}


def test_a_burst_excuses_no_hang_of_other_programs():
    greedy = tally("old", HANG_S, 0, 9), tally("new", HANG_S, 1, 9)
    assert judged(*BURST, *greedy, now=HANG_S + 1).violations == {"hang": len(HOSTS) + 1}  # and the leader
    assert judged(*BURST, greedy[0], now=HANG_S + 1).violations == {"hang": len(HOSTS) + 2}


def test_the_locks_of_the_greedy_program_must_not_overlap():
    first, second = valid("greedy-old", f"{GREEDY}-0", 1, 1, 3), valid("greedy-new", f"{GREEDY}-0", 2, 2)
    assert judged(*BURST, *first, *second).violations == {"two holders": 1}


@pytest.mark.parametrize(
    ("old", "new", "violations"),
    [
        ((10, 0), (10, 80), {}),
        ((0, 0), (10, 90), {"hang": 1}),
        ((10, 0), (0, 90), {"hang": 1}),
        ((30, 0), (30, 40), {"no overload": 1}),
    ],
)
def test_a_burst_must_overload_the_cluster_and_still_get_locks(old, new, violations):
    assert judged(*BURST, tally("old", 1, *old), tally("new", 1, *new), CALMING).violations == violations


def test_each_burst_is_judged_by_itself():
    first = *BURST, *OVERLOADED, CALMING
    assert judged(*first, operator("bursting"), tally("new", 11, 0, 9), CALMING).violations == {"hang": 2}


def test_the_greedy_program_must_recover_when_it_calms_down():
    burst, due = (*BURST, *OVERLOADED, CALMING), CALMING.time + CALMING_S
    assert judged(*burst, tally("new", due, 1, 9), tally("new", due + 1, 9, 0)).violations == {}
    assert judged(*burst, tally("new", due + 1, 9, 1)).violations == {"timeout while calm": 1}
    assert judged(*BURST[:2], tally("new", 1, 9, 1)).violations == {"timeout while calm": 1}
    assert ("greedy-new", GREEDY) in judged(*burst, tally("new", due, 0, 9)).idle_since(CALMING.time)


def test_additions_and_writes_of_the_greedy_program_may_time_out_only_in_a_burst():
    def stored(time):
        return Record(time, "greedy-new", GREEDY, "stored", {"confirmed": {"write": 50}, "timeouts": 1})

    burst = *BURST, *OVERLOADED, stored(2), CALMING
    assert (judged(*burst).violations, judged(*burst).counts["writes in greedy bursts"]) == ({}, 50)
    assert judged(*burst, stored(CALMING.time + CALMING_S + 1)).violations == {"timeout while calm": 1}


def test_an_incomplete_record_is_left_for_the_next_read():
    file = io.BytesIO(b'[0, "operator", "", "recovered", {}]\n[1, "oper')
    assert list(new_records(file)) == [operator("recovered")]
    assert file.read() == b'[1, "oper'
