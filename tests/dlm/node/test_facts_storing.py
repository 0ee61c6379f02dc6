"""Which replies wait for the disks, and what a new table gets from them."""

from __future__ import annotations

import pytest

from dlm.protocol.modes import EX, NL, PR
from dlm.table import facts
from tests.dlm.disks import COUNTER, DiskStage
from tests.dlm.keeping import KEEP_S, LEASE_S
from tests.dlm.raw_sessions import Raw, secret
from tests.lab.locks.facts.mutants import MUTANTS
from tests.lab.ring.frame_faults import MESSAGE_FRAMES, TYPE_AT
from tests.lab.ring.simulator.host import SESSION
from tests.mutation import fails_with, named
from vsync.store.copies import Copy


def test_a_majority_continues_with_the_newest_copy():
    stage = DiskStage()
    stage.hang(1)
    assert [stage.add(node) for node in (1, 2, 3)] == [1, 2, 3]
    stage.power_cut(1, 3)
    assert stage.add(1) == 4


def test_ordinary_locks_cause_no_write_and_no_report():
    stage = DiskStage()
    stage.add(1)
    stage.cluster.advance(LEASE_S)
    seen = []
    for node in stage.cluster:
        node.core.write_rows = node.core.send_report = lambda *what: seen.append(what)
    for client in (Raw(stage, 1), Raw(stage, 2)):
        assert client.lock(valblk=True)["fence"]
        assert client.call("unlock", h=1, valblk=True, value=b"v") == {}
    stage.cluster.advance(LEASE_S)
    assert seen == []


def test_a_value_that_one_disk_has_reaches_nobody_until_the_repair():
    stage = DiskStage()
    stage.add(1)
    stage.hang(2, 3)
    adder, reader, locker = Raw(stage, 1), Raw(stage, 2), Raw(stage, 3)
    added = adder.send("count", name=COUNTER, amount=1)
    assert stage.is_unanswered(adder, added)
    read = reader.send("count", name=COUNTER)
    locked = locker.send("lock", h=1, name=COUNTER, mode=PR, valblk=True)
    assert stage.is_unanswered(reader, read)
    assert locked not in locker.results
    assert locker.lock(2, b"ordinary", valblk=True)["fence"]
    assert [row["nodes"] for row in reader.call("waiting") if row["for"] == "disks"] == [[2, 3]]
    stage.repair()
    assert {adder.result(added)["value"], reader.result(read)["value"], locker.result(locked)["value"]} == {b"2"}


def test_a_conversion_to_the_same_mode_reads_no_value_that_a_member_lacks():
    """That member's table continues if the others crash, whatever their disks have."""
    stage = DiskStage()
    stage.add(1)
    reader = Raw(stage, 2)
    reader.lock(1, COUNTER, NL)
    stage.cluster.network.drop = lambda src, dst, frame: dst == 3 and frame[TYPE_AT] in MESSAGE_FRAMES
    Raw(stage, 1).send("count", name=COUNTER, amount=1)
    stage.until(lambda: stage.locks.lockers[2].table.find(b"\0" + COUNTER).resource.value == b"2")
    read = reader.send("convert", h=1, mode=NL, valblk=True)
    stage.cluster.advance(LEASE_S / 8)
    assert stage.cluster[1].copies["facts"].rows == stage.cluster[2].copies["facts"].rows
    assert stage.cluster[1].copies["facts"].rows != stage.cluster[3].copies["facts"].rows
    assert read not in reader.results
    stage.cluster.network.drop = None
    assert reader.result(read)["value"] == b"2"


def test_a_grant_does_not_wait_for_additions_that_come_after_it():
    stage = DiskStage()
    stage.add(1)
    for node in stage.cluster:
        node._write_rows = lambda write, node=node: node.scheduler.after(5000, node._sync_rows, node.stops, write)
    adder, reader = Raw(stage, 1), Raw(stage, 2)
    for turn in range(60):
        adder.send("count", name=COUNTER, amount=1)
        stage.cluster.advance(0.002)
        if turn == 10:
            read = reader.send("lock", h=1, name=COUNTER, mode=NL, valblk=True)
    assert read in reader.results


