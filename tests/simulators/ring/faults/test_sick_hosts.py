"""Sick hosts in random runs, their ports, and the deadline that allows for their probation."""

from collections import Counter

import pytest

from tests.lab.ring.simulator.deadline import Deadline
from tests.lab.ring.simulator.options import SECOND, Options
from tests.lab.ring.simulator.run import run
from tests.lab.ring.simulator.sick_ports import PortFault, SickPorts
from tests.vsync.scenarios.sick_nodes import flap, running, sick
from vsync.testing.virtual_node import Scheduler

SPELLS = (
    "pauses", "slow disk", "loss", "delay", "flapping", "one way cut", "narrow port", "crash loop", "outage",
    "planned restarts",
)  # fmt: skip


@pytest.mark.long
def test_runs_draw_every_spell_and_end_a_probation():
    wanted, counted = {"end of a probation requested", *(f"spell: {name}" for name in SPELLS)}, Counter()
    times = {"chaos": 30, "sick_interval": 3, "fault_interval": 10_000, "send_interval": 2}
    for seed in range(40):
        result = run(Options(seed, 3, **{name: seconds * SECOND for name, seconds in times.items()}))
        assert result.violation is None, seed
        counted += result.counted
        if counted.keys() >= wanted:
            break
    assert counted.keys() == wanted


@pytest.mark.parametrize(("resend_after", "expected"), [(0, [b"s"]), (10, [b"large", b"s"])])
def test_a_link_loses_a_frame_or_repeats_it_in_order(resend_after, expected):
    scheduler, passed = Scheduler(), []
    ports = SickPorts(scheduler, 1, lambda link, frame, delay: passed.append(frame))
    ports.resend_after, ports.faults[2] = resend_after, PortFault(mtu=2)
    ports.send((1, 2), b"large")
    ports.send((1, 2), b"s")
    scheduler.at(100, ports.faults.clear)
    while scheduler.step(1_000):
        pass
    assert passed == expected
    assert not ports.is_active


def test_a_deadline_does_not_move_without_a_probation():
    cluster = running(3)
    deadline = Deadline(cluster, SECOND)
    assert not deadline.has_passed()
    cluster.advance(1)
    assert deadline.has_passed()


def test_a_deadline_moves_by_the_remaining_probation():
    cluster = running(3)
    flap(cluster, 3, times=2)
    left, deadline = sick(cluster[1])[3]["probation_us"], Deadline(cluster, 2 * SECOND)
    cluster.settle_by(deadline)
    assert left > 2 * SECOND
    assert deadline.span == pytest.approx(left + 2 * SECOND, abs=SECOND // 2)
