"""A daemon warns while the full value blocks of the held locks would not fit into its memory limit."""

from __future__ import annotations

import pytest

from dlm.modes import EX, NL
from dlm.node.value_memory import DAEMON_BYTES, TOO_LARGE
from tests.dlm.bus import LEASE, Bus

BLOCK = 64 << 10
LIMIT = DAEMON_BYTES + 23 * BLOCK  #: 20 names fit, and 21 do not


class Limited(Bus):
    """Three daemons with the same limit, and the lockspace ``big``."""

    def __init__(self):
        super().__init__(3)
        self.logged = []
        for node in 1, 2, 3:
            self[node].host.event = lambda name, node=node, **_: name == TOO_LARGE and self.logged.append(node)
            self.call(node, "space_create", space="big", value_limit=BLOCK)
            self.run()

    def hold(self, node, numbers, space="big", **flags):
        """Return the handles of NL locks on these names."""
        asked = [self.lock(node, b"n%d" % number, NL, space=space, **flags) for number in numbers]
        self.run()
        assert all(self.granted(rid) for rid, _ in asked)
        return [h for _, h in asked]

    def release(self, node, handles):
        for h in handles:
            self.call(node, "unlock", h=h)
        self.run()

    def findings(self, node):
        return [row for row in self[node].service.status()["findings"] if row["code"] == "values_exceed_memory"]

    def warning(self, limit=LIMIT):
        """Measure, and return the nodes that warn."""
        for node in self.alive():
            node.service.check_memory_limit(limit)
        return [node.id for node in self.alive() if self.findings(node.id)]


@pytest.fixture
def bus():
    return Limited()


def test_replicated_names_count_once_at_every_node_even_without_clients(bus):
    for node in 1, 2:
        bus.hold(node, range(20))
    assert (bus.warning(), bus.logged) == ([], [])
    for node in 1, 2:
        bus.hold(node, [20])
    assert (bus.warning(), bus.logged) == ([1, 2, 3], [1, 2, 3])


@pytest.mark.parametrize(("space", "names", "limit"), [("big", 30, LIMIT), ("default", 40, DAEMON_BYTES + 70_000)])
def test_private_names_count_only_at_their_master(bus, monkeypatch, space, names, limit):
    monkeypatch.setattr("dlm.node.value_memory.NEGLIGIBLE", 10_000)
    bus.hold(2, range(names), space)
    for _ in range(names):  # many locks, but one block
        bus.hold(1, [1000], space)
    assert bus.warning(limit) == [2]


def test_the_limit_of_each_lockspace_counts(bus):
    bus.hold(1, range(100), "default")
    assert bus.warning() == []


@pytest.mark.parametrize("nodes", [(1,), (1, 2)], ids=["private", "replicated"])
def test_released_names_do_not_count_although_the_table_remembers_them(bus, nodes):
    held = {node: bus.hold(node, range(30)) for node in nodes}
    assert 1 in bus.warning()
    for node, handles in held.items():
        bus.release(node, handles)
    assert len(bus[1].table.names) == 30
    assert bus.warning() == []


def test_orphans_count(bus):
    bus.hold(1, range(30), persistent=True)
    bus.close(1)
    bus.run()
    assert bus.warning() == [1]


def test_a_node_that_has_fetched_the_table_warns(bus):
    for node in 1, 2:
        bus.hold(node, range(30))
    bus.kill(3)
    bus.view([1, 2])
    bus.boot(3)
    assert bus.warning() == [1, 2]
    bus.view([1, 2, 3])
    bus.advance(2 * LEASE)
    assert bus.warning() == [1, 2, 3]


def test_the_warning_ends_with_a_forced_release_of_the_lockspace(bus):
    for node in 1, 2:
        bus.hold(node, range(30))
    assert bus.warning() == [1, 2, 3]
    bus.call(3, "space_release", space="big", force=2)
    bus.advance(2 * LEASE)
    assert bus.warning() == []


@pytest.mark.parametrize("limit", [0, 2 * LIMIT], ids=["removed", "raised"])
def test_the_warning_ends_with_the_limit(bus, limit):
    bus.hold(1, range(30))
    assert [bus.warning(), bus.warning(limit), bus.warning()] == [[1], [], [1]]
    assert bus.logged == [1, 1]


def test_a_fluctuation_around_the_limit_is_one_episode(bus):
    held = bus.hold(1, range(20))
    for _ in range(3):
        last = bus.hold(1, [20])
        assert bus.warning() == bus.warning() == [1]
        bus.release(1, last)
        assert bus.warning() == []
    assert bus.logged == [1]
    bus.release(1, held)
    bus.warning()
    bus.hold(1, range(21))
    assert (bus.warning(), bus.logged) == ([1], [1, 1])


def test_a_few_small_blocks_are_not_blamed_for_a_low_limit(bus):
    bus.hold(1, range(10), "default")
    assert bus.warning(DAEMON_BYTES // 2) == []


def test_no_lock_and_no_write_is_refused(bus):
    bus.hold(1, range(30))
    assert bus.warning() == [1]
    (h,) = bus.hold(1, [30])
    for args in {"mode": EX}, {"mode": NL, "valblk": True, "value": bytes(BLOCK)}:
        rid = bus.call(1, "convert", h=h, **args)
        bus.run()
        assert bus.granted(rid)


def test_the_finding_has_the_cause_and_the_remedy(bus):
    bus.hold(1, range(100))
    bus.warning()
    (row,) = bus.findings(1)
    assert row["cause"] == (
        "this daemon would need about 79 MiB if the value blocks of all held locks were written in full, "
        "but its memory limit is 73 MiB"
    )
    assert row["remedy"].startswith("raise the memory limit")
