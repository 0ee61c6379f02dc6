"""Blocks of fencing tokens: small for a name that is hardly used, and equal at all members."""

from dlm.protocol.modes import EX, PR
from dlm.table import constants
from dlm.table.names.directory import GROWTH
from tests.dlm.bus import Bus


def use(bus, name, times):
    fences = []
    for _ in range(times):
        rid, h = bus.lock(1, name)
        bus.run()
        fences.append(bus.result(rid)["fence"])
        bus.call(1, "unlock", h=h)
    return fences


def used(bus):
    (count,) = {node.table.last_fence for node in bus.alive()}
    return count


def test_a_name_takes_tokens_in_proportion_to_its_use():
    bus = Bus(3)
    fences = []
    for _ in range(30):
        fences += use(bus, b"R", 10)
        bus.run()
        assert used(bus) <= 18 * len(fences) + constants.FIRST_BLOCK
    assert fences == sorted(set(fences))
    assert used(bus) == constants.FIRST_BLOCK * (1 + GROWTH + GROWTH**2)


def test_ten_hours_of_random_names_fit_into_a_view():
    bus = Bus(3)
    for number in range(20):
        use(bus, b"%d" % number, 1)
    bus.run()
    assert used(bus) / 20 * 2000 * 36_000 < 1 << 31


def test_more_waiters_than_tokens_are_granted_at_once():
    bus = Bus(3)
    _, h = bus.lock(1, b"R", EX)
    bus.run()
    waiting = [bus.lock(1, b"R", PR, cache=True, blocking=True, fences=64)[0] for _ in range(100)]
    bus.call(1, "unlock", h=h)
    bus.run()
    assert len({bus.result(rid)["fence"] for rid in waiting}) == 100
