"""Which copies remain for the operator to choose from."""

import pytest

from tests.mutation import fails_with, reverted
from vsync.recovery import ranking
from vsync.recovery.ranking import best_of_fact, best_of_state
from vsync.recovery.sources import Age, Source, StateCopy
from vsync.services.states.extents import Extent
from vsync.store.copies import Stamp
from vsync.types.views import RingId


def source(label, entries=None, generation="g", ring=None, position=1, lineage=1, whole=True, cluster="c/1"):
    """It has the state ``s`` and the row ``k`` unless ``entries`` is omitted."""
    age = ring and Age(Stamp(RingId(ring, 1), position), lineage, whole)
    found = Source(label, "", cluster, ages={"states": age, "facts": age} if age else {})
    if entries is not None:
        extent = Extent((1, 1, 1), entries, entries)
        found.states, found.facts = (
            {"s": StateCopy(generation, None, entries, extent=extent)},
            {b"k": b"%d" % entries},
        )
    return found


def best(*sources, with_deletions=True):
    """Return the labels for the state, and for the row."""
    found = best_of_state("s", sources, with_deletions), best_of_fact(b"k", sources, with_deletions)
    return tuple("".join(each.label for each in remaining) for remaining in found)


def test_within_a_generation_the_first_copy_with_the_most_entries_wins():
    assert best(source("a", 1), source("b", 2), source("c", 2, cluster=""), source("d")) == ("b", "abc")


def test_the_later_of_two_files_wins_even_against_more_entries():
    """The further entries were not confirmed."""
    assert best(source("a", 3, ring=5), source("b", 2, ring=6)) == ("b", "b")


@fails_with(
    reverted(ranking.best_of_state, "(is_complete or _reaches(other, source, name))", "True"),
    reverted(ranking._covers, "not _newer(source, [other], STATES)", "True"),
)
def test_a_later_file_with_gaps_may_have_outdated_rows():
    older = source("a", 3, ring=5)
    assert best(older, source("b", 2, ring=6, whole=False)) == ("ab", "ab")
    assert best(older, source("b", 4, ring=6, whole=False)) == ("b", "ab")


@fails_with(reverted(ranking._covers, "own.access == others.access", "True"))
def test_copies_that_differ_only_in_their_permissions_are_not_equal():
    first, second = source("a", 1), source("b", 1)
    for each, permissions in (first, 0o666), (second, 0o600):
        each.states["s"] = each.states["s"]._replace(access=(1, 1, permissions))
    assert best(first, second, source("c", 1))[0] == "ab"


@fails_with(reverted(ranking._is_alike, "source.states[name].generation == other.states[name].generation", "True"))
def test_generations_are_not_ranked():
    assert best(source("a", 1, ring=5), source("b", 2, "h", ring=6))[0] == "ab"


@fails_with(reverted(ranking.may_share_cluster, "return first in", "return True or first in"))
def test_clusters_are_not_ranked():
    assert best(source("a", 1, ring=5), source("b", 2, ring=6, cluster="c/2")) == ("ab", "ab")


@fails_with(reverted(ranking._newer, "later.lineage == age.lineage != 0", "True"))
def test_stamps_rank_only_within_a_lineage_or_a_view():
    older = source("a", 1, ring=5)
    assert best(older, source("b", ring=6, lineage=2)) == ("a", "a")
    assert best(source("a", 1, ring=5, lineage=0), source("b", ring=6, lineage=0)) == ("a", "a")
    assert best(older, source("b", ring=5, position=2, lineage=0, cluster="c")) == ("", "")


@pytest.mark.parametrize(
    ("whole", "with_deletions", "left"), [(True, True, ""), (False, True, "a"), (True, False, "a")]
)
def test_only_a_complete_later_file_shows_a_deletion(whole, with_deletions, left):
    sources = source("a", 1, ring=5), source("b", ring=6, whole=whole)
    assert best(*sources, with_deletions=with_deletions) == (left, left)