def test_changes_do_not_pile_up_behind_stalled_disks():
    stage = DiskStage()
    stage.hang(2, 3)
    client = Raw(stage, 1)
    client.send("count", name=COUNTER, amount=1)
    stage.until(lambda: stage.locks.lockers[1].store.is_stalled)
    assert client.call("count", name=COUNTER, amount=1) == {"retry": "disks"}
    client.lock()
    assert client.call("pin", h=1) == {"pinned": False}
    stage.repair()
    assert stage.add(2) == 2


def test_a_hung_disk_does_not_make_its_node_grow(monkeypatch):
    monkeypatch.setattr(facts, "MAX_NOTED", 3)
    stage = DiskStage()
    stage.hang(3)
    client = Raw(stage, 1)
    for h in range(1, 20):
        client.call("count", name=(name := b"%d/counter" % h), amount=1)
        client.lock(h, name)
        assert client.call("pin", h=h, on=False) == {"pinned": False}
    assert stage.add(1) == 1
    assert len(stage.locks.lockers[3].table.facts.unwritten or ()) < 6
    stage.repair()
    stage.cluster.advance(LEASE_S)
    assert stage.cluster[3].copies["facts"].rows == stage.cluster[1].copies["facts"].rows


def test_a_value_that_was_found_on_one_disk_is_stored_again_before_it_is_read():
    stage = DiskStage()
    stage.add(1)
    stage.hang(2, 3)
    assert stage.leaves_unanswered(1, "count", name=COUNTER, amount=1)
    stage.crash(1, 2, 3)
    stage.start(1, 2, 3)
    stage.until(stage.grants, 4 * KEEP_S)
    assert stage.leaves_unanswered(1, "count", name=COUNTER)
    stage.power_cut(2, 3)
    assert stage.add(2, None) == 1


@fails_with(named(MUTANTS, "stored facts count as a saved table"))
def test_a_table_from_stored_facts_waits_for_kept_locks():
    stage = DiskStage()
    stage.add(1)
    program, held = stage.holder()
    program.cut_off()
    stage.power_cut(1, 2, 3)
    assert held.valid
    stage.takes_over(stage.waiter(), held)


def pinned_and_kept(stage, node=1, **args):
    client = Raw(stage, node)
    if args:
        client.call("space_create", **args)
    client.lock(valblk=True, **args)
    while not client.call("pin", h=1)["pinned"]:
        pass
    assert client.call("keep", h=1, secret=secret())["keep_us"]
    return client


@fails_with(named(MUTANTS, "a refused RESUME proves that a fact was written"))
def test_a_refused_resume_proves_no_write_that_the_disks_lack():
    stage = DiskStage()
    client = pinned_and_kept(stage)
    stage.hang(1, 2, 3)
    assert stage.is_unanswered(client, client.send("unlock", h=1, valblk=True, value=b"ran"))
    assert stage.leaves_unanswered(2, "resume", h=1, name=b"r", secret=secret(), move=1)
    stage.power_cut(1, 2, 3)
    began = stage.cluster.now
    assert Raw(stage, 2).resume() == "unknown"
    assert stage.cluster.now - began > KEEP_S


def test_a_job_resumes_its_lock_in_its_lockspace_while_most_disks_hang():
    stage = DiskStage()
    pinned_and_kept(stage, space="s")
    stage.hang(2, 3)
    assert stage.leaves_unanswered(2, "count", name=COUNTER, amount=1)
    stage.crash(1)
    stage.start(1)
    client = Raw(stage, 1)
    assert client.call("space_open", space="s")["name"] == "s"
    assert client.resume(space="s")["mode"] == EX


