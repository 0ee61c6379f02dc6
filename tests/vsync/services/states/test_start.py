"""Which copy of the states continues, and when a repaired one counts again."""

import pytest

from tests.vsync.store_views import KEY, LOST, copy, view_of
from vsync.quorum.policy import PolicyFlags
from vsync.services.states.log import start_of
from vsync.store.blocks import Blocks, key_of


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


def test_a_disk_is_damaged_until_the_fetched_block_is_written():
    key, blocks = key_of((8, 1, 5), b"data"), Blocks((), lambda key: None)
    blocks.need([key], are_stored=True)
    blocks.was_fetched(key, b"data", may_store=True)
    assert blocks.take_changes(lambda key: True) == {key: b"data"}
    assert blocks.absent == {key}
    blocks.written()
    assert not blocks.absent


@pytest.mark.parametrize("was_fetched", [False, True])
def test_a_corrupt_block_is_still_fetched_after_a_catch_up_that_was_interrupted(was_fetched):
    key = key_of((8, 1, 5), b"data")
    blocks = Blocks([key], lambda key: None)
    blocks.was_read(key, b"corrupt")
    if was_fetched:
        blocks.was_fetched(key, b"data", may_store=True)
    blocks.need([], are_stored=False)
    blocks.need([key], are_stored=True)
    assert blocks.lacks(key)


def test_a_block_that_is_being_repaired_is_not_fetched_again():
    key, blocks = key_of((8, 1, 5), b"data"), Blocks((), lambda key: None)
    blocks.need([key], are_stored=True)
    blocks.was_fetched(key, b"data", may_store=True)
    blocks.take_changes(lambda key: True)
    blocks.need([key], are_stored=True)
    assert not blocks.lacks(key)


def test_a_damaged_block_that_no_stored_row_names_yet_keeps_the_disk_damaged():
    key = key_of((8, 1, 5), b"data")
    blocks = Blocks([key], lambda key: None)
    blocks.was_read(key, b"corrupt")
    blocks.take_changes(lambda key: False)
    blocks.written()
    assert blocks.absent == {key}


def test_a_block_that_was_fetched_for_a_program_stays_until_it_asks_again(monkeypatch):
    """Programs ask only now and then. Without this, the blocks of several would displace each other forever."""
    monkeypatch.setattr("vsync.store.blocks.CACHE_BYTES", 0)
    fetched = {key_of((8, 1, position), data): data for position, data in enumerate([b"one", b"two", b"three"])}
    blocks, got = Blocks((), lambda key: None), []
    for key, data in fetched.items():
        blocks.wanted[key] = 0
        blocks.was_fetched(key, data, may_store=False)
    for key in [*fetched, *fetched]:
        blocks.get(key, got.append)
    assert got == [b"one", b"two", b"three", None, None, b"three"]


def test_a_fetched_block_whose_program_has_died_is_freed(monkeypatch):
    monkeypatch.setattr("vsync.store.blocks.CACHE_BYTES", 0)
    keys, blocks, got = [key_of((8, 1, since), b"data") for since in range(3)], Blocks((), lambda key: None), []
    for since, key in enumerate(keys):
        blocks.wanted[key] = since
        blocks.was_fetched(key, b"data", may_store=False)
    blocks.forget_uncollected(before=1)
    for key in keys:
        blocks.get(key, got.append)
    assert got == [None, b"data", b"data"]
