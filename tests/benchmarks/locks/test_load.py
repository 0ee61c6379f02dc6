"""The load table takes only the machine's stalls from a pause, and each moment once."""

import pytest

from tests.lab.lock_bench.load.stalls import net


@pytest.mark.parametrize(
    ("stalls", "left"),
    [
        ([], 10),
        ([(0, 10), (20, 30)], 10),
        ([(5, 12), (19, 30)], 7),
        ([(14, 17), (12, 15), (13, 14)], 5),
        ([(0, 30)], 0),
    ],
    ids=["none", "outside", "at both ends", "two CPUs at once", "throughout"],
)
def test_the_net_time_of_a_pause(stalls, left):
    assert net((10, 20), stalls) == left