def test_a_new_lockspace_is_opened_only_when_it_is_stored():
    stage = DiskStage()
    stage.hang(2, 3)
    first, second = Raw(stage, 1), Raw(stage, 2)
    created = first.send("space_create", space="s", permissions=0o600)
    assert stage.is_unanswered(first, created)
    opened = second.send("space_open", space="s")
    assert stage.is_unanswered(second, opened)
    stage.repair()
    assert first.result(created) == second.result(opened)
    stage.power_cut(2, 3)
    assert Raw(stage, 3).call("space_open", space="s")["permissions"] == 0o600


def test_a_released_lockspace_stays_released_with_its_counters():
    stage = DiskStage()
    client = Raw(stage, 1)
    client.call("space_create", space="s")
    assert stage.add(2, 5, space="s") == 5
    assert client.call("space_release", space="s", force=2) == {}
    stage.power_cut(1, 2, 3)
    assert Raw(stage, 1).call("space_open", space="s") == "no_space"
    Raw(stage, 1).call("space_create", space="s")
    assert stage.add(2, space="s") == 1


def test_a_node_that_has_missed_the_release_of_a_lockspace_does_not_bring_it_back():
    stage = DiskStage()
    absent, present = Raw(stage, 3), Raw(stage, 1)
    absent.call("space_create", space="s")
    stage.cluster.partition({1, 2}, {3})
    stage.until(lambda: stage.cluster[1].core.view.nodes == (1, 2))
    assert present.call("space_release", space="s") == {}
    stage.cluster.heal()
    stage.until(lambda: stage.locks.lockers[3].replica.open and len(stage.cluster[3].core.view.nodes) == 3)
    assert absent.lock(space="s") == present.call("space_open", space="s") == "no_space"


def test_too_few_copies_wait_for_the_absent_node():
    stage = DiskStage()
    stage.hang(2)
    stage.add(1)
    stage.crash(1, 2, 3)
    stage.repair()
    stage.cluster[1].copies["facts"] = Copy(is_new=False)
    for node in (1, 2):
        stage.cluster.restart(node)
    stage.until(lambda: stage.locks.lockers[1].store.waits_for_copies)
    view = stage.cluster[1].core.view
    stage.cluster.advance(2 * KEEP_S)
    assert stage.cluster[1].core.view is view
    assert not stage.locks.lockers[1].replica.open
    stage.start(3)
    assert stage.add(1) == 2


@pytest.mark.parametrize("how", ["all nodes come", "override"])
def test_after_the_loss_of_most_copies_locks_work_and_facts_raise_until_that_is_accepted(how):
    stage = DiskStage()
    stage.add(1)
    stage.crash(1, 2, 3)
    for node in (1, 3):
        stage.cluster[node].copies["facts"] = Copy(is_new=False)
    if how == "override":
        for node in (1, 2):
            stage.cluster.restart(node)
        stage.until(lambda: stage.locks.lockers[1].store.waits_for_copies)
        stage.cluster[1].request(SESSION, 0, "node", "bootstrap", {"override": True})
        stage.until(lambda: stage.locks.lockers[1].replica.open)
    else:
        stage.start(1, 2, 3)
    for _ in ("now", "after another crash"):
        client = Raw(stage, 1)
        assert client.lock()["fence"]
        refused = [client.call("pin", h=1), client.call("confirm_facts"), client.call("space_create", space="s")]
        assert {stage.add(2), *refused} == {"outdated"}
        stage.power_cut(1, 2)
    assert Raw(stage, 2).call("accept_loss") == {"accepted": True}
    stage.power_cut(1, 2, 3)
    assert stage.add(3) == 2


@fails_with(named(MUTANTS, "votes change before the facts are stored"))
def test_votes_change_only_when_a_quorum_has_stored_the_view():
    stage = DiskStage()
    stage.hang(2, 3)
    stage.cluster[1].core.reform("a test")
    stage.cluster.advance(LEASE_S)
    client = Raw(stage, 1)

    def take_vote(rid):
        client.end.take([rid, "nodes", "set", {"node": 3, "votes": 0}])
        return rid

    refused = take_vote(1)
    stage.until(lambda: refused in client.results, 10)
    assert client.results[refused] == "busy"
    waiting = take_vote(2)
    assert stage.is_unanswered(client, waiting)
    stage.repair()
    assert [node["votes"] for node in client.result(waiting)["nodes"]] == [1, 1, 0]


