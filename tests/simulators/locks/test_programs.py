"""The real client in the simulator (``tests.lab.locks.programs``): what a program sees, under the virtual clock."""

from __future__ import annotations

import gc
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

import dlm
from dlm.protocol.modes import MODES
from dlm.types.locks import LOW_LEVEL, Flag
from tests.dlm.stage import IDLE, Stage
from tests.lab.locks.mutants import CALM, DEATHS
from tests.lab.locks.programs.beliefs import Belief, would_be_valid
from tests.lab.locks.programs.habits import Habits
from tests.lab.locks.programs.lasting import Rival
from tests.lab.locks.programs.names import JOB, SPARE_JOB
from tests.lab.locks.programs.program import Program
from tests.lab.locks.workload import LockPlugin
from tests.lab.ring.simulator.run import run
from vsync.flows.flow import Flow
from vsync.testing.evs_views import Violation

BUSY = Habits(
    programs=2, interval=15_000, tasks=2, modes=MODES, spaces=("default", "a"), own=0.3, flags=0.2, converting=0.5,
    writing=0.2, together=0.2, caching=0.3, repeating=0.3, breaking=0.03, late=10_000, stop=0.02, end=0.05,
    remote=0.4, cut=0.05, other_users=0.3, other_clocks=0.3, recipes=0.1, nesting=0.3,
)  # fmt: skip


class Programmed(Stage):
    """A cluster with programs that make the calls of the test."""

    def __init__(self) -> None:
        super().__init__(habits=replace(IDLE, programs=Habits(0, 1, remote=1.0)))
        self.programs = self.locks.programs
        self.lease_s = self.cluster.options.timing.lease / 1e6

    def program(self, node: int, **traits: Any) -> Program:
        return self.programs.start(self.cluster[node], **traits)

    def begin(self, program: Program, call: Callable[[], Flow[Any]]) -> list[Any]:
        """Begin a call. The list gets its result or its exception; the rules see a handle."""
        outcome: list[Any] = []

        async def task() -> None:
            try:
                outcome.append(await call())
            except dlm.DLMError as error:
                outcome.append(error)
            if isinstance(outcome[0], dlm.AsyncHeld):
                program.got(outcome[0])

        program.process.spawn(task)
        return outcome

    def call(self, program: Program, call: Callable[[], Flow[Any]]) -> Any:
        outcome = self.begin(program, call)
        self.until(lambda: outcome)
        return outcome[0]

    def acquire(self, program: Program, **more: Any) -> Any:
        return self.call(program, lambda: program.client.acquire("r", **more))


def read_by_a_rival(name: bytes, value: bytes) -> bytes:
    stage = Programmed()
    writer = stage.program(1)
    held = stage.call(writer, lambda: writer.client.acquire(name))
    stage.call(writer, lambda: held.convert(dlm.Mode.NL, value=value))
    rival = Rival(stage.program(2), name, breaks=False)
    stage.call(rival.program, rival._take)
    return rival.held[0].value


def test_a_rival_may_read_what_a_recipe_has_written() -> None:
    for name in (JOB, SPARE_JOB, b"k0/leader", b"c0/counter"):
        assert read_by_a_rival(name, b"no fence") == b"no fence"


def test_a_rival_must_read_a_fence_from_any_other_name() -> None:
    with pytest.raises(Violation) as raised:
        read_by_a_rival(b"k1", b"no fence")
    assert raised.value.rule == "VALUE"


def test_a_time_out_counts_virtual_time_also_if_the_daemon_hangs() -> None:
    stage = Programmed()
    program = stage.program(1)
    stage.call(program, program.client.open)
    stage.cluster.advance(0.1)
    stage.cluster[1].pause()
    began = stage.cluster.now
    assert isinstance(stage.acquire(program, timeout=3), dlm.LockTimeout)
    assert 3 <= stage.cluster.now - began < 4.1


def test_a_program_connects_again_after_a_restart_of_its_daemon() -> None:
    stage = Programmed()
    program = stage.program(1)
    first = stage.acquire(program)
    stage.cluster.crash(1)
    stage.cluster.restart(1)
    stage.cluster.settle()
    assert isinstance(stage.acquire(program), dlm.SessionLost), "a look of the rules has not told the program"
    assert not first.valid
    assert stage.acquire(program).fence > first.fence


