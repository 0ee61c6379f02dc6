"""Each step of ``vsync join`` and ``vsync keys rotate`` is interrupted, and the same command finishes the job.

A case is a step and a blow: ``kill -9`` of the command or of a daemon, or the cut of a host's cable. The failure
lasts until the others have noticed it. Locks stay valid at every member that would survive it without the command.
"""

import contextlib
import json
import signal

import pytest

from tests.effort import sample
from tests.lab.ring.network_namespaces import missing
from tests.managed.interruptions import NAMES, VOTES, Cluster, Locks
from tests.waiting import until
from vsync.cluster.keystore.folder import Folder

MISSING = missing()
pytestmark = [
    pytest.mark.long,
    pytest.mark.timing,
    pytest.mark.live,
    pytest.mark.skipif(bool(MISSING), reason=f"network namespaces: {MISSING}"),
]

NO_DAEMON = 4  #: the exit code
#: Of a change, at the member that makes it: the draft is on its disk; all members have it; the ring has delivered
#: the change, which is not in force yet; the draft is its present key store, but its keys are not in use yet.
POINTS = "written", "fetched", "ordered", "present"
AT_THE_MEMBER = ["request sent", *(f"admission {point}" for point in POINTS)]
IN_THE_COMMAND = ["secret written", "reply received", "state written", "configuration written"]
IN_THE_DAEMON = ["daemon started", "ring joined"]
#: By the number of nodes before the join.
VOTE_STEPS = {
    1: [],
    2: [f"vote {change} ordered" for change in ("a 2", "b 1", "c 1", "a 1")],
    3: [f"vote d 1 {point}" for point in POINTS[1:3]],
}


def join_cases():
    """Node a invites and gives the votes; b is another member."""
    for size, votes in VOTE_STEPS.items():
        joiner = NAMES[size]
        for step in (IN_THE_COMMAND[0], *AT_THE_MEMBER, *IN_THE_COMMAND[1:], *IN_THE_DAEMON, *votes):
            blows = [("kill", "command"), ("cut", joiner)]
            blows += [("kill", joiner)] * (step in IN_THE_DAEMON + votes)
            if size == 3 or step not in IN_THE_COMMAND:  # no member notices those steps, so one size is enough
                blows += [(how, member) for member in NAMES[: min(size, 2)] for how in ("kill", "cut")]
            yield from (case(size, step, *blow) for blow in blows)


def rotate_cases():
    """Node b rotates; a is another member."""
    blows = [("kill", "command"), *((how, member) for member in "ba" for how in ("kill", "cut"))]
    return [case(f"key {number} {point}", *blow) for number in (1, 2, 3) for point in POINTS for blow in blows]


def case(*values):
    return pytest.param(*values, id="-".join(map(str, values)).replace(" ", "_"))


@pytest.fixture(scope="module")
def cluster():
    with Cluster() as cluster:
        yield cluster


def survivors(size, victim):
    """Return the members that have a quorum without the victim, by the votes before the command."""
    left = {name: votes for name, votes in VOTES[size].items() if name != victim}
    return list(left) if 2 * sum(left.values()) > sum(VOTES[size].values()) else []


def strike(cluster, command, how, victim):
    if victim == "command":
        command.kill()
        assert command.wait() == -signal.SIGKILL
    elif how == "kill":
        assert cluster.pid(victim)
        cluster.stop(victim, signal.SIGKILL)
    else:
        cluster.network.cut(victim)


def noticed(cluster, members, how, victim):
    """Wait until both sides have a view without the other. That of the survivors must be primary."""
    if victim == "command":
        return

    def goes_on_without(name):
        status = cluster.status(name)
        absent = not any(row["member"] for row in status["nodes"] if row["name"] == victim)
        return absent and (status["view"]["primary"] or name not in survivors(len(members), victim))

    until(lambda: all(goes_on_without(name) for name in members if name != victim), f"a view without {victim}")
    if how == "cut" and victim in members:
        until(lambda: cluster.members(victim) == {victim}, f"a view of {victim} alone")


def bring_back(cluster, members, how, victim):
    """Start the member again, or mend its cable."""
    if how == "kill":
        cluster.start(victim)
        return
    cluster.network.mend(victim)
    until(lambda: all(cluster.members(name) >= set(members) for name in members), f"the return of {victim}")


def ended(command, more=()):
    """Return its output if it has succeeded. Otherwise it was killed, or has said why. ``more``: exit codes."""
    output, errors = command.communicate(timeout=150)
    assert command.returncode in (0, 1, *more, -signal.SIGKILL), errors
    assert "Traceback" not in errors
    assert errors or command.returncode <= 0
    return output if command.returncode == 0 else ""


@pytest.mark.parametrize(("size", "step", "how", "victim"), sample(join_cases(), one_in=67))
def test_join(cluster, size, step, how, victim):
    joiner = NAMES[size]
    with cluster.of(size) as members, Locks(cluster, survivors(size, victim)) as locks:
        locks.take()
        words = "join", cluster.invitation()
        gives_up = (how, victim) == ("cut", joiner)  # nobody else may notice this cut, so it outlasts the command
        with contextlib.ExitStack() as stack:
            with (
                cluster.stop_at(joiner, "command ends"),  # so that there is still a command to kill
                cluster.stop_at(joiner if step in IN_THE_COMMAND + IN_THE_DAEMON else "a", step) as reached,
            ):
                command = stack.enter_context(cluster.running(joiner, *words, *["--wait", "2s"] * gives_up))
                reached()
                strike(cluster, command, how, victim)
            noticed(cluster, members, how, victim)
            if gives_up:
                ended(command)
                cluster.network.mend(joiner)
            elif victim in members:
                bring_back(cluster, members, how, victim)
            elif victim == joiner:
                command.kill()  # it may wait for its daemon, which only the next command starts
            if not gives_up:
                ended(command)
        cluster(joiner, *words)
        cluster.settled(size + 1)


def only_key(cluster):
    """Wait until all nodes have one key and no other, on their disks and in use. Return its fingerprint."""

    def found():
        stored = [Folder(cluster.folder / name / "state").read().store.keys.accepted for name in "abc"]
        used = [row for name in "abc" for row in cluster.status(name)["transport"]["keys"]]
        keys = {key.fingerprint for accepted in stored for key in accepted}
        keys |= {row[field] for row in used for field in ("key", "next_key", "previous_key") if row[field]}
        return len(keys) == 1 and keys.pop()

    return until(found, "one key at all nodes")


@pytest.mark.parametrize(("step", "how", "victim"), sample(rotate_cases(), one_in=31))
def test_rotate(cluster, step, how, victim):
    words = "keys", "rotate", "--json"
    with cluster.of(3) as members, Locks(cluster, survivors(3, victim)) as locks:
        locks.take()
        former = only_key(cluster)
        with contextlib.ExitStack() as stack:
            with cluster.stop_at("b", step) as reached:
                command = stack.enter_context(cluster.running("b", *words))
                reached()
                strike(cluster, command, how, victim)
            noticed(cluster, members, how, victim)
            if victim in members:
                bring_back(cluster, members, how, victim)
            if output := ended(command, [NO_DAEMON] * ((how, victim) == ("kill", "b"))):
                assert json.loads(output)["key"] == only_key(cluster) != former
        cluster.together(members)
        assert json.loads(cluster("b", *words))["key"] == only_key(cluster) != former
        cluster.settled(3)
