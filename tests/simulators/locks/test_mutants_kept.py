"""The simulator notices when one of the rules M1–M11 for kept locks is taken away.

Each story is a short run of ``tests/dlm/keep_model.py``, played by the real client. It ends well as the code is,
and breaks a rule of the simulator with its mutant.
"""

from __future__ import annotations

from collections.abc import Callable
from unittest.mock import patch

import pytest

from dlm.node.locks.parked_locks import ParkedLocks
from dlm.protocol.modes import PR
from tests.dlm.keeping import FOREVER, KEEP_S, LEASE_S, KeepStage
from tests.lab.locks.mutants import KEPT
from tests.lab.locks.programs.beliefs import would_be_valid
from tests.mutation import case_id
from vsync.testing.evs_views import Violation

Story = Callable[[KeepStage], None]
MUTANTS = {mutant.name: mutant for mutant in KEPT}
CAUGHT: list[tuple[Story, str, str]] = []  #: with the name of a mutant, and the rule that it breaks


def catches(*names: str, rule: str = "GRANT-Q2") -> Callable[[Story], Story]:
    def note(story: Story) -> Story:
        CAUGHT.extend((story, name, rule) for name in names)
        return story

    return note


@catches("KEEP is answered before all members have it")
def a_node_dies_with_a_keep_that_only_it_has(stage: KeepStage) -> None:
    stage.holder(remote=False, mode="NL", keep=None, node=2)  # so the name is shared
    holder, held = stage.holder(keep=None)
    stage.mute(1)
    stage.until(lambda: stage.kept(1))
    stage.cluster.advance(LEASE_S / 8)
    holder.goes_to = None
    stage.crash(1)
    stage.takes_over(stage.waiter(), held)


@catches("a kept lock ends with its node", "expiry waits for no keep time")
@catches("a lock with a keep time is overdue as soon as it is parked")
def a_node_dies_and_its_holder_finds_no_other(stage: KeepStage) -> None:
    _, held = stage.holder()
    waiter = stage.waiter()
    stage.crash(1)
    stage.takes_over(waiter, held)


@catches("a kept lock ends with its node", "expiry waits for no lease")
def a_node_says_goodbye_and_stays_away(stage: KeepStage) -> None:
    _, held = stage.holder(remote=False, keep=None)
    waiter = stage.waiter()
    stage.stop(1)
    assert held.kept
    stage.takes_over(waiter, held)


@catches("a kept lock ends with its session")
def a_cable_is_cut(stage: KeepStage) -> None:
    holder, held = stage.holder()
    waiter = stage.waiter()
    holder.cut_off()
    stage.takes_over(waiter, held)


@catches("the end of a former session finds a lock that has moved")
def the_end_of_a_session_is_ordered_after_the_move(stage: KeepStage) -> None:
    holder, held = stage.holder()
    waiter = stage.waiter()
    let_go = stage.delay_messages(1)
    holder.reset(goes_to=None)
    stage.until(lambda: not stage.programs.doors[1].ends)
    holder.goes_to = 2
    stage.until(lambda: stage.kept()[0].key[0] == 2)
    let_go()
    stage.outlives(held, waiter, at=2)


@catches("the parked locks of a name have one key", rule="TABLE")
def two_readers_are_parked_in_turn(stage: KeepStage) -> None:
    (first, _), (second, held) = stage.holder(mode="PR"), stage.holder(mode="PR")
    waiter = stage.waiter()
    first.cut_off()
    stage.cluster.advance(KEEP_S / 2)
    second.cut_off()
    stage.takes_over(waiter, held)


@catches("a late RESUME takes a lock from its holder in silence")
def a_resume_that_was_given_up_is_ordered_after_the_next(stage: KeepStage) -> None:
    holder, held = stage.holder()
    waiter = stage.waiter()
    let_go = stage.delay_messages(2)
    holder.reset(goes_to=2)
    stage.until(lambda: len(stage.locks.lockers[2].replica.outbox))
    holder.reset(goes_to=1)
    stage.until(lambda: stage.kept()[0].kept.move == 2)
    let_go()
    stage.outlives(held, waiter, at=1)


@catches("RESUME is answered before all members have it")
def a_node_dies_with_a_resume_that_only_it_has(stage: KeepStage) -> None:
    holder, held = stage.holder()
    waiter = stage.waiter()
    holder.reset(goes_to=None)
    stage.cluster.advance(KEEP_S / 2)
    stage.mute(2)
    holder.goes_to = 2
    stage.until(lambda: not stage.parked(2))
    stage.cluster.advance(LEASE_S / 4)
    stage.crash(2)
    stage.takes_over(waiter, held)


@catches("leases count from a place that has the lock no longer")
def a_node_is_evicted_and_returns_while_its_holder_is_stopped(stage: KeepStage) -> None:
    holder, held = stage.holder(remote=False)
    waiter = stage.waiter()
    holder.stop(FOREVER)
    stage.cluster.partition({2, 3})
    stage.until(stage.parked)
    stage.cluster.heal()
    stage.takes_over(waiter, held)


@catches("a kept handle outlives the socket that its client has closed")
def a_local_client_closes_its_socket(stage: KeepStage) -> None:
    holder, held = stage.holder(remote=False)
    waiter = stage.waiter()
    began = stage.cluster.now
    holder.reset(goes_to=None)
    stage.takes_over(waiter, held)
    assert waiter.ended_at - began < LEASE_S


