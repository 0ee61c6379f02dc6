"""A replay counts fencing tokens by the rules of each recorded view."""

import pytest

from dlm.table import constants
from dlm.table.copies.recording import ReplayedTable
from dlm.table.members import Membership
from dlm.table.messages import Kind, Message
from dlm.table.snapshot import Damage
from dlm.table.table import Table
from vsync.types.views import Member, RingId

RING, MASTER = RingId(4, 1), Member(1, 7)
PRESENT, OLD, FORMAT_3 = (1, RING, False, True), (2, RING, False, False), (1, RING, False)  # members in a view


def in_view(*memberships):
    table = ReplayedTable(Table(0).encode(), 0)
    table.members[MASTER.node] = Membership(*MASTER, RING)
    table.expect_view(memberships)
    table.begin_epoch(RING)
    return table


def blocks(table):
    """Return the tokens of a new private name, of an operation on it, and of a request for 100."""
    entry = table.claim(b"\0R", MASTER.node)
    first = table.last_fence
    table.reserve_fences(entry)
    second = table.last_fence
    assert table.apply(MASTER, Message(Kind.REFILL_SOME, RING, 1, (b"\0R", entry.epoch, 100))) is not None
    return first, second - first, table.last_fence - second


def test_blocks_are_small_if_all_members_know_the_present_rules():
    assert blocks(in_view(PRESENT)) == (constants.FIRST_BLOCK, constants.OPERATION_BLOCK, 100)


@pytest.mark.parametrize("memberships", [(PRESENT, OLD), (FORMAT_3,)])
def test_otherwise_they_are_large_and_a_request_for_another_size_is_ignored(memberships):
    assert blocks(in_view(*memberships)) == (constants.FENCE_BLOCK, constants.FENCE_BLOCK, 0)


def test_the_messages_before_a_view_follow_the_previous_rules():
    table = in_view(OLD)
    table.expect_view([PRESENT])
    assert blocks(table) == blocks(in_view(OLD))


def test_only_a_replay_reads_a_snapshot_with_the_old_rules():
    snapshot = in_view(OLD).encode()
    assert blocks(ReplayedTable(snapshot, 0)) == blocks(in_view(OLD))
    with pytest.raises(Damage, match="format 2"):
        Table.decode(0, snapshot, 0)
