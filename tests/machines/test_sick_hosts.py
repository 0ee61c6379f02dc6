"""Sick hosts in clusters of ``vsync init``: what programs see, and what an operator is told.

Tests that allow no lapse or no probation run alone, because other tests could make the healthy hosts sick too.
Fixed times in this file are the lengths of faults.
"""

import contextlib
import json
import re
import shlex
import shutil
import time

import pytest

import dlm
from tests.machines.advice import PATIENCE_S, findings, follow, healthy
from tests.machines.incidents import wait_for_members
from tests.machines.programs import Use, two_holders
from tests.machines.rig import MARKS, ROOT, Rig, are_together, at_once, eventually
from vsync.monitoring.metrics.metric import NODE
from vsync.monitoring.web.monitor import describe

pytestmark = [pytest.mark.long, pytest.mark.timing, *MARKS]
both_transports = pytest.mark.parametrize("transport", ["zmq", "udp"])

SHORT_PROBATION_S = 8
PAUSES = """
import os, signal, sys, time
for length in sys.argv[2:]:
    for number, seconds in ((signal.SIGSTOP, float(length)), (signal.SIGCONT, 0.002)):
        os.kill(int(sys.argv[1]), number)
        time.sleep(seconds)
"""


@pytest.fixture
def rig():
    with Rig(forks=True) as rig:
        yield rig
        print(rig.report(log_bytes=3000))
        assert two_holders(rig.programs) == []


@contextlib.contextmanager
def undisturbed(*machines):
    """On each machine a program holds a lock that must stay valid. Afterwards they must still take turns."""
    programs = [each.program(Use(each.name), Use("turns", seconds=0.2)) for each in machines]
    assert eventually(lambda: all(each.valid(each.machine.name) for each in programs), PATIENCE_S)
    yield
    ended = time.monotonic()

    def has_had_a_turn(program):
        return any(span.name == "turns" and span.first > ended for span in program.spans())

    assert eventually(lambda: all(map(has_had_a_turn, programs)), PATIENCE_S)
    for program in programs:
        name = program.machine.name
        spans = [span for span in program.spans() if span.name == name]
        assert (len(spans), program.valid(name), program.losses()) == (1, True, []), f"a lock of {name} has lapsed"


def probation_s(machine):
    """Return the longest remaining probation that this machine knows of."""
    return max((row["probation_us"] for row in machine.status()["ring"]["sick_nodes"]), default=0) / 1e6


def had_probation(machines):
    return any("probation_started" in machine.log() for machine in machines)


def pause(machine, *lengths):
    """Stop the daemon for each of these times, with a few milliseconds in between."""
    machine.must(f"python -Sc {shlex.quote(PAUSES)} $(cat DIR/state/lock) {' '.join(map(str, lengths))}")


def flap_until_probation(sick, member, longer_than=0):
    """Cut a machine off each time it has returned."""
    rig = sick.rig
    for _ in range(8):
        rig.partition([sick])
        assert eventually(lambda: sick.name not in member.members(), PATIENCE_S)
        rig.reconnect()
        assert eventually(lambda: probation_s(member) > longer_than or are_together(rig.machines), PATIENCE_S)
        if probation_s(member) > longer_than:
            return
    pytest.fail(f"{sick} is not put on probation")


def use_fuse_disk(machine):
    """Serve the state directory by FUSE. Writes block while the process in ``disk.pid`` is stopped."""
    machine.must("vsync stop --force --dir DIR")
    # The shell stays in between, because nsenter would stop together with its child.
    server = machine.spawn("bindfs -f DIR/state DIR/state & echo $! > disk.pid; wait")
    assert eventually(lambda: server.poll() is not None or not machine.run("mountpoint DIR/state").code, PATIENCE_S)
    if server.poll() is not None:
        pytest.skip("FUSE cannot be used here")
    assert machine.boot()


@pytest.mark.alone
@pytest.mark.skipif(not shutil.which("bindfs"), reason="bindfs is not installed")
@both_transports
def test_a_hung_disk_costs_no_other_host_a_lock(rig, transport):
    """The sick host is in the middle of the ring, so only some nodes get the commit token."""
    machines = rig.cluster("abcde", f"--transport {transport}")
    a, b, sick, d, e = sorted(machines, key=lambda machine: machine.status()["node"]["id"])
    use_fuse_disk(sick)
    rig.together(machines)
    with undisturbed(a, b, d, e):
        sick.must("kill -STOP $(cat disk.pid)")
        a.must("vsync config set timing.keep_ms=11s")  # a change makes every node write
        wait_for_members(a, [each.name for each in (a, b, d, e)])
    assert eventually(lambda: "disk_hung" in [row["code"] for row in findings(a)], PATIENCE_S)
    sick.must("kill -CONT $(cat disk.pid)")
    rig.together(machines)


