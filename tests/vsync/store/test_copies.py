"""Which copy continues after the state was lost, and which reports are a quorum."""

from __future__ import annotations

import pytest

from tests.mutation import fails_with, reverted
from tests.vsync.store_views import DISKLESS, FORMER, KEY, LAST, LOST, NEW, copy, view_of
from vsync.quorum.policy import MemberFlags, PolicyFlags, cluster_id_of
from vsync.store import copies
from vsync.store.copies import (
    DISKS_LOST,
    EMPTY,
    NOT_BINDING,
    OVERRIDDEN,
    Announcement,
    Choice,
    choose,
    is_quorum,
    without_disks,
)
from vsync.types.views import NO_RING, QuorumResult
from vsync.wire.versions import RELEASE, RELEASE_ASIDE

UPGRADED = Announcement(EMPTY, False, True)
STANDING = PolicyFlags.LAST_MAN_STANDING
WAITS = Choice(waits=True)


def chosen(*said, **more):
    return choose(view_of(*said, **more), KEY)


def test_a_later_view_beats_a_higher_position():
    assert chosen(copy(7, 900), copy(8, 2)) == Choice(2)
    assert chosen(copy(8, 3), copy(8, 2)) == Choice(1)


def test_only_one_of_equal_copies_continues():
    assert chosen(copy(7), copy(), copy()) == Choice(2)


@pytest.mark.parametrize("other", [LOST, NEW, DISKLESS])
def test_a_node_without_a_copy_is_not_an_empty_copy(other):
    assert chosen(copy(), other) == WAITS
    assert chosen(copy(), other, copy(7)) == Choice(1)
    assert chosen(copy(), other, LOST) == Choice(1, doubt=DISKS_LOST)


def test_the_copy_of_a_standby_can_continue_but_is_no_part_of_a_quorum():
    assert chosen(copy(7), copy(7), copy(), votes=(1, 1, 0, 1)) == Choice(3)
    assert chosen(copy(7), LOST, copy(), votes=(1, 1, 0, 1)) == WAITS


def test_nobody_waits_for_an_absent_standby():
    assert chosen(copy(), LOST, LOST, votes=(1, 1, 1, 0)) == Choice(1, doubt=DISKS_LOST)


def test_an_override_ends_the_wait_but_not_the_doubt():
    assert chosen(copy(), quorum=QuorumResult(True, by_operator=True)) == Choice(1, doubt=OVERRIDDEN)


def test_nodes_that_have_only_run_the_last_release_have_lost_nothing():
    assert chosen(UPGRADED, UPGRADED) == Choice()


def test_beside_the_last_release_all_begin_empty():
    assert chosen(copy(), copy(), FORMER) == Choice()


def test_a_copy_that_is_not_binding_is_in_doubt_even_in_a_new_cluster():
    assert chosen(copy(is_binding=False), copy(7)) == Choice(1, doubt=NOT_BINDING)
    assert chosen(copy(is_binding=False), votes=(1,), last_primary=NO_RING) == Choice(1, doubt=NOT_BINDING)


def test_a_crash_before_the_first_write_of_a_new_cluster_is_no_loss():
    founding = view_of(NEW, NEW, NEW, last_primary=NO_RING, cluster_id=0)
    name = cluster_id_of(LAST, founding.entries)
    assert choose(founding, KEY) == chosen(NEW, NEW, cluster_id=name) == Choice()
    assert chosen(NEW, NEW, flags=MemberFlags.UNSURE) == Choice()
    assert chosen(NEW, LOST, cluster_id=name) == WAITS
    assert chosen(NEW, NEW, cluster_id=name, policy=STANDING) == Choice()
    assert chosen(NEW, LOST, cluster_id=name, policy=STANDING) == WAITS


def test_a_first_view_that_only_a_minority_has_stored_is_no_loss():
    def after_attempt(*said, flags=MemberFlags.UNSURE, **more):
        view = view_of(*said, last_primary=NO_RING, cluster_id=0, voter_sets=(), **more)
        view.entries[1] = view_of(said[0], flags=flags).entries[1]
        return choose(view, KEY)

    assert after_attempt(NEW, NEW, NEW) == Choice()
    assert after_attempt(NEW, NEW, NEW, flags=0) == after_attempt(NEW, NEW, LOST) == Choice(doubt=DISKS_LOST)
    assert after_attempt(NEW, NEW, quorum=QuorumResult(True, by_operator=True)) == Choice(doubt=OVERRIDDEN)


def test_last_man_standing_needs_a_copy_of_the_newest_view_or_all_copies():
    assert chosen(copy(), copy(7), policy=STANDING) == Choice(1)
    assert chosen(copy(7), copy(7), policy=STANDING) == WAITS
    assert chosen(copy(7), copy(7), copy(6), policy=STANDING) == Choice(1)


@pytest.mark.parametrize("policy", [PolicyFlags.TWO_NODE, PolicyFlags.NONE])
def test_a_policy_without_the_guarantee_never_waits(policy):
    assert chosen(copy(), votes=(1, 1), policy=policy) == Choice(1)


def test_nodes_without_disks_are_named_if_the_others_are_no_majority():
    assert without_disks(view_of(DISKLESS, DISKLESS), KEY) == [1, 2]
    assert without_disks(view_of(copy(), DISKLESS), KEY) == []
    assert without_disks(view_of(DISKLESS, votes=(1,)), KEY) == []
    assert without_disks(view_of(DISKLESS, votes=(1,)), KEY, counts_single=True) == [1]
    assert without_disks(view_of(copy(), votes=(1,)), KEY, counts_single=True) == []
    assert chosen(copy(), DISKLESS, DISKLESS) == Choice(1)


def test_a_quorum_of_reports_is_counted_like_the_views():
    five = (1,) * 5
    assert is_quorum(view_of(NEW, NEW, NEW), [1, 3])
    assert not is_quorum(view_of(NEW, NEW, NEW, votes=five), [1, 3])
    assert is_quorum(view_of(NEW, NEW, NEW, votes=five, policy=STANDING), [1, 3])
    assert is_quorum(view_of(NEW, votes=five), [1])  # after an override
    even = view_of(NEW, NEW, NEW, NEW, votes=(1,) * 4, policy=PolicyFlags.AUTO_TIE_BREAKER)
    assert [is_quorum(even, nodes) for nodes in ([1, 4], [2, 3])] == [True, False]


@fails_with(
    reverted(copies._is_survivor_of_two, " and is_needed", ""),
    reverted(copies._is_survivor_of_two, "had_these_votes and ", ""),
    reverted(copies._is_survivor_of_two, " and stamp.view == newest_primary(entries)", ""),
)
def test_one_of_two_voters_is_enough_if_it_has_the_newest_view_and_is_in_every_quorum():
    def doubt(*said, **more):
        view = view_of(*said, votes=(1, 1), **more)
        for entry in view.entries.values():
            entry.announcements[RELEASE_ASIDE] = RELEASE
        return choose(view, KEY).doubt

    ties = PolicyFlags.AUTO_TIE_BREAKER
    assert doubt(copy(), LOST) == doubt(LOST, copy()) == doubt(copy(), LOST, policy=ties) == ""
    assert doubt(LOST, copy(), policy=ties) == DISKS_LOST
    assert doubt(copy(7), LOST) == DISKS_LOST
    assert doubt(copy(), LOST, voter_sets=((LAST, ((1, 1), (2, 2))),)) == DISKS_LOST