def test_recovery_is_needed_for_every_node_after_a_lost_table():
    stage = DiskStage()
    Raw(stage, 1).call("space_create", space="s", recovery=True)
    stage.power_cut(1, 2)
    client = Raw(stage, 2)
    client.call("space_open", space="s")
    locked = client.send("lock", h=1, space="s", name=b"r", mode=EX)
    stage.until(stage.grants, 4 * KEEP_S)
    for node in (1, 2, 3):
        assert stage.is_unanswered(client, locked)
        assert client.call("recovered", space="s", node=node) == {}
    assert client.result(locked)["fence"]


@pytest.mark.parametrize("mode", ["PW", "PR", "NL"])
def test_a_resumed_conversion_returns_only_when_its_value_is_stored(mode):
    stage = DiskStage()
    program = stage.program(1, remote=True)
    held = stage.call(program, lambda: program.client.acquire("r", keep=True))
    pinner = Raw(stage, 2)
    pinner.lock(mode=NL)
    assert pinner.call("pin", h=1) == {"pinned": True}
    stage.hang(1, 2, 3)
    converted = stage.begin(program, lambda: held.convert(mode, value=b"new"))
    stage.until(lambda: stage.locks.lockers[2].table.find(b"\0r").resource.value == b"new")
    program.reset(goes_to=2)
    stage.until(lambda: [lock.key[0] for lock in stage.kept()] == [2])
    stage.cluster.advance(LEASE_S)
    assert not converted.ended()
    stage.repair()
    assert stage.result(converted) is None
    assert (held.valid, held.mode.name, held.value) == (True, mode, b"new")


def test_closing_the_lockspace_confirms_no_write_of_a_fact():
    stage = DiskStage()
    stage.add(1)
    writer = Raw(stage, 1)
    assert writer.lock(1, COUNTER, valblk=True)["fence"]
    stage.hang(1, 2, 3)
    written = writer.send("unlock", h=1, valblk=True, value=b"7")
    writer.call("space_close")
    stage.cluster.advance(LEASE_S)
    assert writer.results[written] == "lost"


@pytest.mark.parametrize("closes", [False, True])
def test_a_release_of_several_locks_waits_for_a_fact_that_is_not_its_last(closes):
    stage = DiskStage()
    stage.add(1)
    writer = Raw(stage, 1)
    assert writer.lock(1, COUNTER, valblk=True)["fence"]
    assert writer.lock(2, b"plain")["fence"]
    Raw(stage, 2).lock(1, b"plain", NL)
    stage.cluster.advance(LEASE_S / 4)
    stage.hang(1, 2, 3)
    written = writer.send("unlock_all", locks=[{"h": 1, "valblk": True, "value": b"7"}, {"h": 2}])
    if closes:
        writer.call("space_close")
    stage.cluster.advance(LEASE_S)
    assert writer.results.get(written) == ("lost" if closes else None)
    stage.repair()
    assert stage.add(1) == 8
    assert writer.results[written] == ("lost" if closes else {})


@pytest.mark.parametrize("other", [b"a", b"z"])
def test_a_grant_of_several_locks_waits_for_a_fact_in_any_place(other):
    stage = DiskStage()
    stage.add(1)
    stage.hang(1, 2, 3)
    adder, locker = Raw(stage, 1), Raw(stage, 2)
    assert stage.is_unanswered(adder, adder.send("count", name=COUNTER, amount=1))
    locked = locker.send("lock_all", h=1, locks=[[COUNTER, PR], [other, EX]], valblk=True)
    assert stage.is_unanswered(locker, locked)
    stage.repair()
    stage.until(lambda: locked in locker.results)
    assert b"2" in [each["value"] for each in locker.results[locked]["locks"]]
