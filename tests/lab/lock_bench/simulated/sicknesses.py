"""The rows of the sickness matrix. A sickness lasts until its run ends."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from tests.lab.lock_bench.simulated.lab import MS, S
from tests.lab.lock_bench.simulated.program import Program
from tests.lab.lock_bench.simulated.sick_lab import SickLab, Steps, WatchedHost
from tests.lab.ring.simulator.sick_ports import PortFault

Course = Callable[..., Steps]  #: takes the lab and the sick hosts
DEAD, NARROW = PortFault(1, 1), PortFault(mtu=600)
ONE_PAUSE = "one pause of 0.8 s"


class Sickness(NamedTuple):
    """What happens to how many hosts, and the smallest cluster in which the others are a majority."""

    course: Course
    hosts: int = 1
    least_nodes: int = 3


def _about(lab: SickLab, seconds: float) -> int:
    return round(seconds * S * lab.rng.uniform(0.95, 1.05))


def _others(lab: SickLab, host: WatchedHost) -> list[WatchedHost]:
    return [other for other in lab.watched if other is not host]


def _one_pause(lab: SickLab, host: WatchedHost) -> Steps:
    host.pause(800 * MS)
    yield 0


def _killed(lab: SickLab, host: WatchedHost) -> Steps:
    lab.kill(host)
    yield 0


def _port(fault: PortFault, lab: SickLab, host: WatchedHost) -> Steps:
    lab.ports.faults[host.id] = fault
    yield 0


def _pauses(away: float, working: float, lab: SickLab, host: WatchedHost) -> Steps:
    while True:
        span = _about(lab, away)
        host.pause(span)
        yield span + _about(lab, working)


def _flaps(away: float, working: float, lab: SickLab, host: WatchedHost) -> Steps:
    while True:
        lab.ports.faults[host.id] = DEAD
        yield _about(lab, away)
        del lab.ports.faults[host.id]
        yield _about(lab, working)


def _crash_loop(lab: SickLab, host: WatchedHost) -> Steps:
    while True:
        lab.kill(host)
        yield _about(lab, 1)
        host.start()
        yield _about(lab, 1)


def _slow_disk(seconds: float, lab: SickLab, host: WatchedHost) -> Steps:
    host.write_us = round(seconds * S)
    lab.rng.choice(_others(lab, host)).reform()
    yield 0


def _narrow_member(lab: SickLab, host: WatchedHost) -> Steps:
    """Bursts of requests with long names fill packets."""
    lab.ports.faults[host.id] = NARROW
    program = Program(lab, lab.rng.choice(_others(lab, host)), [])
    while True:
        for _ in range(20):
            program.pair(lab.new_name().rjust(64, b"-"))
        yield S


def _narrow_newcomer(lab: SickLab, host: WatchedHost) -> Steps:
    lab.kill(host)
    yield 3 * S
    lab.ports.faults[host.id] = NARROW
    host.start()


def _reaches_one(seconds: float, lab: SickLab, host: WatchedHost) -> Steps:
    while True:
        unreached = lab.rng.sample(_others(lab, host), len(lab.hosts) - 2)
        lab.broken_paths = [{host.id, other.id} for other in unreached]
        yield _about(lab, seconds)


def _broken_path(lab: SickLab, first: WatchedHost, second: WatchedHost) -> Steps:
    lab.broken_paths = [{first.id, second.id}]
    yield 0


def _second_silent(state: str, lab: SickLab, first: WatchedHost, second: WatchedHost) -> Steps:
    def cut_in_state() -> None:
        if second.core.engine.state.value == state:
            lab.ports.faults[second.id] = DEAD

    second.after_input = cut_in_state
    return _port(DEAD, lab, first)


def _second_disk(lab: SickLab, first: WatchedHost, second: WatchedHost) -> Steps:
    second.write_us = 1_500 * MS
    return _port(DEAD, lab, first)


def _in_turn(course: Course, lab: SickLab, *hosts: WatchedHost) -> Steps:
    for host in hosts:
        lab.play(course(lab, host))
        yield lab.rng.randint(0, 1_500 * MS)


_OF_ONE: dict[str, Course] = {
    ONE_PAUSE: _one_pause,
    "killed": _killed,
    "crash loop": _crash_loop,
    "silent": partial(_port, DEAD),
    "receives nothing": partial(_port, PortFault(loss_in=1)),
    "sends nothing": partial(_port, PortFault(loss_out=1)),
    **{f"port down {a} s, up {b} s": partial(_flaps, a, b) for a, b in ((0.3, 0.3), (1.1, 0.1), (1.5, 1.5))},
    **{f"paused {a} s, runs {b} s": partial(_pauses, a, b) for a, b in ((0.09, 0.01), (0.9, 0.1), (1.5, 0.5))},
    **{f"starved, runs every {seconds} s": partial(_pauses, seconds, 0.0003) for seconds in (0.4, 1)},
    **{f"a write takes {seconds} s": partial(_slow_disk, seconds) for seconds in (0.5, 1.5, 60)},
    **{f"delay of {ms} ms": partial(_port, PortFault(delay=ms * MS)) for ms in (200, 500)},
    **{f"loss of {part} %": partial(_port, PortFault(part / 100, part / 100)) for part in (20, 50)},
    "narrow port of a member": _narrow_member,
    "narrow port after a restart": _narrow_newcomer,
}
_TWICE = ("port down 1.5 s, up 1.5 s", "paused 0.9 s, runs 0.1 s", "delay of 200 ms", "loss of 50 %")
_OF_TWO: dict[str, Course] = {
    "one broken path": _broken_path,
    "one silent, one with a slow disk": _second_disk,
    **{f"second silent in {state}": partial(_second_silent, state) for state in ("gather", "commit", "recovery")},
    **{f"two: {name}": partial(_in_turn, _OF_ONE[name]) for name in _TWICE},
}
SICKNESSES = {
    **{name: Sickness(course) for name, course in _OF_ONE.items()},
    "reaches one host": Sickness(partial(_reaches_one, 3_600), least_nodes=5),
    "reaches one host after another": Sickness(partial(_reaches_one, 1.5), least_nodes=5),
    **{name: Sickness(course, hosts=2, least_nodes=5) for name, course in _OF_TWO.items()},
}
