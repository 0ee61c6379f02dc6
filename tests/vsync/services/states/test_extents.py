"""Whether one copy of a state has the confirmed writes of another."""

import pytest

from vsync.services.states.extents import SEEN_KEPT, Extent, furthest


def copy(writers, confirmed=0, forgotten=0, generation=1):
    """Each letter is a batch of that writer."""
    batches = [(index, each.encode(), writers[:index].count(each)) for index, each in enumerate(writers, 1)]
    return Extent((generation, 1, 1), len(writers), confirmed, forgotten, tuple(batches[forgotten:]))


@pytest.mark.parametrize(
    ("stored", "member", "is_included"),
    [
        (copy("abc"), "abc", True),
        (copy("abab"), "ab", True),
        (copy("ab"), "abc", False),
        (copy("abc"), "ad", False),
        (copy("abc"), "acb", False),
        (copy("abcd"), "axc", False),  # the last batch was repeated at its previous index
        (copy("abcd", forgotten=2), "abc", None),
        (copy("abcd", forgotten=2), "abx", False),
        (copy("abcd", confirmed=2, forgotten=2), "abc", True),
        (copy("abcc", forgotten=3), "abc", True),
    ],
)
def test_a_copy_includes_another_only_if_it_has_its_batches(stored, member, is_included):
    assert stored.includes(copy(member, confirmed=len(member))) is is_included


def test_a_batch_that_a_member_has_not_read_refutes_no_copy():
    assert copy("abc").includes(copy("abcd")._replace(last=2, confirmed=2)) is None


def test_without_batches_only_the_entries_count():
    """That is all that the library of 0.7.0 reports."""
    assert [bool(copy("abc").includes(Extent((1, 1, 1), last, last))) for last in (3, 4)] == [True, False]


def test_a_longer_copy_takes_the_place_of_another_only_as_far_as_it_is_confirmed():
    seen = furthest([copy("a", 1), copy("ab"), copy("ax", 2), copy("abc", 1), copy("abc", 1)])
    assert seen == [Extent((1, 1, 1), 2, 2), copy("abc", 1)._replace(batches=copy("abc").batches[1:])]


def test_only_the_newest_generations_are_recorded():
    seen = furthest(copy("a", generation=each) for each in range(SEEN_KEPT + 1))
    assert [each.generation[0] for each in seen] == list(range(SEEN_KEPT, 0, -1))
