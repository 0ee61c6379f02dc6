"""Chooses the tests that fit into a given time."""

from collections import Counter

from tests.quick.listing import function_of

__all__ = ["cheapest"]

CASE_S = 0.001  #: what xdist adds to each case
FILE_S = 0.02  #: what it costs to compile and collect a file


def cheapest(costs, seconds):
    """Return the cases that fit into ``seconds``. ``costs`` has the ``Cost`` of each case.

    The first case of another function tells more than the hundredth case of the same one. So a case ranks by what
    it costs together with all cheaper cases of its function, plus its share of its file and of shared fixtures.
    """
    shared = {case: {case.partition("::")[0]: FILE_S, **cost.shared} for case, cost in costs.items()}
    users = Counter(name for of_case in shared.values() for name in of_case)
    ranks, of_functions = {}, Counter()
    for case in sorted(costs, key=lambda case: costs[case].own):
        of_functions[function_of(case)] += costs[case].own + CASE_S
        ranks[case] = of_functions[function_of(case)] + sum(s / users[name] for name, s in shared[case].items())
    chosen, paid = set(), set()
    for case in sorted(ranks, key=ranks.get):
        seconds -= costs[case].own + CASE_S + sum(s for name, s in shared[case].items() if name not in paid)
        if seconds < 0:
            break
        chosen.add(case)
        paid.update(shared[case])
    return chosen
