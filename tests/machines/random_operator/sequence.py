"""One seed: a cluster, and rounds of operations with their repairs."""

import random

from tests.machines.random_operator.operations import OPERATIONS
from tests.machines.random_operator.repair import repair
from tests.machines.random_operator.site import Site

LENGTH = 8
LONGEST_ROUND = 3
OVERLAP = 0.45  #: the chance that a further operation comes before the repair


def transport_of(seed):
    return ("zmq", "udp")[seed % 2]


def has_autopilot(seed):
    return seed % 3 == 1


def play(rig, seed, rounds, length=LENGTH):
    """Raise ``AssertionError`` at the first fault. ``rounds`` gets a list of the operations of each round."""
    draws = random.Random(seed)
    site = Site(rig, draws, transport_of(seed), size=draws.choice((3, 3, 3, 4, 5)), autopilot=has_autopilot(seed))
    while sum(map(len, rounds)) < length:
        rounds.append(names := [])
        while name := _next_operation(site, names):
            names.append(name)
            rig.note(f"=== {name}")
            OPERATIONS[name].run(site)
        rig.note("=== repair")
        repair(site)
        site.next_round()


def _next_operation(site, earlier):
    """Return ``None`` when it is time for the repair."""
    if earlier and (
        len(earlier) == LONGEST_ROUND or OPERATIONS[earlier[-1]].ends_round or not site.chance(OVERLAP)
    ):
        return None
    weights = {
        name: operation.weight
        for name, operation in OPERATIONS.items()
        if operation.is_possible(site)
        and site.autopilot in operation.autopilot
        and not (earlier and operation.needs_health)
    }
    if len(site.nodes) < 3 and "join" in weights:  # many operations need three nodes
        weights["join"] *= 3
    if site.involved and "any_command" in weights:  # it finds more on a host with a past
        weights["any_command"] *= 5
    return site.random.choices(list(weights), list(weights.values()))[0] if weights else None
