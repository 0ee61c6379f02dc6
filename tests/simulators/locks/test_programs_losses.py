"""The rules HELD and RETURN accept what docs/guarantees.md allows, and nothing else."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from dlm.recipes.counter import CounterBase
from tests.dlm.keeping import FOREVER, KEEP_S, LEASE_S, KeepStage
from tests.lab.locks.programs.excuses import EXCUSES
from tests.lab.locks.programs.lasting import Counting, Holding, Rival
from tests.lab.locks.programs.losses import LossRules
from tests.lab.mutant import FIRST
from tests.mutation import fails_with, reverted
from vsync.testing.evs_views import Violation

GUARANTEES = Path(__file__).parents[3] / "docs/guarantees.md"


class JudgedStage(KeepStage):
    def __init__(self, planned=False):
        super().__init__()
        self.rules = LossRules(self.programs, planned)
        self.cluster.add(self.rules)

    def excuses(self):
        """Return those that were needed by the time when every handle could have run out."""
        self.cluster.advance(KEEP_S + 2 * LEASE_S)
        return {what.removeprefix("loss: ") for what in self.programs.met if what.startswith("loss: ")}


#: The rows that have no excuse of their own: they give the times for a more general row, or the swarm omits them.
OTHER_ROWS = (
    *("A local program's daemon crashes", "A remote program's daemon crashes", "The cluster has no quorum"),
    *("All daemons restart gracefully", "All daemons crash"),
    *("The node closes the session", "The lock of an `AsyncClient`", "A kept lock is resumed from a table"),
)


def test_the_excuses_are_exactly_the_sentences_of_the_guarantees():
    section = GUARANTEES.read_text().split("\n### When a lock can be lost")[1].split("\n### ")[0]
    cells = re.findall(r"(?m)^\| (.*?) \| (.*?) \|", re.sub(r"\[([^]]*)\]\([^)]*\)", r"\1", section))
    losses = {row: text.split(". ") for row, text in cells if re.search("lost|suspended|invalid", text)}

    def row_of(beginning):
        (row,) = (row for row in losses if row.startswith(beginning))
        return row

    assert [excuse.name for excuse in EXCUSES if excuse.sentence not in losses[row_of(excuse.row)]] == []
    assert {*(row_of(excuse.row) for excuse in EXCUSES), *map(row_of, OTHER_ROWS)} == losses.keys()


def break_it(stage, holder, name="r"):
    operator = stage.program(2)
    stage.begin(operator, lambda: operator.client.break_lock(name))


def break_another_lock_of_a_slow_reader(stage, holder):
    stage.call(holder, lambda: holder.client.acquire("other"))
    stage.locks.lockers[1].sessions[holder.sessions[0]].reads_marks = False
    holder.lag = holder.longest_lag = FOREVER
    break_it(stage, holder, "other")


def restart_all(stage, holder):
    stage.crash(1, 2, 3)
    stage.start(1, 2, 3)


def stop_during_a_stall(stage, holder):
    holder.stop(round(3e6 * LEASE_S))
    stage.stop(1)


def set_the_clock_back(stage, holder):
    holder._ahead -= FOREVER // 1000


def hold_another_lock_for_too_long(stage, holder):
    stage.call(holder, lambda: holder.client.acquire("other", max_hold=LEASE_S))
    holder.beliefs[-1].limit = round(1e6 * LEASE_S)


def report_a_damaged_table(stage, holder):
    stage.rules.incidents.table_damaged = True
    holder.beliefs[0].held._record._lose("diverged")


def request_again_after_a_late_resume(stage, holder):
    held = holder.beliefs[0].held
    stage.crash(1)
    stage.until(lambda: not held.valid, 2 * KEEP_S)
    stage.start(1)
    stage.until(lambda: holder.beliefs[0].revived_at)
    stage.call(holder, lambda: holder.client.acquire("r"))


#: By excuse: whether the holder is remote, its argument ``keep``, and what happens.
CAUSES = {
    "closed": (False, None, lambda stage, holder: stage.call(holder, holder.client.close)),
    "hold limit": (False, None, hold_another_lock_for_too_long),
    "taken": (True, True, break_it),
    "loss not confirmed": (False, None, break_another_lock_of_a_slow_reader),
    "table lost": (False, True, restart_all),
    "keep time over": (False, True, lambda stage, holder: stage.crash(1)),
    "given up": (False, True, request_again_after_a_late_resume),
    "node failed": (False, None, lambda stage, holder: stage.crash(1)),
    "no lease": (False, None, lambda stage, holder: stage.crash(2, 3)),
    "remote program silent": (True, False, lambda stage, holder: holder.cut_off()),
    "not keepable": (False, False, lambda stage, holder: stage.stop(1)),
    "stop disturbed": (False, None, stop_during_a_stall),
    "clock fell behind": (False, None, set_the_clock_back),
    "table damaged": (False, None, report_a_damaged_table),
}


def excuses_for(cause, planned=False):
    stage, (remote, keep, happen) = JudgedStage(planned), CAUSES[cause]
    if cause == "given up":
        stage.call(operator := stage.program(2), lambda: operator.client.set_space("default", answer="stable"))
    holder, _ = stage.holder(remote=remote, keep=keep)
    happen(stage, holder)
    return stage.excuses()


@pytest.mark.parametrize("cause", [excuse.name for excuse in EXCUSES])
@pytest.mark.long(except_every=3)
def test_a_loss_gets_the_excuse_of_its_cause(cause):
    assert cause in excuses_for(cause)


def test_nothing_is_excused_among_planned_operations():
    with pytest.raises(Violation, match="HELD"):
        excuses_for("keep time over", planned=True)


@pytest.mark.parametrize("keep", [None, True])
def test_the_crash_of_another_node_excuses_no_loss(keep):
    stage = JudgedStage()
    _, held = stage.holder(remote=False, keep=keep)
    stage.crash(2)
    held._record._lose("evicted")
    with pytest.raises(Violation, match="HELD"):
        stage.excuses()


def test_a_short_stall_is_no_excuse_for_the_loss_of_a_kept_lock():
    stage = JudgedStage()
    stage.holder(remote=False)
    stage.rules.incidents.is_short_stall = True
    stage.crash(1)
    with pytest.raises(Violation, match="HELD"):
        stage.excuses()


def test_a_healthy_majority_has_no_excuse_for_a_suspension():
    stage = JudgedStage()
    stage.holder(remote=False, keep=None)
    stage.rules.incidents.healthy_since = lambda node: 0
    stage.crash(2, 3)
    with pytest.raises(Violation, match="HELD"):
        stage.excuses()


@pytest.mark.parametrize("crashes", [False, True])
def test_a_quick_restart_excuses_no_loss(crashes):
    stage = JudgedStage()
    stage.holder(remote=False, keep=crashes or None)
    (stage.crash if crashes else stage.stop)(1)
    stage.start(1)
    assert not stage.excuses()


@pytest.mark.parametrize("leads", [False, True], ids=["release", "resign"])
def test_the_release_of_a_kept_lock_must_return_without_a_quorum(leads):
    stage = JudgedStage()
    program = stage.program(1)
    program.client._connection.keep = True
    stage.programs.running[program].append(task := Holding(program, b"r", leads))
    stage.call(program, task._take)
    stage.crash(2, 3)
    release = stage.begin(program, lambda: task._give_up(task.held[0]))
    stage.cluster.advance(KEEP_S + 5 * LEASE_S)
    assert release.ended()


def test_the_releases_at_the_end_of_a_run_hide_no_break_that_hangs():
    stage = JudgedStage()
    holder, rival = Holding(stage.program(1), b"r"), Rival(stage.program(2), b"r", breaks=True)
    holder.program.client._connection.keep = True
    stage.programs.running[holder.program].append(holder)
    stage.call(holder.program, holder._take)
    holder.call = ""
    stage.programs.add_task(rival)
    stage.until(lambda: stage.programs.breaking)
    stage.programs.settle(stage.cluster)
    stage.cluster.settle(within=LEASE_S)
    assert stage.programs.met["broken"] == 1


@fails_with(reverted(CounterBase._add_without_lock, FIRST, "return 1"), raises=Violation)
def test_a_counter_must_rise():
    stage = JudgedStage()
    task = Counting(stage.program(1), b"c")
    for _ in range(2):
        stage.call(task.program, task._act)
    assert stage.programs.met["counter"] == 2
