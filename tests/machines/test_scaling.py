"""A service scales and replaces all its hosts without an operator. ``pytest -s`` shows the time of each phase."""

import itertools

import pytest

from tests.machines.rig import MARKS, Rig
from tests.machines.scaling.fleet import Fleet, Instance

pytestmark = [pytest.mark.long, pytest.mark.timing, *MARKS]

ROUNDS = 3


@pytest.mark.parametrize(
    ("is_embedded", "transport"),
    [pytest.param(False, "zmq", id="daemons"), pytest.param(True, "udp", id="embedded")],
)
def test_no_surviving_program_loses_a_lock_or_a_write(is_embedded, transport):
    with Rig() as rig:
        fleet = Fleet(rig, is_embedded, transport)
        with fleet.phase("0 to 3"):
            fleet.start(3)
        with fleet.phase("3 to 6"):
            fleet.start(3)
        with fleet.phase("6 to 3"):
            fleet.end(Instance.stop, fleet.running[::2])  # founders and later nodes

        ways = itertools.cycle(itertools.product((True, False), (Instance.kill, Instance.stop)))
        for _ in range(ROUNDS):
            for old in list(fleet.running):
                starts_first, how = next(ways)
                with fleet.phase(f"start, then {how.__name__}" if starts_first else f"{how.__name__}, then start"):
                    if starts_first:
                        fleet.start(1)
                        fleet.settle()
                    fleet.end(how, [old])
                    if not starts_first:
                        fleet.start(1)
        fleet.judge()
