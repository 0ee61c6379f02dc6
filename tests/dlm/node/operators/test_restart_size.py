"""``vsync check`` and ``vsync drain`` warn before a restart that is beyond the limits."""

from contextlib import nullcontext
from importlib import import_module
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from dlm.node.operators.restart_size import SAVE_AND_LOAD
from dlm.protocol import restart_limits
from dlm.protocol.modes import PR
from dlm.table.state import SortedKeys
from tests.dlm.bus import Bus
from tests.dlm.caching import done, idle
from vsync.monitoring.health import services
from vsync.service import Credentials
from vsync.types.timing import Timing


@pytest.fixture
def bus():
    bus = Bus(3)
    bus[1].service.replica.keep.setting = 10_000_000
    for session in (3, 4, 5, 6):
        bus[1].service.open(session, Credentials(0, 0, 0, "remote", last_heard=lambda: bus.now), bus.now)
    return bus


def warnings(bus):
    return [finding.cause for finding in services.check({"services": {"dlm": bus[1].service.status()}})]


@pytest.mark.parametrize(
    ("limit", "sessions", "text"),
    [
        ("MAX_KEPT_PER_SESSION", (2, 1, 1, 1), "process 100 (client) holds 3 locks in one session"),
        ("MAX_KEPT_PER_NODE", (1, 2, 3), "the clients of this node hold 3 locks"),
        ("MAX_REMOTE_HOLDERS", (1, 3, 3, 4, 5), "3 remote sessions hold locks at this node"),
    ],
)
def test_the_warning_begins_above_the_limit_and_counts_only_held_locks(bus, monkeypatch, limit, sessions, text):
    monkeypatch.setattr(restart_limits, limit, 2)
    idle(bus, b"idle")
    done(bus, bus.lock(2, b"taken")[0])
    for waiter in (1, 6):
        bus.lock(1, b"taken", session=waiter)
    for number, session in enumerate(sessions):
        assert not warnings(bus)
        done(bus, bus.lock(1, b"%d" % number, session=session)[0])
    assert warnings(bus) == [f"a restart may lose locks: {text}, and the limit is 2"]
    bus[1].service.replica.keep.setting = 0
    assert not warnings(bus), "the limits do not apply without a keep time"


def test_the_remedy_names_a_keep_time_that_is_long_enough(bus, monkeypatch):
    monkeypatch.setattr(restart_limits, "RESUMED_PER_S", 2)
    for number in range(21):
        done(bus, bus.lock(1, b"%d" % number)[0])
    (finding,) = bus[1].service.status()["findings"]
    assert finding["remedy"] == "vsync config set timing.keep_ms=11000"
    bus[1].service.replica.keep.setting = 11_000_000
    assert not warnings(bus)


def test_drain_prints_the_warning(bus, monkeypatch):
    monkeypatch.setattr(restart_limits, "MAX_KEPT_PER_NODE", 1)
    for name in (b"A", b"B"):
        done(bus, bus.lock(1, name)[0])
    command = import_module("dlm.monitoring.drain")
    monkeypatch.setattr(command, "connect", lambda *args: nullcontext(SimpleNamespace(node="n1")))
    monkeypatch.setattr(command, "_ask", lambda client, on: done(bus, bus.call(1, "drain", on=on)))
    result = CliRunner().invoke(import_module("vsync.cli.drain").drain, ["--timeout", "0"], catch_exceptions=False)
    assert "warning: a restart may lose locks: the clients of this node hold 2 locks" in result.output


@pytest.fixture
def slow(bus, monkeypatch):
    """A node fetches one private name in a second, and a replicated one in two. Its start takes 4 of the 10 s."""
    monkeypatch.setattr(restart_limits, "PRIVATE_PER_S", 1)
    monkeypatch.setattr(restart_limits, "REPLICATED_PER_S", 0.5)
    monkeypatch.setattr(restart_limits, "start_us", lambda lease_us, cpus: 4_000_000)
    return bus


def hold(bus, node, *names):
    for name in names:
        done(bus, bus.lock(node, name.encode(), PR)[0])


