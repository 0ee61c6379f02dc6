"""``vsync check`` names lost locks for a while."""

from tests.dlm.bus import LEASE, Bus
from vsync.helpers.lately import LATELY_US


def causes(bus, node):
    return [row["cause"] for row in bus[node].service.status()["findings"]]


def test_a_node_that_was_thrown_out_says_what_it_has_lost():
    bus = Bus(3)
    bus.lock(3, b"A")
    bus.lock(3, b"B")
    bus.run()
    bus.view([1, 2], [3])
    bus.advance(2 * LEASE)
    bus.view([1, 2, 3])
    bus.advance(LEASE)
    (cause,) = causes(bus, 3)
    assert cause.startswith("programs at this node have lost 2 locks")
    assert not causes(bus, 1)
    bus.advance(LATELY_US, LATELY_US // 2)
    assert not causes(bus, 3)
