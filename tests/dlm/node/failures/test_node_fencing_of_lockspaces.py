"""Fencing that is turned on by a command, and releases of lockspaces that wait for a failed node."""

from __future__ import annotations

from typing import Any

import pytest

from dlm.node.failures.node_fencing import STARTUP_US
from dlm.protocol.modes import EX
from tests.dlm.fenced_bus import GRACE_PERIOD, anew
from tests.dlm.fencing import SECOND, FencedBus, refused
from tests.dlm.space_requests import done
from tests.lab.locks.swarm.mutants import MUTANTS
from tests.mutation import fails_with, named


@fails_with(named(MUTANTS, "a command that turns fencing on leaves absent nodes alone"))
@pytest.mark.parametrize("view_between", [False, True])
@pytest.mark.parametrize("space", ["default", "web"])
def test_fencing_by_command_waits_for_absent_nodes(space: str, view_between: bool) -> None:
    bus = anew({"lockspace": {}})
    bus.advance(GRACE_PERIOD)
    if space != "default":
        done(bus, 2, "space_create", space=space)
    asked = bus.call(2, "space_set", space=space, fencing=True)
    if view_between:
        bus.view([1, 2])
    bus.run()
    assert bus.result(asked)["fencing"]
    done(bus, 2, "space_set", space=space, fencing=True)
    assert len(bus[1].table.failures.all) == 1
    rid, _ = bus.lock(2, b"R", EX, space=space)
    bus.advance(SECOND)
    assert not bus.granted(rid)
    bus.advance(STARTUP_US + SECOND)
    assert [run.target for run in bus.runs] == ["n3"]
    assert bus.granted(rid)
    bus.check_at_rest()


@pytest.mark.parametrize("fails", ["before", "while it is sent", "while the master is asked"])
@pytest.mark.parametrize("option", ["fencing", "recovery"])
def test_a_release_without_force_does_not_cancel_fencing_or_recovery(option: str, fails: str) -> None:
    bus = FencedBus(section={"lockspace": {}})
    bus.agent = refused
    done(bus, 2, "space_create", space="web", **{option: True})
    done(bus, 3, "space_open", space="web")
    held, _ = bus.lock(3, b"R", EX, space="web")
    bus.advance(SECOND)
    assert bus.granted(held)
    bus.kill(3)
    if fails == "before":
        bus.view([1, 2])
        bus.run()
    rid = bus.call(2, "space_release", space="web")
    bus.settle()
    if fails == "while the master is asked":
        bus.sequence(2)
        bus.deliver(1, 2)
        bus.settle()
        assert bus[1].table.spaces.closing
    if fails != "before":
        bus.view([1, 2])
    bus.advance(GRACE_PERIOD)
    assert bus.result(rid) == "space_busy"
    waiting, _ = bus.lock(2, b"R", EX, space="web")
    bus.advance(GRACE_PERIOD)
    assert not bus.granted(waiting)
    assert done(bus, 1, "space_release", space="web", force=2) == {}
    assert bus[1].table.failures.all == []


@fails_with(named(MUTANTS, "a failure without names clears an earlier one"))
@pytest.mark.parametrize("options", [{"recovery": True}, {"lock_delay_ms": 60_000}])
def test_a_second_failure_without_locks_does_not_end_the_wait_for_the_first(options: dict[str, Any]) -> None:
    bus = FencedBus(section={"lockspace": {"default": options}})
    held, _ = bus.lock(3, b"R", EX)
    bus.advance(GRACE_PERIOD)
    assert bus.granted(held)
    for _ in range(2):
        bus.kill(3)
        bus.view([1, 2])
        bus.run()
        bus.boot(3)
        bus.view([1, 2, 3])
        bus.run()
    rid, _ = bus.lock(2, b"R", EX)
    bus.advance(2 * GRACE_PERIOD)
    assert not bus.granted(rid)
    if "recovery" in options:
        done(bus, 1, "recovered", space="default", node=3)
    bus.advance(62 * SECOND)
    assert bus.granted(rid)
    assert not bus[1].table.failures.all
