"""Entries reach many members in portions, and in their order."""

import pytest

from tests.mutation import fails_with, reverted
from tests.vsync.core.counted_cores import GENERATION, CountedCores, stored_states
from vsync.core.core import Push
from vsync.services.states.followers import Followers

LARGE = bytes(500_000)


@pytest.fixture
def cores():
    cores = CountedCores(3, dict.fromkeys([1, 2, 3], stored_states(2, range(1))))
    cores.settle()
    return cores


def members_of(cores, count, name="s0"):
    cores.follow(members := [cores.open(2) for _ in range(count)], name)
    cores.pushes.clear()
    return members


def slow_down(cores):
    cores.cores[2].states._followers.backlog.pause = 20_000


def told(cores, member):
    return [push.kind for _, push in cores.pushes if push.session == member[1] and push.service == "states"]


def test_a_large_write_is_shared_by_its_pushes_and_sent_in_portions(cores):
    members = members_of(cores, 40)
    cores.is_counting = True
    cores.write(members[0], LARGE)
    assert len(cores.pushes) == len(members)
    assert len({id(push.data) for _, push in cores.pushes}) == 1
    assert cores.longest < cores.lines / 4


def test_another_state_does_not_wait_for_those_portions(cores):
    members, (other,) = members_of(cores, 40), members_of(cores, 1, "s1")
    slow_down(cores)
    cores.post(members[0], "states", "write", group="s0", serial=1, seen=0, version=0, writes=[LARGE])
    cores.until(lambda: cores.pushes)
    cores.write(other, b"small", "s1")
    assert told(cores, other) == ["entry"]
    assert told(cores, members[-1]) == []


def test_a_deletion_does_not_overtake_an_entry(cores):
    members = members_of(cores, 40)
    slow_down(cores)
    cores.post(members[0], "states", "write", group="s0", serial=1, seen=0, version=0, writes=[LARGE])
    cores.until(lambda: cores.pushes)
    cores.call(members[0], "states", "delete", group="s0", generation=GENERATION)
    assert {tuple(told(cores, member)) for member in members} == {("entry", "reset")}


@fails_with(reverted(Followers._push_entry, " and each.index < index", ""))
def test_a_member_is_not_sent_the_waiting_entries_that_its_plan_has(cores):
    """It would ignore them, and with them the end of its credit."""
    members = members_of(cores, 40)
    slow_down(cores)
    for writer in members[:2]:
        cores.post(writer, "states", "write", group="s0", serial=1, seen=0, version=0, writes=[LARGE])
    cores.until(lambda: cores.cores[2].states._followers.by_name["s0"].index == 3)
    plan = cores.call(
        members[0], "states", "follow", group="s0", writer=b"w", generation=GENERATION, reloads=0, index=2
    )
    assert (plan["index"], told(cores, members[0])) == (3, ["entry"])


@fails_with(reverted(Followers._push_entry, "0 if is_behind else", "0 if False else"))
def test_members_ask_for_a_plan_if_another_node_writes_faster_than_theirs_can_push(cores, monkeypatch):
    """Nothing slows that writer down, and each reply to a member waits behind all earlier entries."""
    monkeypatch.setattr("vsync.services.states.followers.WAITING_PUSHES", 200)
    members = members_of(cores, 40)
    cores.follow([writer := cores.open(1)])
    slow_down(cores)
    cores.cores[2].states._followers.backlog.portion = 10
    for _ in range(40):
        cores.write(writer, b"small")
    assert cores.call(members[0], "states", "sync", group="s0") == {"index": 41}
    entries = [push for _, push in cores.pushes if push.kind == "entry"]
    for member in members:
        *earlier, last = (push.data["last"] for push in entries if push.session == member[1])
        assert (any(earlier), last, len(earlier) < 5) == (False, True, True)


@pytest.mark.parametrize("service", ["group", "states"])
def test_a_portion_shrinks_with_the_cpu_limit(cores, service):
    core, done = cores.cores[2], []
    backlog = core.groups.backlog if service == "group" else core.states._followers.backlog
    core.cpus = 0.1
    backlog.add("g", lambda _: (done.append(unit) or 1 for unit in range(backlog.portion)), core.now + 1)
    assert 0 < len(done) <= backlog.portion // 10
    done.clear()
    backlog.fire(core.now + 2)
    assert 0 < len(done) <= backlog.portion // 10


def test_a_write_is_charged_by_its_bytes_and_members(cores):
    def work(name, data):
        core, client = cores.cores[1], cores.open(1)
        core.admission.left = 0
        cores.post(client, "states", "write", group=name, writes=[data])
        return core.admission.waiting[client[1]][0].work

    members_of(cores, 40)
    assert 1 == work("s1", b"small") < work("s0", b"small") < work("s1", LARGE) < work("s0", LARGE) / 4


def test_that_charge_does_not_inflate_the_allowance(cores):
    """The token is hardly delayed, so the node would conclude that so much work fits into a visit."""
    (writer, *_), admission = members_of(cores, 40), cores.cores[2].admission
    left = admission.left
    cores.post(writer, "states", "write", group="s0", serial=1, seen=0, version=0, writes=[bytes(50_000)])
    assert admission.left == left - 1


def test_a_node_that_is_late_rests_between_the_portions(cores):
    members, core = members_of(cores, 40), cores.cores[2]
    cores.post(members[0], "states", "write", group="s0", serial=1, seen=0, version=0, writes=[LARGE])
    cores.until(lambda: cores.pushes)
    counts = []
    for delay in 100_000, 250_000, 50_000:
        cores.now += delay
        core.states.fire(cores.now)
        counts.append(sum(type(output) is Push for output in core.take_outputs()))
    assert [bool(count) for count in counts] == [False, False, True]


def test_entries_that_still_wait_at_a_view_change_come_with_the_next_plan(cores):
    members = members_of(cores, 40)
    slow_down(cores)
    cores.post(members[0], "states", "write", group="s0", serial=1, seen=0, version=0, writes=[LARGE])
    cores.until(lambda: cores.pushes)
    cores.cores[1].reform("a test")
    cores.settle()
    assert (told(cores, members[0]), told(cores, members[-1])) == (["entry", "reset"], ["reset"])
    args = {"group": "s0", "writer": b"w", "generation": GENERATION, "reloads": 0, "index": 1}
    assert cores.call(members[-1], "states", "follow", **args)["index"] == 2


def test_entries_that_a_view_change_has_superseded_cost_nothing_for_each_member(cores):
    """They count as no work, so one portion takes many of them, just when the new ring needs the node."""
    members, followers = members_of(cores, 100), cores.cores[2].states._followers
    followers.backlog.pause = 100_000
    for index in range(2, 102):
        followers.publish("s0", index, b"small")
    followers.end_view()
    cores.is_counting = True
    cores.until(lambda: "reset" in told(cores, members[0]))
    assert cores.longest < 100 * len(members)