@catches("a handle whose time has run out is resumed", rule="UNBROKEN")
def a_lock_expires_at_one_node_alone_and_its_holder_returns(stage: KeepStage) -> None:
    holder, held = stage.holder(mode="PR")  # the grant behind a writer would wait until all members have its end
    waiter = stage.waiter()
    holder.reset(goes_to=None)
    stage.cluster.advance(KEEP_S * 3 / 4)
    with patch.object(ParkedLocks, "adopt"):  # they count anew, like a member that has caught up
        for node in (1, 2):
            stage.stop(node)
            stage.start(node)
    stage.mute(3)
    other = stage.takes_over(waiter, held)
    stage.crash(3)
    stage.until(lambda: not other.valid)
    holder.goes_to = 2
    stage.until(lambda: would_be_valid(held) or not stage.kept(2))
    assert not held.valid


@catches("a break waits for no keep time", "the end of the session ends a break")
def a_lock_is_broken_behind_a_cut_cable(stage: KeepStage) -> None:
    holder, held = stage.holder()
    waiter, operator = stage.waiter(), stage.program(2)
    holder.cut_off()
    breaking = stage.begin(operator, lambda: operator.client.break_lock("r"))
    stage.takes_over(waiter, held)
    assert [each.fence for each in stage.result(breaking)] == [held.fence]


@catches("a forced release drops kept locks")
def a_lockspace_is_released_by_force_behind_a_cut_cable(stage: KeepStage) -> None:
    holder, held = stage.holder(space="a")
    operator = stage.program(2)
    holder.cut_off()
    assert stage.call(operator, lambda: operator.client.release_space("a", force=2)) is None
    stage.cluster.advance(LEASE_S / 4)
    stage.takes_over(stage.waiter(space="a"), held)


@catches("a table that begins empty waits for no keep time")
def all_nodes_die_and_start_again(stage: KeepStage) -> None:
    holder, held = stage.holder()
    holder.cut_off()
    stage.crash(1, 2, 3)
    stage.start(1, 2, 3)
    stage.takes_over(stage.waiter(), held)


@catches("a node that joins an empty table waits for no keep time")
def all_nodes_die_and_one_starts_late(stage: KeepStage) -> None:
    holder, held = stage.holder()
    holder.cut_off()
    stage.crash(1, 2, 3)
    stage.start(1, 2)
    stage.start(3)
    stage.takes_over(stage.waiter(), held)


@catches("a keep time is forgotten as soon as it is lowered")
def all_nodes_die_just_after_the_keep_time_was_lowered(stage: KeepStage) -> None:
    holder, held = stage.holder()
    stage.set_keep(0)
    holder.cut_off()
    stage.crash(1, 2, 3)
    stage.start(1, 2, 3)
    stage.takes_over(stage.waiter(), held)


@catches("a conversion is answered before all members have it")
def a_node_dies_with_a_conversion_that_only_it_has(stage: KeepStage) -> None:
    holder, held = stage.holder(mode="PR")
    stage.mute(1)
    stage.begin(holder, lambda: held.convert("EX"))
    stage.cluster.advance(LEASE_S / 4)
    assert stage.kept(1)[0].mode > stage.kept(3)[0].mode
    stage.crash(1)
    assert stage.result(stage.waiter(mode="PR")).valid
    assert held.valid
    assert held.mode.name == "PR"


@catches("a conversion without a reply has failed")
def the_reply_to_a_conversion_down_is_lost(stage: KeepStage) -> None:
    holder, held = stage.holder()
    reader = stage.waiter(mode="PR")
    conversion = stage.begin(holder, lambda: held.convert("PR"))
    stage.until(lambda: stage.kept(1)[0].mode == PR)
    holder.reset(goes_to=2)
    assert stage.result(reader).valid
    assert stage.result(conversion) is None
    assert held.valid
    assert held.mode.name == "PR"


@catches("the table steps back before the handle")
def a_node_dies_after_a_planned_restart(stage: KeepStage) -> None:
    _, held = stage.holder(remote=False, keep=None)
    waiter = stage.waiter()
    stage.stop(1)
    stage.start(1)
    stage.until(lambda: not stage.kept())
    assert held.valid
    began = stage.cluster.now
    stage.crash(1)
    stage.takes_over(waiter, held)
    assert waiter.ended_at - began < 2 * LEASE_S


@pytest.mark.parametrize("story", dict.fromkeys(story for story, _, _ in CAUGHT))
def test_a_story_ends_well(story: Story) -> None:
    """The story has the assertions, and the simulator's checkers raise."""
    story(KeepStage())


@pytest.mark.long
@pytest.mark.parametrize(
    ("story", "name", "rule"),
    CAUGHT,
    ids=[f"{story.__name__}-{case_id(MUTANTS[name])}" for story, name, _ in CAUGHT],
)
def test_a_mutant_is_caught(story: Story, name: str, rule: str) -> None:
    with MUTANTS[name].alive(), pytest.raises(Violation) as caught:
        story(KeepStage())
    assert caught.value.rule == rule, caught.value


def test_every_rule_has_a_mutant_and_every_mutant_a_story() -> None:
    assert {mutant.origin for mutant in KEPT} == {f"M{number}" for number in range(1, 12)}
    assert {name for _, name, _ in CAUGHT} == set(MUTANTS)
