"""An operator who does what ``vsync check`` prints, on the machines of a rig.

Commands run as they are printed, with the placeholders filled in and questions answered with yes. For work by hand
the test supplies ``hands``: by action, a function that gets the machine of the step.
"""

import json
import re
import time

import dlm
from tests.machines.rig import are_together, at_once, eventually
from vsync.monitoring import health
from vsync.monitoring.health.finding import ANY_MEMBER

PATIENCE_S = 120  #: with calm timers, a cluster that has lost its locks grants none for 36 s
#: Findings about the last minutes, which no remedy ends. A busy machine causes them, too.
PAST = frozenset({"paused", "disk_slow", "dropped_out", "locks_lost", "ring_unstable"})
#: Steps that change nothing.
PASSIVE = ("look", "wait", "keep_off")
#: After these, the manual has the operator accept a loss of facts. Nothing else may lead to one.
_DISASTER = re.compile(r"# .*\b(restore \S+ --|bootstrap --override)")


def findings(machine, ignored=PAST):
    """Return the warnings and critical findings of ``vsync check`` on this machine, the worst first."""
    noted = len(machine.rig.transcript)
    reply = json.loads(machine.run("vsync check --json --dir DIR -t 30").out)
    assert reply["level"] != "unknown", reply
    found = [row for row in reply["findings"] if row["level"] != "ok" and row["code"] not in ignored]
    for place in range(noted, len(machine.rig.transcript)):
        machine.rig.transcript[place] = machine.rig.transcript[place].partition("\n         {")[0]
    for row in found:
        machine.rig.note(f"{machine} finds {row['code']}: {row['cause']} -> {row['remedy']}")
    return found


def finding(machine, code, where=lambda row: True):
    """Wait until ``vsync check`` on this machine has a finding with this code, and return it."""
    rows = eventually(lambda: [row for row in findings(machine) if row["code"] == code and where(row)], PATIENCE_S)
    assert rows, f"{machine} does not find {code}"
    return rows[0]


def steps_of(found, when=""):
    """Return one alternative of a remedy."""
    return [step for step in found["steps"] if step["when"] == when]


def follow(machine, found, when="", hands=None, cluster=None, strict=True):
    """Carry out one alternative of a finding that ``machine`` has printed. Return whether all commands succeeded.

    ``cluster``: the machines that names of nodes refer to, as a list or by name; by default the newest ones.
    ``strict``: a command that fails, and work that ``hands`` cannot do, fail the test.
    """
    steps, hands, invitation = steps_of(found, when), hands or {}, ""
    assert steps, f"{found['code']} has no remedy for {when!r}: {found['remedy']}"
    given = cluster if isinstance(cluster, dict) else {each.name: each for each in cluster or ()}
    by_name = {each.name: each for each in machine.rig.machines} | given | {machine.name: machine}
    for step in steps:
        assert (step["command"] or step["text"]) in found["remedy"]
        host = _host(step["host"], machine, by_name, (given or by_name).values())
        if step["action"] in hands:
            hands[step["action"]](host)
        elif step["action"] != "run":
            assert step["action"] in PASSIVE or not strict, f"nobody can {step['text']}"
        elif host is None or not host.is_on:
            assert not strict, f"there is no host for {step}"
            return False
        else:
            line = re.sub(r"(\S+)=ADDRESS", lambda pair: f"{pair[1]}={by_name[pair[1]].address}", step["command"])
            line = line.replace("ADDRESS", host.address).replace("NODE", machine.name)
            done = host.run(line.replace("INVITATION", invitation), typed="y\n")
            if done.code:
                assert not strict, f"{line} fails on {host}: {done.said}"
                return False
            if "vsync invite" in line:
                invitation = done.out.split()[-1]
    return True


def healthy(machines):
    """Wait until exactly these machines are the cluster, none of them finds anything, and a lock is granted."""
    machines[0].rig.together(machines)
    last = machines[-1]

    def remaining():
        """The same checks in this process, which saves a start of Python for each machine."""
        rows = [row for each in machines for row in health.findings(each.status()) if row.code not in PAST]
        is_lost = any(row.code in ("facts_outdated", "states_outdated") for row in rows)
        if is_lost and _DISASTER.search("\n".join(last.rig.transcript)):
            last.run("vsync recover", typed="y\n")
        return rows

    assert eventually(lambda: not remaining() and not findings(last), PATIENCE_S), remaining()
    with dlm.connect(last.url) as locks:
        locks.acquire("healthy", timeout=PATIENCE_S).release()


def heal(machines, choose=lambda machine, found: "", hands=None, seconds=240):
    """Follow the advice on all machines until they are a healthy cluster.

    ``choose`` returns the alternative that is true for a finding, or ``None`` to pass over it. What a host says
    about its own daemon goes first, and a remedy that was tried goes last.
    """
    end, tried = time.monotonic() + seconds, []
    while True:
        running = [machine for machine in machines if machine.is_on]
        found = [(at, row) for at, rows in zip(running, at_once(findings, running), strict=True) for row in rows]
        if not found and are_together(machines):
            return
        assert time.monotonic() < end, "the advice of vsync check does not lead to a healthy cluster"
        found.sort(key=lambda each: (tried.count((each[0], each[1]["code"])), each[1]["check"] != "daemon"))
        for machine, row in found:
            when = choose(machine, row)
            if any(step["action"] in ("run", *(hands or ())) for step in steps_of(row, when)):
                tried.append((machine, row["code"]))
                follow(machine, row, when, hands, machines, strict=False)
                break
        eventually(lambda: are_together(machines), 2)


def _host(name, checked, by_name, cluster):
    if name == ANY_MEMBER:
        members = (each for each in cluster if each is not checked and each.is_on and each.is_primary())
        return next(members, None)
    at_address = (each for each in checked.rig.machines if each.is_on and name.startswith(f"{each.address}:"))
    return by_name.get(name or checked.name) or next(at_address, None)