@pytest.mark.alone
@both_transports
def test_a_host_with_a_flapping_port_stays_out_and_costs_no_other_host_a_lock(rig, transport):
    sick, b, c = rig.cluster(options=f"--transport {transport}")
    first = sick.hold("job")
    assert eventually(first.valid, PATIENCE_S)
    second = b.hold("job")
    with undisturbed(b, c):
        flap_until_probation(sick, b)
        view = b.status()["view"]["id"]
        for up_s in (1.5, 0.1):
            time.sleep(up_s)
            rig.partition([sick])
            time.sleep(1.1)
            rig.reconnect()
        assert b.status()["view"]["id"] == view
        assert eventually(lambda: second.valid() and not first.valid(), PATIENCE_S)


@pytest.mark.alone
def test_a_starved_host_costs_no_other_host_a_lock(rig):
    a, b, sick = rig.cluster()
    with undisturbed(a, b):
        for _ in range(6):
            pause(sick, 0.9, 1.1, 1.1)
            assert eventually(lambda: probation_s(a) or are_together(rig.machines), PATIENCE_S)
            if probation_s(a):
                break
    assert had_probation([a])


@pytest.mark.alone
def test_equal_pauses_of_all_hosts_put_none_on_probation(rig):
    machines = rig.cluster()
    for _ in range(3):
        at_once(lambda machine: pause(machine, 0.9, 1.1), machines)
        healthy(machines)
    assert not had_probation(machines)


def test_a_probation_is_shown_and_the_printed_command_ends_it(rig):
    a, b, c = machines = rig.cluster()
    flap_until_probation(c, a, longer_than=SHORT_PROBATION_S)
    assert eventually(lambda: probation_s(c) and not c.is_primary(), PATIENCE_S)

    def is_shown(machine):
        """The sick host knows its probation only from recent calls, so one look can miss it."""
        status, words = machine.status(), r"c is on probation for another \d.* no locks .* keep_ms \(10 s\)"
        found[:] = findings(machine)
        row = next(row for row in describe(status)["nodes"] if row["name"] == "c")
        samples = next(each for each in NODE if each.name == "vsync_probation_seconds").samples(status)
        return (
            any(re.search(words, each["cause"]) for each in found)
            and re.search(words, machine.run("vsync status").said)
            and (row["state"], "on probation" in row["why"]) == ("sick", True)
            and [labels for labels, seconds in samples if seconds] == [["c"]]
        )

    assert '"event": "probation_started", "level": "warning"' in a.log() + b.log()
    found = []
    for machine in (a, c):
        assert eventually(lambda machine=machine: is_shown(machine), PATIENCE_S)
        assert not re.search("nodes remove|power it on|bootstrap", str(found))
    with dlm.connect(c.url) as locks, pytest.raises(TimeoutError):
        locks.acquire("job", timeout=0.2)
    for machine, node, why in ((c, "c", "on a member"), (a, "b", "not on probation"), (a, "x", "no node 'x'")):
        done = machine.run(f"vsync nodes end-probation {node}")
        assert (done.code, why in done.said) == (1, True)

    follow(c, next(row for row in found if row["code"] == "on_probation"), "repaired")
    healthy(machines)
    assert "an operator has ended it" in a.log() + b.log()


@pytest.mark.alone
def test_planned_restarts_never_lead_to_probation(rig):
    """Four crashes in the same time would."""
    *_, c = machines = rig.cluster()
    stop = "vsync stop --force --dir DIR"
    for lines in 2 * ([stop], ["kill -TERM $(cat DIR/state/lock)"], ["vsync drain", stop]):
        for line in lines:
            c.must(line)
        assert eventually(lambda: not c.has_daemon(), PATIENCE_S)
        assert c.boot()
        rig.together(machines)
    assert not had_probation(machines)


def test_the_commands_of_the_manual_set_the_fast_timers_and_the_defaults(rig):
    (a,) = rig.cluster("a")

    def settings():
        return json.loads(a.must("vsync config show --json").out)["settings"]

    defaults = settings()
    section = (ROOT / "docs/failures.md").read_text().partition("### Fast timers")[2]
    fast, back = re.findall(r"^vsync config set .*", section, re.MULTILINE)
    a.must(fast)
    assert settings()["timing.token_ms"] == 250
    a.must(back)
    assert settings() == defaults
