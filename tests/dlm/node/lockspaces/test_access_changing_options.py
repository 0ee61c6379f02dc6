"""A change of a lockspace gives no second holder, whenever it comes and whoever misses it."""

from __future__ import annotations

import pytest

from tests.dlm.bus import LEASE, MS, Bus
from tests.lab.locks.swarm.mutants import MUTANTS
from tests.mutation import fails_with, named


def done(bus, rid):
    bus.run()
    assert isinstance(bus.result(rid), dict), bus.result(rid)


def opened(**options):
    bus = Bus()
    for node in (1, 3):
        done(bus, bus.call(node, "space_create", space="jobs", **options))
    return bus


@fails_with(named(MUTANTS, "stricter options shorten a grace period"))
@pytest.mark.parametrize("stricter", [{"answer": "stable"}, {"lock_delay_ms": 30_000}, {"recovery": True}], ids=str)
@pytest.mark.parametrize("force", [None, 0, 2], ids=["set", "made again", "forced and made again"])
def test_a_stricter_option_does_not_shorten_the_grace_period(stricter, force):
    bus = opened()
    done(bus, bus.lock(3, b"x", space="jobs")[0])
    bus.kill(3)
    bus.view([1, 2])
    if force is not None:
        done(bus, bus.call(1, "space_release", space="jobs", force=force))
    done(bus, bus.call(1, "space_set" if force is None else "space_create", space="jobs", **stricter))
    rid, _ = bus.lock(1, b"x", space="jobs")
    bus.advance(LEASE - 100 * MS)
    assert bus.valid_handles()
    assert not bus.granted(rid)
    bus.advance(300 * MS)
    assert bus.granted(rid)


def test_options_that_are_set_to_what_they_were_lengthen_no_wait():
    bus = opened(answer="stable")
    bus.kill(3)
    bus.view([1, 2])
    done(bus, bus.call(1, "space_set", space="jobs", answer="stable"))
    done(bus, bus.lock(1, b"x", space="jobs")[0])


@fails_with(named(MUTANTS, "a grant goes by options that only its node has"))
def test_a_node_does_not_grant_by_options_that_only_it_has():
    ask_after_unheard_changes("space_set")


def test_a_node_does_not_grant_in_a_new_lockspace_that_only_it_has():
    ask_after_unheard_changes("space_release", "space_create")


def ask_after_unheard_changes(*steps):
    bus = opened(answer="stable")

    def unheard(rid):
        bus.sequence(3)
        bus.deliver(3)
        return rid

    for verb in steps:
        options = {} if verb == "space_release" else {"answer": "delivery"}
        unheard(bus.call(3, verb, space="jobs", **options))
    assert bus[3].table.spaces.get("jobs").options.row()["answer"] == "delivery"
    first = unheard(bus.lock(3, b"x", space="jobs")[0])
    bus.kill(3)
    bus.view([1, 2])
    done(bus, bus.lock(1, b"x", space="jobs")[0])
    assert not bus.granted(first)
