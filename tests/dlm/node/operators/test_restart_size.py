"""``vsync check`` and ``vsync drain`` warn before a restart that is beyond the limits."""

from contextlib import nullcontext
from importlib import import_module
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from dlm import restart_limits
from tests.dlm.bus import Bus
from tests.dlm.caching import done, idle
from vsync.health import services
from vsync.service import Credentials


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
    command = import_module("vsync.cli.drain")
    monkeypatch.setattr(command, "connect", lambda *args: nullcontext(SimpleNamespace(node="n1")))
    monkeypatch.setattr(command, "_ask", lambda client, on: done(bus, bus.call(1, "drain", on=on)))
    result = CliRunner().invoke(command.drain, ["--timeout", "0"], catch_exceptions=False)
    assert "warning: a restart may lose locks: the clients of this node hold 2 locks" in result.output
