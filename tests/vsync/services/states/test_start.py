"""Which copy of the states continues, and when a repaired one counts again."""

import pytest

from tests.vsync.store_views import KEY, LOST, copy, view_of
from vsync.quorum.policy import PolicyFlags
from vsync.services.states.start import start_of


def damaged(position, lacks):
    return copy(position=position)._replace(lacks=copy(position=lacks).stamp)


def test_an_unconfirmed_write_whose_only_block_is_lost_is_dropped():
    start = start_of(view_of(damaged(22, lacks=22), copy(position=20), copy(position=21)), KEY)
    assert (start.best, start.donors[0], start.doubt, start.obstacle) == (copy(position=21).stamp, 3, "", "")


@pytest.mark.parametrize(
    "view",
    [
        view_of(damaged(22, lacks=21), copy(position=21), copy(position=21)),
        view_of(damaged(22, lacks=22), copy(position=21)),
        view_of(damaged(22, lacks=22), copy(position=21), LOST),
        view_of(damaged(22, lacks=22), damaged(22, lacks=22), copy(position=21)),
        view_of(damaged(22, lacks=22), copy(position=22), copy(position=21)),
        view_of(damaged(22, lacks=22), copy(position=21), copy(position=21), policy=PolicyFlags.NONE),
    ],
    ids=["repairable", "absent", "lost", "two damaged", "another copy", "no guarantee"],
)
def test_a_write_that_may_be_confirmed_or_can_be_repaired_stays(view):
    assert start_of(view, KEY).best == copy(position=22).stamp
