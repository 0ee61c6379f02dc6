"""When joined nodes get their votes: all histories of small clusters, with any members absent at each step."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from functools import cache
from itertools import combinations

import pytest

from tests.vsync.key_stores import managed_list
from vsync.quorum.due_votes import Due, lasting_votes, next_vote, still_due
from vsync.quorum.node_changes import Change, Situation, changed
from vsync.types.node_list import NodeList
from vsync.types.settings import QuorumConfig

State = tuple[tuple[int, ...], tuple[Due, ...]]  #: the votes of node 1, 2, …, and what is due
POLICIES = [QuorumConfig(policy) for policy in ("majority", "last_man_standing", "two_node", "none", "manual")]
POLICIES += [QuorumConfig(wait_for_all=True)]
TIES = [QuorumConfig(policy, auto_tie_breaker=True) for policy in ("majority", "last_man_standing")]
MOST = 5


def name(quorum: QuorumConfig) -> str:
    return quorum.policy + "-ties" * quorum.auto_tie_breaker + "-all" * quorum.wait_for_all


def subsets(nodes: Collection[int]) -> Iterator[tuple[int, ...]]:
    return (some for size in range(len(nodes) + 1) for some in combinations(nodes, size))


def acts(nodes: NodeList, some: Collection[int], last: Collection[int]) -> bool:
    """True if ``some`` are a majority after a primary view of ``last``. Two parts of two_node and none are not."""
    quorum, votes = nodes.settings.quorum, nodes.votes
    counted = [node for node in (last if quorum.policy == "last_man_standing" else votes) if votes[node]]
    margin = 2 * sum(votes[node] for node in some) - sum(votes[node] for node in counted)
    return margin > 0 or (margin == 0 and quorum.auto_tie_breaker and min(counted, default=0) in some)


def step(state: State, quorum: QuorumConfig, present: tuple[int, ...] = ()) -> State | None:
    """Return what follows. The rules for changes must allow it."""
    nodes = managed_list(*state[0], quorum=quorum)
    present = present or nodes.nodes
    if (found := next_vote(nodes, state[1], present, present)) is None:
        return None
    after = changed(nodes, found[0], Situation(present, lone=quorum.auto_tie_breaker))
    return tuple(after.votes.values()), tuple(sorted(found[1]))


def way(state: State, quorum: QuorumConfig, present: tuple[int, ...] = ()) -> list[State]:
    """Return all states while ``present`` are the members; by default, all nodes."""
    states = [state]
    while following := step(states[-1], quorum, present):
        assert following not in states
        states.append(following)
    return states


def joined(state: State) -> State:
    return (*state[0], 0), (*state[1], Due(len(state[0]) + 1, 1, 0, 1))


@cache
def histories(quorum: QuorumConfig) -> tuple[set[State], list[tuple[State, tuple[int, ...], State]]]:
    """Return all states of clusters that began with one vote each, and all steps with their members."""
    todo: list[State] = [((1,) * size, ()) for size in range(1, MOST)]
    seen, steps = set(todo), []
    while todo:
        state = todo.pop()
        nodes = managed_list(*state[0], quorum=quorum)
        views = [some for some in subsets(nodes.nodes) if acts(nodes, some, some)]
        found = [(state, present, after) for present in views if (after := step(state, quorum, present))]
        steps += found
        new = {after for _, _, after in found} | ({joined(state)} if len(state[0]) < MOST else set())
        todo += new - seen
        seen |= new
    return seen, steps


def test_the_way_from_one_node_to_four() -> None:
    two = joined(((1,), ()))
    assert way(two, QuorumConfig()) == [two]
    three = way(joined(two), QuorumConfig())
    assert [votes for votes, _ in three] == [(1, 0, 0), (2, 0, 0), (2, 1, 0), (2, 1, 1), (1, 1, 1)]
    assert way(joined(three[-1]), QuorumConfig())[1:] == [((1, 1, 1, 1), ())]


def test_two_nodes_get_their_votes_while_one_of_three_is_down() -> None:
    four = joined(((1, 1, 1), ()))
    assert way(four, QuorumConfig(), (2, 3, 4)) == [four]
    five = way(joined(four), QuorumConfig(), (2, 3, 4, 5))
    assert [votes for votes, _ in five[1:]] == [(1, 2, 1, 0, 0), (1, 2, 1, 1, 0), (1, 2, 1, 1, 1), (1, 1, 1, 1, 1)]


@pytest.mark.parametrize("quorum", [*POLICIES, *TIES], ids=name)
@pytest.mark.long(except_every=3)
def test_votes_come_to_rest_in_every_view(quorum: QuorumConfig) -> None:
    """``way`` fails if an extra vote is given and taken back over and over."""
    for state, present, _ in histories(quorum)[1]:
        assert len(way(state, quorum, present)) <= MOST + 2


@pytest.mark.parametrize("quorum", [*POLICIES, *TIES], ids=name)
def test_no_vote_costs_the_quorum_or_a_failure_that_was_survived(quorum: QuorumConfig) -> None:
    steps = histories(quorum)[1]
    assert steps
    for (votes, _), present, (new_votes, _) in steps:
        before, after = managed_list(*votes, quorum=quorum), managed_list(*new_votes, quorum=quorum)
        for failed in (0, *present):
            left = [node for node in present if node != failed]
            assert acts(after, left, present) or not acts(before, left, present), (votes, new_votes, left)


@pytest.mark.parametrize("quorum", POLICIES, ids=name)
def test_three_nodes_or_more_end_with_one_vote_each(quorum: QuorumConfig) -> None:
    for state in histories(quorum)[0]:
        if len(state[0]) >= 3:
            assert way(state, quorum)[-1] == ((1,) * len(state[0]), ()), state


@pytest.mark.parametrize("quorum", TIES, ids=name)
@pytest.mark.parametrize("before", [(1, 0), (1, 1), (1, 1, 1), (1, 1, 1, 1)], ids=str)
def test_with_the_tie_breaker_a_vote_stays_due_until_that_is_switched_off(
    quorum: QuorumConfig, before: tuple[int, ...]
) -> None:
    """Half of the votes with the first node, and a majority without it, need not have a node in common."""
    last = way(joined(joined(((1,), ())) if before == (1, 0) else (before, ())), quorum)[-1]
    assert last[0] == ((2, 1, 1) if before == (1, 0) else (*before, 0))
    assert way(last, QuorumConfig(quorum.policy))[-1] == ((1,) * (len(before) + 1), ())


def test_neither_an_extra_vote_nor_one_that_is_due_is_lasting() -> None:
    nodes, due = managed_list(2, 2, 1, 0), (Due(1, 1, 2, 1), Due(4, 1, 0, 1))
    assert [lasting_votes(nodes, due, node) for node in nodes.nodes] == [1, 2, 1, 0]


def test_only_a_member_with_all_state_gets_a_vote() -> None:
    for votes, due in histories(QuorumConfig())[0]:
        nodes = managed_list(*votes)
        for ready in subsets(nodes.nodes):
            found = next_vote(nodes, due, nodes.nodes, ready)
            assert found is None or found[0].node in ready or found[0] == Change("set", 1, votes=2)


def test_the_first_node_gets_no_second_vote_before_two_others_are_ready() -> None:
    votes, due = joined(joined(((1,), ())))
    assert next_vote(managed_list(*votes), due, (1, 2, 3), (1, 2)) is None


@pytest.mark.parametrize(
    "change", [Change("set", 4, votes=1), Change("remove", 4), Change("replace", 4)], ids=lambda each: each.kind
)
def test_a_vote_lapses_if_an_operator_changes_the_node(change: Change) -> None:
    votes, due = joined(((1, 1, 1), ()))
    before = managed_list(*votes)
    after = changed(before, change, Situation())
    assert (still_due(before, due), still_due(after, due)) == (due, ())
    assert next_vote(after, due, after.nodes, after.nodes) is None
