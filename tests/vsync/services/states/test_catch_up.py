"""A member that is behind gets the catalog of another one."""

from itertools import chain, product

import pytest

from tests.lab.ring.states.mutants import MUTANTS
from tests.mutation import fails_with, named, reverted
from tests.vsync.core.counted_cores import CountedCores, stored_states
from vsync.services.groups.deferred_work import PORTION
from vsync.services.states import catch_up
from vsync.services.states.catalog import BLOCK, STATE, Catalog
from vsync.services.states.catch_up import CatchUp
from vsync.services.states.excerpts import Excerpt, Frozen
from vsync.services.states.own_copy import OwnCopy
from vsync.store.copies import Copy
from vsync.wire import versions


def returning(old, new):
    """Return the cores before their first view, and the log of the one with the old disk."""
    cores = CountedCores(3, {1: new, 2: new, 3: old})
    return cores, cores.cores[3].states.log


def have_equal_rows(cores):
    return cores.cores[3].states.store.rows == cores.cores[1].states.store.rows


def test_only_the_states_that_have_changed_are_fetched():
    def fetched_bytes(changed):
        old, new = stored_states(40, range(30), position=5), stored_states(40, range(30))
        for number in range(changed):
            name = STATE + b"s%d" % number
            new.rows[name] = stored_states(40, range(31)).rows[name]
        cores, _ = returning(old, new)
        cores.settle()
        assert have_equal_rows(cores)
        return cores.frame_bytes["STATE"]

    assert 10 * fetched_bytes(1) < fetched_bytes(40)


@pytest.mark.parametrize(("is_whole", "states"), list(product([False, True], [(0, 3), (3, 0), (2, 3), (3, 2)])))
def test_states_and_blocks_are_added_and_removed(monkeypatch, is_whole, states):
    if is_whole:
        monkeypatch.setattr("vsync.services.states.log.SENDS_EXCERPTS", versions.RELEASE + b"\1")
    old, new = stored_states(states[0], range(4), position=5), stored_states(states[1], range(2, 6))
    cores, log = returning(old, new)
    cores.settle()
    assert have_equal_rows(cores)
    assert log.catalog.states == Catalog(cores.cores[1].states.store.rows).states
    assert log.catalog.usage(1000) == (states[1], 0)


def test_the_longest_step_does_not_grow_with_the_logs():
    def longest(states):
        cores, _ = returning(stored_states(states, range(100), position=5), stored_states(states, range(1, 101)))
        cores.is_counting = True
        cores.settle()
        return cores.longest

    assert longest(30) < 1.5 * longest(10)


def test_no_step_looks_at_each_block_of_a_long_log():
    blocks = 10_000
    cores, _ = returning(stored_states(1, range(blocks), position=5), stored_states(1, range(1, blocks + 1)))
    cores.is_counting = True
    cores.settle()
    assert have_equal_rows(cores)
    assert cores.longest < 5 * blocks


def test_no_step_of_the_returning_node_checks_the_whole_index():
    states = 1500
    cores, log = returning(stored_states(states, range(0), position=5), stored_states(states, range(0)))
    cores.until(lambda: cores.frame_bytes["STATE"] > states)  # the index is on its way
    cores.is_counting = True
    cores.until(lambda: log.is_current)
    assert cores.longest < 20 * states


def test_a_donor_encodes_an_excerpt_once_however_many_requests_it_takes(monkeypatch):
    encoded, encode = [], Excerpt.encode
    monkeypatch.setattr(Excerpt, "encode", lambda self: encoded.append(self) or encode(self))
    cores, log = returning(Copy(), stored_states(1, range(3000)))
    cores.until(lambda: log.is_current)
    assert sum(bool(each.blocks) for each in encoded) == 1


def test_equal_catalogs_have_the_same_index():
    """Otherwise a node would begin again whenever a late answer makes it turn to another donor."""
    rows = stored_states(3, range(1)).rows
    one, other = Frozen(Catalog(rows), 1), Frozen(Catalog(dict(reversed(rows.items()))), 1)
    list(chain(one.make_index(), other.make_index()))
    assert one.index == other.index


def test_large_messages_that_have_waited_for_the_rows_are_applied_in_portions():
    cores, log = returning(stored_states(1, range(1), position=5), stored_states(1, range(1)))
    cores.until(lambda: log.view and cores.cores[1].states.log.is_current)
    log.backlog.portion, log.backlog.pause = 0, 10_000
    cores.follow([client := cores.open(1)])
    for _ in range(4):
        cores.write(client, bytes(500_000))
    log.backlog.portion, indexes = PORTION, set()
    cores.until(lambda: indexes.add(log.catalog.states["s0"].index) or log.is_current)
    assert indexes == {1, 2, 3, 4, 5}


def interrupted(is_reached):
    """Return the cores after the view has ended for the node that was catching up."""
    old, new = stored_states(20, range(40), position=5), stored_states(20, range(40, 80))
    cores, log = returning(old, new)
    cores.until(lambda: is_reached(log, old))
    cores.cut_off = {3}
    cores.until(lambda: log.view is None)
    return cores, log, old


def has_some_rows(log, old):
    return log.catalog.rows != old.rows


@fails_with(
    reverted(OwnCopy.copied_rows, "if self._is_draft:", "if False:"),
    named(MUTANTS, "states: a view continues with a draft"),
)
@pytest.mark.parametrize("is_reached", [has_some_rows, lambda log, _: log.is_current], ids=["rows", "blocks"])
def test_a_node_that_was_interrupted_has_the_copy_of_its_disk(is_reached):
    _, log, old = interrupted(is_reached)
    assert (log.copy.stamp, log.copy.copied_rows()) == (old.stamp, old.rows)
    log.copy.drop_draft()
    assert (log.catalog.rows, log.catalog.states) == (old.rows, Catalog(old.rows).states)
    assert not log.copy.blocks.missing


def test_an_interrupted_transfer_continues_in_the_next_view(monkeypatch):
    cores, _, _ = interrupted(lambda log, _: log.is_current)
    monkeypatch.setattr(CatchUp, "_take_excerpt", None)
    cores.cut_off = set()
    cores.settle()
    assert have_equal_rows(cores)


@fails_with(reverted(CatchUp.fire, "self.begin()", "pass"))
def test_a_donor_that_has_frozen_a_newer_catalog_is_asked_for_its_index_again(monkeypatch):
    monkeypatch.setattr(catch_up, "PATIENCE", 1)
    monkeypatch.setattr(catch_up, "EXCERPTS_AT_ONCE", 1)
    cores, log = returning(Copy(), stored_states(5, range(1)))
    cores.until(lambda: log.catalog.states)
    for node in 1, 2:
        cores.cores[node].states.log._donor._frozen = None
    cores.run(1_000_000)
    assert have_equal_rows(cores)


def test_excerpts_differ_if_only_the_place_of_a_block_does():
    """A write that is repeated in the next view leaves the same row of its state, but another block."""
    one, other = stored_states(1, range(2)).rows, stored_states(1, range(2)).rows
    key = next(key for key in other if key[:1] == BLOCK)
    other[BLOCK + b"\1" + key[2:]] = other.pop(key)
    assert Excerpt.of(Catalog(one), "s0").encode() != Excerpt.of(Catalog(other), "s0").encode()