def test_a_stopped_program_relies_on_its_lock_until_the_lease_of_its_dead_daemon_ends() -> None:
    stage = Programmed()
    holder, other = stage.program(1), stage.program(2)
    held = stage.acquire(holder)
    holder.stop(60_000_000)
    stage.cluster.crash(1)
    stage.cluster.advance(stage.lease_s / 4)
    assert held.valid
    assert stage.acquire(other).valid
    assert not held.valid


@pytest.mark.parametrize("fault", ["cut", "reset"])
def test_a_remote_program_keeps_its_lock_for_its_lease_when_its_connection_fails(fault: str) -> None:
    stage = Programmed()
    holder, other = stage.program(1, remote=True), stage.program(2)
    held = stage.acquire(holder)
    if fault == "reset":
        holder.channel.reset()
    else:
        holder.channel.cut = True
    stage.cluster.advance(stage.lease_s / 8)
    assert held.valid
    assert stage.acquire(other).valid
    assert not held.valid


def test_a_daemon_leaves_only_after_the_lease_of_a_remote_program_that_is_cut_off() -> None:
    stage = Programmed()
    holder = stage.program(1, remote=True)
    held = stage.acquire(holder)
    holder.channel.cut = True
    stage.cluster[1].leave()
    stage.until(lambda: not stage.cluster[1].up)
    assert not held.valid


def test_the_rule_for_holders_judges_the_mode_that_the_handle_claims() -> None:
    stage = Programmed()
    first, second = stage.program(1), stage.program(2)
    stage.acquire(first, mode="PR")
    held = stage.acquire(second, mode="PR")
    second.judge()
    held._record.mode = dlm.Mode.EX
    with pytest.raises(Violation, match="GRANT-Q2"):
        second.judge()


def test_a_look_of_the_rules_changes_nothing_in_the_client() -> None:
    stage = Programmed()
    holder, breaker = stage.program(1), stage.program(2)
    held = stage.acquire(holder)
    holder.stop(60_000_000)
    stage.begin(breaker, lambda: breaker.client.break_lock("r"))
    stage.until(lambda: not would_be_valid(held))
    assert held._lost_reason is None
    assert not held._session.registered[held._serial].told
    assert not Belief(holder, held).over
    assert not held.valid


def test_a_call_that_never_ends_is_reported() -> None:
    stage = Stage(habits=replace(IDLE, programs=Habits(1, 10_000, names=1)))
    stage.granted(stage.locks.lock(stage.client(1), b"r0", headque=True, nodlckblk=True))
    stage.cluster.advance(0.5)
    stage.locks.programs.settle(stage.cluster)
    with pytest.raises(Violation, match=r"acquire\(b'r0'\) has not ended"):
        stage.cluster.settle()


def busy(seed: int, stress: Any = CALM) -> tuple[str, Counter[str]]:
    plugin = LockPlugin(seed, replace(IDLE, programs=BUSY))
    result = run(replace(stress, seed=seed), [plugin])
    assert result.violation is None
    return result.trace.hash, plugin.programs.met


@pytest.mark.long
def test_a_seed_replays_exactly_whenever_garbage_is_collected(monkeypatch) -> None:
    # The simulator's own threshold, and that of the test run, can be too high for a single collection in this run.
    monkeypatch.setitem(run.__globals__, "_SELDOM", 0)
    before, collections = gc.get_threshold(), []

    def count(phase: str, info: object) -> None:
        collections.append(phase)

    gc.set_threshold(0)  # never
    try:
        first = busy(2, DEATHS)
        gc.set_threshold(700)  # Python's default
        gc.callbacks.append(count)
        second = busy(2, DEATHS)
        gc.callbacks.remove(count)
    finally:
        gc.set_threshold(*before)
    assert collections
    assert first == second


@pytest.mark.long
def test_the_programs_use_every_flag_and_meet_what_is_rare() -> None:
    missing = {str(flag.name).lower() for flag in Flag if not flag & LOW_LEVEL}
    missing |= {"altmode", "valnotvalid", "together", "broken", "taken again", "space closed", "cut", "stopped"}
    missing |= {"Interrupted", "Deadlock", "LockTimeout", "PermissionDenied", "permit", "term", "advice"}
    missing |= {"candidate stopped"}
    for seed in range(1, 101):
        missing -= set(busy(seed)[1])
        if not missing:
            return
    raise AssertionError(f"not met in 100 runs: {missing}")