def test_the_names_of_other_nodes_count_and_replicated_ones_count_more(slow):
    hold(slow, 2, *"abcdef")
    assert not warnings(slow)
    hold(slow, 3, "a")
    text = "the lock table has 6 names, which a node may not fetch in time with this keep time"
    assert warnings(slow) == [f"a restart may lose locks: {text}"]
    assert slow[1].service.status()["findings"][0]["command"] == "vsync config set timing.keep_ms=12000"
    assert len(done(slow, slow.call(1, "drain", on=True))["warnings"]) == 1
    done(slow, slow.call(1, "drain", on=False))
    slow[1].service.replica.keep.setting = 12_000_000
    assert not warnings(slow)


def test_a_cpu_limit_lowers_the_limits(slow, monkeypatch):
    monkeypatch.setattr(restart_limits, "RESUMED_PER_S", 1)
    hold(slow, 1, *"ab")
    assert not warnings(slow)
    slow[1].service.host.cpus = 0.1
    locks, names = warnings(slow)
    assert locks.endswith("hold 2 locks, and the limit is 1 with this keep time and a CPU limit of 100 millicores")
    assert "has 2 names" in names


def test_a_restart_of_all_nodes_also_has_to_save_the_table(slow):
    hold(slow, 2, *"abcde")
    assert not warnings(slow), "without a disk, no lock outlasts it"
    slow[1].service.host.has_disk = True
    assert warnings(slow)[0].startswith("a restart of all nodes may lose locks: the lock table has 5 names")
    assert not done(slow, slow.call(1, "drain", on=True))["warnings"]


def test_a_restart_of_all_nodes_counts_each_held_lock_of_the_cluster_once(bus, monkeypatch):
    monkeypatch.setattr(restart_limits, "RESUMED_PER_S", 0.4)
    bus[1].service.host.has_disk = True
    hold(bus, 1, "shared", "own")
    hold(bus, 2, "shared", "private")
    bus.lock(3, b"shared")
    bus.run()
    assert not warnings(bus)
    hold(bus, 3, "another")
    (warning,) = warnings(bus)
    assert warning.startswith("a restart of all nodes may lose locks: the cluster has about 5 locks")


def test_the_default_keep_time_is_enough_for_the_counters_of_one_user():
    needed_us = restart_limits.start_us(2_000_000, 1) + SAVE_AND_LOAD * restart_limits.fetch_us(0, 100_000, 1)
    assert needed_us <= Timing().keep


def write(bus, node, name, size):
    rid, h = bus.lock(node, name.encode())
    done(bus, rid)
    done(bus, bus.call(node, "convert", h=h, mode=PR, valblk=True, value=bytes(size)))


@pytest.mark.parametrize(("writer", "is_warned"), [(1, True), (2, False)], ids=["own", "private_elsewhere"])
def test_value_blocks_count_if_the_restart_has_to_move_them(bus, monkeypatch, writer, is_warned):
    monkeypatch.setattr(restart_limits, "VALUE_BYTES_PER_S", 100)
    write(bus, writer, "a", 1000)
    assert bool(warnings(bus)) == is_warned
    hold(bus, 3, "a")
    assert "the lock table has 1 names with about 1000 bytes in value blocks" in warnings(bus)[0]


def test_each_lock_of_a_replicated_name_counts(slow):
    hold(slow, 2, "a")
    hold(slow, 3, *"aaaa")
    assert not warnings(slow)
    hold(slow, 3, "a")
    assert "the lock table has 1 names" in warnings(slow)[0]


def test_some_node_warns_if_the_private_names_of_all_have_too_many_locks_together(bus, monkeypatch):
    monkeypatch.setattr(restart_limits, "RESUMED_PER_S", 0.8)
    bus[1].service.host.has_disk = True
    hold(bus, 1, *"aaaa")
    hold(bus, 2, *"bbbb")
    assert not warnings(bus)
    hold(bus, 1, "a")
    assert warnings(bus)[0].startswith("a restart of all nodes may lose locks: the cluster has about 10 locks")


def test_a_sample_stands_for_all_names_even_if_they_alternate():
    keys = SortedKeys()
    for number in range(5120):
        keys.add(b"%05d" % number)
    sample = [int(key) for key in keys.sample(256)]
    assert len(set(sample)) == 256
    assert 100 < sum(number % 2 for number in sample) < 156
    assert 63 <= sum(number < 1280 for number in sample) <= 65
