"""What lineages mean for the other stores. The scenarios of stored states cover the states themselves."""

from tests.mutation import fails_with, reverted
from tests.vsync.store_views import KEY, LOST, copy, view_of
from vsync.store import lineage
from vsync.store.lineage import LINEAGE_ASIDE, Lineage, diverged_from, recovered_stamp

OLD, RECOVERED, UNKNOWN = Lineage(1, True), Lineage(5, True), Lineage(0, False)


def meeting(*members):
    """Each member has its copy of the facts, that of the states, and a lineage unless it runs the last release."""
    view = view_of(*(facts for facts, _, _ in members))
    for entry, (_, states, said) in zip(view.entries.values(), members, strict=True):
        entry.announcements.update({0: states.encode()} | ({LINEAGE_ASIDE: said.encode()} if said else {}))
    return view


def keeping(view, key):
    return [node for node in view.entries if diverged_from(view, key, node)]


def test_a_node_that_is_only_behind_keeps_nothing():
    view = meeting((copy(8), copy(8), RECOVERED), (copy(6), copy(6), RECOVERED), (copy(6), LOST, UNKNOWN))
    assert (keeping(view, KEY), keeping(view, 0)) == ([], [])


def test_nodes_from_before_a_recovery_keep_their_facts_even_without_states():
    view = meeting((copy(6), copy(6), RECOVERED), (copy(4), copy(4), OLD), (copy(4), LOST, UNKNOWN))
    assert (keeping(view, KEY), keeping(view, 0)) == ([2, 3], [2])


@fails_with(reverted(lineage.diverged_from, " and is_earlier", ""))
def test_facts_of_the_new_lineage_are_not_kept_while_the_states_still_catch_up():
    view = meeting((copy(8), copy(8), RECOVERED), (copy(8), copy(4), OLD))
    assert (keeping(view, KEY), keeping(view, 0)) == ([], [2])


@fails_with(
    reverted(lineage.recovered_stamp, "len(lineages) < len(view.entries) or ", ""),
    raises=(AssertionError, KeyError),
)
def test_beside_the_last_release_the_highest_stamp_continues_and_the_recovered_node_keeps_its_copies():
    view = meeting((copy(6), copy(6), RECOVERED), (copy(8), copy(8), OLD), (copy(8), copy(8), None))
    assert (recovered_stamp(view), keeping(view, KEY), keeping(view, 0)) == (None, [1], [1])
