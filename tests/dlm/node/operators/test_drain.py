"""A node that drains makes no new holder, and names those that it has."""

from __future__ import annotations

import pytest

from dlm.node.operators.drain import PER_SESSION
from dlm.protocol.modes import EX, NL
from tests.dlm.bus import Bus
from tests.dlm.caching import again, done, idle
from tests.dlm.holding import hold
from tests.live.cores import Cores
from vsync.types.views import QuorumConfig


def drain(bus, on=True):
    return done(bus, bus.call(1, "drain", 2, on=on))


def test_holders_are_named_until_they_release_and_cached_locks_go():
    bus = Bus()
    cached, _ = idle(bus, b"cached")
    hold(bus, b"null", NL)
    h, _ = hold(bus)
    assert [(row["name"], row["mode"], row["pid"]) for row in drain(bus)["held"]] == [("R", "EX", 100)]
    assert not again(bus, cached)
    assert "fence" in done(bus, bus.call(1, "convert", h=h, mode=NL))
    assert drain(bus, None)["held"] == []
    assert not bus[1].pushes


def test_no_request_makes_a_holder_until_it_is_undone():
    bus = Bus()
    h, _ = hold(bus, b"null", NL)
    done(bus, bus.lock(2)[0])
    requests = [bus.lock(1)[0], bus.lock_all(1, (b"A", NL), b"R", b"S")[0]]
    bus.run()
    assert drain(bus)["held"] == []
    requests += [bus.lock(1, b"new")[0], bus.lock_all(1, b"new")[0], bus.call(1, "convert", h=h, mode=EX)]
    assert [done(bus, rid) for rid in requests] == ["lost"] * 5
    assert "fence" in done(bus, bus.lock(2, b"S", noqueue=True)[0])
    assert [row["for"] for row in bus[1].service.status()["waiting"]] == ["draining"]
    assert drain(bus, False)["draining"] is drain(bus, None)["draining"] is None
    hold(bus, b"new")


def test_many_locks_are_cut_and_orphans_count():
    bus = Bus()
    hold(bus, persistent=True)
    for number in range(100):
        bus.lock(1, b"%d" % number)
    bus.run()
    assert (len(drain(bus)["held"]), drain(bus)["more"]) == (PER_SESSION, True)
    bus.close(1)
    assert [(row["name"], row["orphan"]) for row in drain(bus)["held"]] == [("R", True)]


@pytest.mark.parametrize(
    ("quorum", "goes_on"),
    [
        ({}, [False]),
        ({}, [False, False]),
        ({"wait_for_all": True}, [True, True, True]),
        ({"auto_tie_breaker": True}, [False, True]),
        ({"policy": "two_node"}, [True, True]),
        ({"policy": "last_man_standing"}, [True, True, True]),
    ],
)
def test_the_quorum_without_the_node(quorum, goes_on):
    cores = Cores(len(goes_on), quorum=QuorumConfig(**quorum))
    assert [cores.call(node, "dlm", "drain")["without_node"]["primary"] for node in cores.cores] == goes_on


def test_a_persistent_lock_stays_while_it_is_being_adopted():
    bus = Bus()
    hold(bus, persistent=True)
    done(bus, bus.lock(2, mode=NL)[0])
    bus.close(1)
    waiter, _ = bus.lock(2)
    bus.run()
    adoption, _ = bus.lock(1, session=2, orphan=True)
    assert drain(bus)["held"]
    assert not bus.granted(waiter)
    assert bus.granted(adoption)
    assert [(row["name"], row["orphan"]) for row in drain(bus)["held"]] == [("R", False)]


def test_an_orphan_in_mode_nl_is_not_waited_for():
    bus = Bus()
    hold(bus, b"null", NL, persistent=True)
    hold(bus, persistent=True)
    bus.close(1)
    assert [row["name"] for row in drain(bus)["held"]] == ["R"]
