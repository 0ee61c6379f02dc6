"""Which blocks a node lacks, writes and deletes."""

import pytest

from vsync.store.blocks import Blocks, key_of

KEY = key_of((8, 1, 5), b"data")


def started(on_disk, named=(KEY,)):
    """Return the blocks of a node whose stored rows have ``named``."""
    blocks = Blocks(on_disk, lambda key: None, named.__contains__)
    for key in named:
        blocks.need(key)
    blocks.are_stored()
    return blocks


def test_a_block_stays_on_the_disk_for_as_long_as_the_stored_rows_name_it():
    leftover = key_of((7, 1, 2), b"left over")
    blocks = started(on_disk=[KEY, leftover])
    blocks.remove(KEY)
    assert blocks.take_changes(None) == {leftover: None}
    assert blocks.take_changes(lambda key: False) == {KEY: None}


def test_the_loss_of_a_block_counts_although_only_the_stored_rows_name_it():
    blocks = started(on_disk=[KEY])
    blocks.remove(KEY)
    blocks.lose([KEY])
    assert (blocks.lost(), list(blocks.damaged)) == ([KEY], [])


def test_a_corrupt_block_counts_although_only_the_stored_rows_name_it():
    """A draft can last for as long as there is no quorum, and the disk reports a block only once in an hour."""
    blocks = started(on_disk=[KEY])
    blocks.remove(KEY)
    blocks.was_read(KEY, None)
    assert (blocks.lost(), list(blocks.damaged)) == ([KEY], [])
    blocks.take_changes(lambda key: False)
    blocks.written()
    assert not blocks.absent


def test_a_disk_is_damaged_until_the_fetched_block_is_written():
    key, blocks = KEY, started(on_disk=())
    blocks.was_fetched(key, b"data", may_store=True)
    assert blocks.take_changes(lambda key: True) == {key: b"data"}
    assert blocks.absent == {key}
    blocks.written()
    assert not blocks.absent


@pytest.mark.parametrize("was_fetched", [False, True])
def test_a_corrupt_block_is_still_fetched_after_a_catch_up_that_was_interrupted(was_fetched):
    key, blocks = KEY, started(on_disk=[KEY])
    blocks.was_read(key, b"corrupt")
    if was_fetched:
        blocks.was_fetched(key, b"data", may_store=True)
    blocks.remove(key)
    assert blocks.lost() == [key]
    blocks.need(key)
    blocks.are_stored()
    assert blocks.lacks(key)


def test_a_block_that_is_being_repaired_is_not_fetched_again():
    key, blocks = KEY, started(on_disk=())
    blocks.was_fetched(key, b"data", may_store=True)
    blocks.take_changes(lambda key: True)
    blocks.need(key)
    assert not blocks.lacks(key)


def test_a_damaged_block_that_no_stored_row_names_yet_keeps_the_disk_damaged():
    key, blocks = KEY, started(on_disk=[KEY])
    blocks.was_read(key, b"corrupt")
    blocks.take_changes(lambda key: False)
    blocks.written()
    assert blocks.absent == {key}


def test_a_block_that_was_fetched_for_a_program_stays_until_it_asks_again(monkeypatch):
    """Programs ask only now and then. Without this, the blocks of several would displace each other forever."""
    monkeypatch.setattr("vsync.store.blocks.CACHE_BYTES", 0)
    fetched = {key_of((8, 1, position), data): data for position, data in enumerate([b"one", b"two", b"three"])}
    blocks, got = started((), named=()), []
    for key, data in fetched.items():
        blocks.wanted[key] = 0
        blocks.was_fetched(key, data, may_store=False)
    for key in [*fetched, *fetched]:
        blocks.get(key, got.append)
    assert got == [b"one", b"two", b"three", None, None, b"three"]


def test_a_fetched_block_whose_program_has_died_is_freed(monkeypatch):
    monkeypatch.setattr("vsync.store.blocks.CACHE_BYTES", 0)
    keys, blocks, got = [key_of((8, 1, since), b"data") for since in range(3)], started((), named=()), []
    for since, key in enumerate(keys):
        blocks.wanted[key] = since
        blocks.was_fetched(key, b"data", may_store=False)
    blocks.forget_uncollected(before=1)
    for key in keys:
        blocks.get(key, got.append)
    assert got == [None, b"data", b"data"]
