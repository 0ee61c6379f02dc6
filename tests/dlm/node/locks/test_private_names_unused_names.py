"""How many ordered messages names take that wander between nodes, and names that do not."""

from __future__ import annotations

import random
from collections import Counter

import pytest

from dlm.node.locks import private_names
from dlm.node.locks.private_names import GIVE_BACK_AFTER_US, MOST_CREDIT, STAYS_AFTER, UnusedNames
from dlm.table.messages import Kind, decode
from dlm.table.names.directory import Placement
from tests.dlm.bus import MS, Bus
from tests.lab.locks.workload import lock_plugins
from tests.lab.ring.simulator.options import draw
from tests.lab.ring.simulator.run import run

pytestmark = pytest.mark.long


class Counting(Bus):
    """A bus that counts messages, and compares the tables only when it is asked to."""

    def __init__(self) -> None:
        super().__init__()
        self.chance = random.Random(1)

    def pair(self, node: int, name: str) -> Counter[Kind]:
        """Lock and unlock. Return the messages of all nodes."""
        log = self[1].ring.log
        before = len(log)
        request, h = self.lock(node, name.encode())
        self._rest()
        assert self.granted(request)
        self.call(node, "unlock", h=h)
        self._rest()
        return Counter(Kind(decode(payload).kind) for _, payload in log[before:])

    def wander(self, count: int, names: int = 4000) -> Counter[Kind]:
        """Lock random names at random nodes."""
        pick = self.chance.randrange
        return sum((self.pair(1 + pick(3), f"entity/{pick(names)}") for _ in range(count)), Counter())

    def _rest(self) -> None:
        while self.work() or self.busy:
            self.sequence()
            self.deliver()
            self.settle()


def test_a_random_entity_takes_one_message(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dlm.table.constants.VACANT_KEPT", 40)  # so that the steady state comes soon
    bus = Counting()
    bus.wander(2000)
    sent = bus.wander(1000)
    assert sent.total() < 1150
    assert sent[Kind.PUBLISH] < 60  # a caller waits for a second message
    assert sent[Kind.GIVE_BACK] < 25
    bus.check_at_rest()
    bus.advance(GIVE_BACK_AFTER_US + 500 * MS, step=500 * MS)
    assert not bus[1].table.placements[Placement.PRIVATE]


def test_a_steady_load_gives_names_back_in_batches() -> None:
    bus = Counting()
    for number in range(200):
        bus.pair(1, f"order/{number}")
        bus.advance(GIVE_BACK_AFTER_US // 100, step=50 * MS)
    assert 89 <= bus[1].table.placements[Placement.PRIVATE] <= 100
    bus.advance(GIVE_BACK_AFTER_US, step=50 * MS)
    assert not bus[1].table.placements[Placement.PRIVATE]
    assert sum(decode(payload).kind == Kind.GIVE_BACK for _, payload in bus[1].ring.log) <= 21


def test_names_of_one_node_stay_private_while_others_wander() -> None:
    bus = Counting()
    requests = []
    for _ in range(STAYS_AFTER + 1):
        bus.wander(150, names=1000)
        requests.append(sum(bus.pair(1, f"own/{number}")[Kind.LOCK] for number in range(70)))
    assert requests[2] > 0  # at first they look like the others
    assert requests[-1] == 0


def test_names_are_kept_again_when_none_has_wandered_for_long() -> None:
    bus = Counting()
    assert bus.wander(500, names=1000)[Kind.GIVE_BACK]
    for number in range(MOST_CREDIT):
        bus.pair(1, f"between/{number}")
    sent = sum((bus.pair(1, f"own/{number % 100}") for number in range(200)), Counter())
    assert (sent[Kind.LOCK], sent[Kind.GIVE_BACK]) == (100, 0)


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_all_rules_hold_if_names_are_given_back_at_once(monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    add = UnusedNames.add

    def with_credit(self: UnusedNames, key: bytes) -> None:
        self._credit = 1
        add(self, key)

    monkeypatch.setattr(UnusedNames, "add", with_credit)
    monkeypatch.setattr(private_names, "EARLY_BATCH", 1)
    monkeypatch.setattr(private_names, "EARLY_SPARED", 0)
    assert run(draw(seed, 3), lock_plugins(seed)).violation is None


def test_all_members_together_keep_a_bounded_number_of_released_names(monkeypatch):
    """A node that restarts has to fetch them, while the keep time of its locks runs."""
    monkeypatch.setattr(private_names, "UNUSED_KEPT", 30)
    bus = Counting()
    for number in range(120):
        bus.pair(1 + number % 3, f"order/{number}")
        assert len(bus[1].table.names) <= 30
    assert bus[1].table.names
