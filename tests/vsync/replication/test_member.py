"""Exact interleavings of the protocol between members. The test orders their messages, and plays the nodes."""

import itertools
import logging
import sys
from collections import deque

import pytest

from tests.mutation import fails_with, reverted
from vsync import Diverged, NotConnected, OutdatedMember, ResultLost, StateLost, TransferFailed
from vsync.client.events import Claim, Message, Process, View
from vsync.ipc.reply import Reply
from vsync.replication import applier, entries, messages, outbox, recovery, transfer, verdicts, writers
from vsync.replication.copy import Copy, Machine
from vsync.replication.member import Member
from vsync.replication.outbox import Call, Outbox
from vsync.replication.versions import Versions
from vsync.types import REPLICA_DATA


class Session:
    """What a member needs of its ``Membership``."""

    name = "log"

    def __init__(self, group, program, number):
        self.me = Process(1, number, program, number, data=REPLICA_DATA)
        self.send_buffer, self._group = self, group

    def put(self, data, _service):
        self._group.unordered.append((self.me, data))

    def claim(self, _ring, *claim):
        self._group.unordered.append((self.me, claim))


class Program:
    """Its state is the concatenation of all writes."""

    def __init__(self, session, rejects=(), version=0):
        self.session, self.rejects, self.events = session, rejects, deque()
        self.state, self.loads, self.stopped, self.can_save, self.error = b"", 0, False, True, None
        self.member = Member(session, Machine(self.apply, self.save, self.load), session.me.name.encode(), version)

    def apply(self, write):
        if write in self.rejects:
            raise ValueError(write)
        self.state += write
        return self.state

    def save(self):
        yield self.state if self.can_save else None

    def load(self, state):
        self.state, self.loads = state, self.loads + 1

    def call(self, write=None, **options):
        reply = Reply()
        self.member.outbox.waiting.append(Call(write, reply.settle, **options))
        return reply


class Group:
    """One ring. The nodes never forget the state, and add ``record`` to each answer."""

    def __init__(self):
        self.programs, self.unordered, self.record = [], deque(), {}
        self.now, self.epoch, self.counter = 0.0, messages.NO_EPOCH, itertools.count(1)

    def join(self, name, run=True, **options):
        program = Program(Session(self, name, next(self.counter)), **options)
        self._enter(program)
        if run:
            self.run()
        return program

    def disconnect(self, program):
        program.events.clear()
        program.member.detach()
        self.programs.remove(program)
        self._view(left=program)

    def reconnect(self, program):
        program.session, program.stopped = Session(self, program.session.me.name, next(self.counter)), False
        program.member.attach(program.session)
        self._enter(program)
        self.run()

    def send_and_stop(self, program, write=None):
        reply = program.call(write)
        program.member.act(self.now)
        program.stopped = True
        return reply

    def run(self, after=0.0, until=lambda: False):
        self.now += after
        for _ in range(1000):
            for program in [each for each in self.programs if not each.stopped]:
                self._step(program)
            if until():
                return
            if self.unordered:
                self._order(*self.unordered.popleft())
            elif not any(each.events and not each.stopped for each in self.programs):
                return
        raise AssertionError("the members never stop sending")

    def _step(self, program):
        try:
            while program.events:
                program.member.handle(program.events.popleft(), self.now)
                program.member.act(self.now)
            program.member.act(self.now)
        except (Diverged, OutdatedMember) as error:
            program.error = error
            self.disconnect(program)

    def _order(self, sender, content):
        position = next(self.counter)
        if isinstance(content, bytes):
            self._deliver(Message("log", sender, f"1.4:{position}", content))
            return
        held, force, data = content
        accepted = held == self.epoch if force else self.epoch == messages.NO_EPOCH
        self.epoch = (4, 1, position) if accepted else self.epoch
        self._deliver(Claim(sender, accepted, self.epoch, data, **{"last_write": (5, 0, 0), **self.record}))

    def _enter(self, program):
        self.programs.append(program)
        self._view(joined=program)

    def _view(self, joined=None, left=None):
        changes = [
            (Process(1, each.session.me.session, "", reason=reason),) if each else ()
            for each, reason in ((joined, "join"), (left, "procdown"))
        ]
        members = tuple(each.session.me for each in self.programs)
        self._deliver(View("log", members, *changes, True, "1.4", f"1.4:{next(self.counter)}"))

    def _deliver(self, event):
        for program in self.programs:
            program.events.append(event)


@pytest.fixture
def group():
    return Group()


def test_the_only_member_leaves_while_it_waits_for_an_absent_copy(group):
    group.disconnect(group.join("absent"))
    group.record = {"returning": ("r",)}
    waiting = group.join("waiting")
    read = waiting.call()
    group.programs.remove(waiting)
    waiting.member.handle(View("log", (), (), (waiting.session.me,), True, "1.4", "1.4:99"), group.now)
    waiting.member.act(group.now)
    assert not read.settled


def test_recovery_passes_through_its_stages_until_the_state_is_lost(group):
    group.disconnect(group.join("absent"))
    group.record = {"returning": ("r",)}
    a, b, stages = group.join("a", run=False), group.join("b", run=False), []
    group.run(until=lambda: stages.append(a.member._recovery.stage))
    group.run(recovery.RETURNING_S, until=lambda: stages.append(a.member._recovery.stage))
    in_order = [stage.name for stage, _ in itertools.groupby(stages)]
    assert in_order == ["ASKING", "ANSWERED", "GAVE_UP", "EXPECTING", "LOST"]
    b.member.resuming = True
    group.run()
    assert (a.member.current, a.member._recovery.stage) == (True, recovery.Stage.ANSWERED)


@fails_with(reverted(recovery.Recovery._reconsider, "min(self.stage, Stage.ANSWERED)", "self.stage"))
def test_a_new_round_reopens_the_question_whether_the_state_is_lost(group):
    group.disconnect(group.join("absent"))
    a = group.join("a")
    assert a.member.lost
    group.join("b", run=False)
    group.run(until=lambda: True)
    assert not a.member.lost


# -- reconnecting


def test_an_equal_copy_rejoins_without_loading_the_state(group):
    a, b = group.join("a"), group.join("b")
    group.disconnect(a)
    group.reconnect(a)
    assert (a.member.current, a.loads, b.loads) == (True, 0, 1)


@pytest.mark.parametrize("arrived", [True, False])
def test_a_write_in_flight_at_a_disconnection_is_applied_once(group, arrived):
    a, b = group.join("a"), group.join("b")
    reply = group.send_and_stop(a, b"x")
    group.run() if arrived else group.unordered.clear()
    group.disconnect(a)
    group.reconnect(a)
    assert reply.result == a.state == b.state == b"x"


def test_a_write_whose_writer_was_forgotten_is_not_sent_again(group, monkeypatch):
    monkeypatch.setattr(writers, "DEPARTED_KEPT", 0)
    a, b = group.join("a"), group.join("b")
    reply = group.send_and_stop(a, b"x")
    group.run()
    group.disconnect(a)
    group.reconnect(a)
    assert isinstance(reply.error, NotConnected)
    assert a.state == b.state == b"x"


def test_a_copy_that_missed_a_write_of_its_own_epoch_waits_for_the_one_that_has_it(group):
    a, b = group.join("a"), group.join("b")
    generation, a.stopped, group.record = a.member.copy.generation, True, {"returning": ("n1",)}
    b.call(b"x")
    group.run()
    group.disconnect(a)
    group.disconnect(b)
    read = a.call()
    group.reconnect(a)
    assert not read.settled
    assert type(a.member.timed_out("")) is TimeoutError
    group.reconnect(b)
    assert (read.settled, read.error, a.state, a.member.copy.generation) == (True, None, b"x", generation)


def test_a_member_that_missed_its_own_accepted_claim_continues(group):
    a = group.join("a")
    a.call(b"x")
    group.run()
    generation = a.member.copy.generation
    group.disconnect(a)
    group.epoch, group.record = (4, 1, next(group.counter)), {"began_with": a.member.copy.claim_data()}
    group.record["last_write"] = group.epoch
    group.reconnect(a)
    assert (a.member.current, a.state, a.member.copy.generation) == (True, b"x", generation)


def test_a_call_without_a_timeout_does_not_wait_indefinitely_for_a_node(group):
    group.record = {"returning": ("n1",)}
    group.disconnect(group.join("a"))
    b = group.join("b")
    patient, limited = b.call(), b.call(has_timeout=True)
    group.run(recovery.RETURNING_S - 1)
    assert not patient.settled
    group.run(1)
    assert isinstance(patient.error, StateLost)
    assert "n1" in str(patient.error)
    assert not limited.settled


def test_a_member_that_dropped_its_backlog_gets_the_state_and_its_answers(group):
    a, b = group.join("a"), group.join("b")
    write, read = group.send_and_stop(b, b"x"), group.send_and_stop(b)
    a.call(b"y")
    group.run()
    assert [messages.may_be_skipped(event.data) for event in b.events] == [True] * 4
    b.events.clear()
    b.member.skip()
    b.stopped = False
    group.run()
    assert (write.result, read.settled, a.state, b.state) == (b"x", True, b"xy", b"xy")


def test_calls_wait_for_a_member_whose_place_no_node_holds(group):
    a, b = group.join("a"), group.join("b")
    group.disconnect(a)
    group.run()
    group.disconnect(b)
    read = a.call(has_timeout=True)
    group.reconnect(a)
    group.reconnect(b)
    assert (read.settled, read.error) == (True, None)


def test_without_a_record_an_older_copy_waits_for_the_member_that_it_misses(group):
    a, b = group.join("a"), group.join("b")
    group.disconnect(a)
    b.call(b"x")
    group.run()
    group.disconnect(b)
    group.epoch = messages.NO_EPOCH
    group.reconnect(a)
    group.run(2 * recovery.GATHER_S)
    joiner = group.join("c")
    assert not a.member.current
    assert "resume()" in a.member.waits_for()
    group.reconnect(b)
    assert a.state == b.state == joiner.state == b"x"


def test_a_joiner_does_not_begin_empty_when_the_awaited_node_returns_without_its_records(group):
    a, group.record = group.join("a"), {"returning": ("n1",)}
    a.call(b"x")
    group.run()
    group.disconnect(a)
    joiner = group.join("b")
    group.disconnect(joiner)  # so that it asks again, as in a new ring
    group.epoch, group.record = messages.NO_EPOCH, {}
    group.reconnect(joiner)
    group.reconnect(a)
    assert a.state == joiner.state == b"x"


def test_resume_waits_for_a_member_whose_daemon_restarts(group):
    a, group.record = group.join("a"), {"returning": ("n1",)}
    a.call(b"x")
    group.run()
    group.disconnect(a)
    b = group.join("b")
    b.member.resuming = True
    group.run()
    group.reconnect(a)
    assert a.state == b.state == b"x"


def test_results_from_an_earlier_session_do_not_prove_that_a_write_was_not_applied(group):
    """The sender has results of an earlier session, but has forgotten those of the last one."""
    a, b = group.join("a"), group.join("b")
    a.call(b"x")
    group.run()
    rows = b.member.copy.writers.rows(departed=False)
    group.disconnect(a)
    group.reconnect(a)
    reply = group.send_and_stop(a, b"y")
    group.run()
    group.disconnect(a)
    b.member.copy.writers.load(rows, (), length=2, complete_after=2)
    group.reconnect(a)
    assert isinstance(reply.error, NotConnected)
    assert a.state == b.state == b"xy"


# -- closing and transfers


def test_a_closing_member_waits_for_one_whose_daemon_restarts(group):
    a, b, group.record = group.join("a"), group.join("b"), {"returning": ("n1",)}
    group.disconnect(a)
    b.call(b"x")
    group.run()
    b.member.closing = True
    group.run()
    assert b.member.handed_over is None
    group.reconnect(a)
    assert (b.member.handed_over, a.state) == (True, b"x")


def test_a_member_that_has_just_loaded_the_state_offers_it(group):
    a, joiner = group.join("a"), group.join("b", run=False)
    group.run(until=lambda: a.member.sending)
    group.unordered.appendleft((a.session.me, messages.encode(messages.NEED, a.member._link.round, group.epoch, 0)))
    a.member.skip()
    a.member._receiver._sent_need = True  # its NEED is ordered before the last piece
    group.run()
    assert (a.member.current, joiner.member.current) == (True, True)


def test_members_that_close_together_wait_for_the_joiner(group):
    old, joiner = [group.join("a"), group.join("b")], group.join("c", run=False)
    joiner.stopped = old[0].member.closing = old[1].member.closing = True
    group.run()
    assert [each.member.handed_over for each in old] == [None, None]
    joiner.stopped = False
    group.run()
    assert [each.member.handed_over for each in old] == [True, True]


def test_members_that_close_together_without_a_successor_report_it(group):
    a, b = group.join("a"), group.join("b")
    a.member.closing = b.member.closing = True
    group.run()
    assert (a.member.handed_over, b.member.handed_over) == (False, False)


def test_a_joiner_tries_every_member_before_it_reports_a_failed_transfer(group):
    a, b = group.join("a"), group.join("b")
    a.can_save = False
    c = group.join("c", run=False)
    first = c.call()
    group.run()
    assert (first.settled, first.error) == (True, None)
    b.can_save = c.can_save = False
    second = group.join("d").call()
    group.run()
    assert isinstance(second.error, TransferFailed)
    assert all(each.member.current for each in (a, b, c))


def test_repeating_a_transfer_that_fails_is_no_progress_for_close(group, monkeypatch):
    monkeypatch.setattr(transfer, "PIECE_BYTES", 2)
    a = group.join("a")
    a.can_save = False
    group.join("b")
    first = a.member.answers
    assert first > 0
    group.run(transfer.RETRY_S)
    assert (a.member.answers, len(a.member.notices)) == (first, 2)
    a.can_save = True
    group.join("c")
    assert a.member.answers > first


# -- divergence


def test_a_write_that_raises_everywhere_is_the_writers_error(group):
    a, b = (group.join(name, rejects=[b"x"]) for name in "ab")
    failed, later = a.call(b"x"), b.call(b"y")
    group.run()
    assert isinstance(failed.error, ValueError)
    assert later.result == a.state == b"y"
    assert not a.member.notices


@pytest.mark.parametrize("writer", [0, 1])
def test_success_wins_whichever_member_wrote(group, writer):
    programs = new, old = group.join("new"), group.join("old", rejects=[b"x"])
    programs[writer].call(b"x")
    read = old.call()
    group.run()
    assert "raised ValueError at old" in str(old.error)
    assert "succeeded at new" in str(old.error)
    assert (read.settled, new.error, new.state) == (False, None, b"x")
    assert [level for level, text in new.member.notices if "at old" in text] == [logging.ERROR]


def test_the_error_names_all_members_that_have_reported_the_same_exception(group):
    first, _, _ = group.join("first", rejects=[b"x"]), group.join("second", rejects=[b"x"]), group.join("new")
    first.call(b"x")
    group.run()
    assert all(name in str(first.error) for name in ("at first", ", second", "succeeded at new"))


def test_a_stopped_member_delays_only_the_first_write_that_raises(group):
    a, stopped = group.join("a", rejects=[b"x"]), group.join("b")
    stopped.stopped, first = True, a.call(b"x")
    group.run()
    assert not first.settled
    second = a.call(b"x")
    group.run(applier.SILENT_S)
    assert (type(first.error), type(second.error)) == (ValueError, ValueError)
    stopped.stopped = False
    group.run()
    assert (a.error, type(stopped.error)) == (None, Diverged)


@pytest.mark.parametrize("call", ["write", "read"])
def test_a_success_is_not_confirmed_while_the_others_could_continue_without_it(group, call):
    old, new = group.join("old", rejects=[b"x"]), group.join("new")
    old.stopped = call == "write"
    reply = new.call(b"x") if call == "write" else (group.send_and_stop(old, b"x"), new.call())[1]
    group.run(until=lambda: new.member.copy.own_counted)
    group.unordered.clear()  # it is partitioned before it can say that the write has succeeded
    group.disconnect(new)
    old.stopped, read = False, old.call()
    group.run()
    assert (new.state, old.state, read.settled, read.error) == (b"x", b"", True, None)
    assert not reply.settled


def test_a_confirmed_success_binds_the_others_after_its_writer_has_gone(group):
    old, new = group.join("old", rejects=[b"x"]), group.join("new")
    old.stopped, reply = True, new.call(b"x")
    group.run()
    group.disconnect(new)
    old.stopped, read = False, old.call()
    group.run()
    assert (reply.result, read.settled, type(old.error)) == (b"x", False, Diverged)


def test_a_member_that_missed_a_verdict_of_success_learns_it_from_the_next_claim(group):
    old, new = group.join("old", rejects=[b"x"]), group.join("new")
    reply = new.call(b"x")
    group.run(until=lambda: new.state)
    group.disconnect(old)
    group.run()
    group.disconnect(new)
    group.epoch, group.record = (4, 1, next(group.counter)), {"began_with": new.member.copy.claim_data()}
    group.record["last_write"] = group.epoch
    group.reconnect(old)
    assert (reply.result, type(old.error)) == (b"x", Diverged)


@pytest.mark.parametrize("has_raised", [False, True])
def test_a_copy_that_missed_only_a_verdict_continues_if_the_write_succeeded_there(group, has_raised):
    writer, other = group.join("writer"), group.join("other", rejects=[b"x"] * has_raised)
    writer.call(b"x")
    group.run(until=lambda: other.member.copy.length)
    group.record = {"last_change": other.member.copy.seen[:3]}
    group.disconnect(other)
    group.run()
    group.disconnect(writer)
    group.reconnect(other)
    assert (other.member.current, other.member.copy.applier.verdicts.decided) == (not has_raised, not has_raised)


@pytest.mark.parametrize("has_raised", [False, True])
def test_a_copy_that_missed_a_claim_and_a_verdict_continues_if_the_write_succeeded_there(group, has_raised):
    writer, other = group.join("writer"), group.join("other", rejects=[b"x"] * has_raised)
    writer.call(b"x")
    group.run(until=lambda: other.member.copy.length)
    undecided = other.member.copy.claim_data()
    group.disconnect(other)
    group.run()
    group.disconnect(writer)
    group.epoch, verdict = (4, 1, next(group.counter)), (4, 1, next(group.counter))
    group.record = {"began_with": undecided, "last_change": group.epoch, "last_write": verdict}
    group.reconnect(other)
    assert (other.member.current, other.member.copy.applier.verdicts.decided) == (not has_raised, not has_raised)


def test_the_verdict_of_an_overruled_member_does_not_count(group):
    old, new = group.join("old", rejects=[b"x", b"y"]), group.join("new")
    new.stopped, first = True, old.call(b"x")
    group.run()
    second = group.send_and_stop(new, b"y")
    group.run()
    group.run(applier.SILENT_S, until=lambda: True)
    new.stopped = False
    group.run()
    assert (type(first.error), old.error, second.settled, type(new.error)) == (ValueError, None, False, Diverged)


def test_a_writer_that_is_disconnected_before_its_verdict_keeps_its_own_result(group, monkeypatch):
    monkeypatch.setattr(writers, "_PLAIN", ())  # no result can travel with the state
    a, _ = group.join("a"), group.join("b")
    reply = a.call(b"x")
    group.run(until=lambda: a.state)
    group.disconnect(a)
    group.reconnect(a)
    assert (reply.result, reply.error) == (b"x", None)


def test_a_writer_does_not_trust_its_own_result_if_the_verdict_was_forgotten(group, monkeypatch):
    monkeypatch.setattr(verdicts, "VERDICTS_KEPT", 1)
    new, old = group.join("new"), group.join("old", rejects=[b"x"])
    reply = new.call(b"x")
    group.run(until=lambda: new.state)
    group.disconnect(new)
    group.unordered = deque(each for each in group.unordered if each[0] == old.session.me)
    old.call(b"x")
    group.run()
    group.reconnect(new)
    assert (type(reply.error), new.state) == (ResultLost, b"")


def test_a_close_is_confirmed_by_a_member_that_dropped_its_backlog_while_it_was_paused(group):
    a, b = (group.join(name, rejects=[b"x"]) for name in "ab")
    b.call(b"x")
    b.member.act(group.now)
    a.member.closing = True
    group.run(until=lambda: b.member.copy.applier._queue)
    b.member.skip()
    group.run()
    assert a.member.handed_over is True


def test_a_read_needs_no_verdict_if_all_writes_have_one(group):
    a, b = group.join("a"), group.join("b")
    a.call(b"x")
    group.run()
    a.stopped, read = True, b.call()
    group.run()
    assert (read.settled, len(a.events)) == (True, 1)


def test_a_write_that_raises_does_not_wait_for_a_member_that_is_loading(group):
    a, joiner = group.join("a", rejects=[b"x"]), group.join("b", run=False)
    group.run(until=lambda: a.member.sending)
    joiner.stopped, reply = True, a.call(b"x")
    group.run()
    assert isinstance(reply.error, ValueError)


def test_a_generator_saves_the_state_before_the_writes_that_waited_behind_a_dispute(group):
    a, b = (group.join(name, rejects=[b"x"]) for name in "ab")
    b.stopped = True
    a.call(b"x")
    group.run()
    joiner = group.join("c")
    a.call(b"y")
    group.run()
    b.stopped = False
    group.run()
    assert a.state == joiner.state == b"y"


def test_a_member_that_was_overruled_while_it_was_away_has_diverged(group):
    old, new = group.join("old", rejects=[b"x"]), group.join("new")
    old.call(b"x")
    group.run(until=lambda: new.state)
    group.disconnect(new)
    group.run()
    group.reconnect(new)
    assert (old.error, type(new.error)) == (None, Diverged)


def test_a_new_kind_of_write_is_refused_until_the_deploy_is_complete(group):
    old, new = group.join("old", version=1), group.join("new", version=2)
    early = new.call(b"x", version=2)
    group.run()
    assert isinstance(early.error, OutdatedMember)
    group.disconnect(old)
    group.join("newer", run=False, version=3)
    late = new.call(b"y", version=2)
    group.run()
    assert (late.result, new.member.common_version) == (b"y", 2)


# -- the version of the state

without_refusal = fails_with(reverted(Versions.require, "version > self.own", "False"))


def upgraded(group, name="new"):
    """Return a member of version 2 that has written ``x`` with that version."""
    program = group.join(name, version=2)
    reply = program.call(b"x", version=2)
    group.run()
    assert (reply.settled, reply.error) == (True, None)
    return program


@without_refusal
def test_an_older_joiner_is_refused_before_save_and_load(group):
    new = upgraded(group)
    new.can_save = False
    old = group.join("old", version=1)
    assert (type(old.error), old.loads, new.member.current) == (OutdatedMember, 0, True)
    assert [level for level, _ in new.member.notices] == [logging.WARNING]


@fails_with(reverted(Copy.load, "self.versions.of_state = version", "pass"))
def test_the_version_is_passed_on_with_the_state(group):
    first = upgraded(group)
    second = group.join("second", version=3)
    group.disconnect(first)
    assert type(group.join("old", version=1).error) is OutdatedMember
    assert group.join("third", version=2).state == second.state == b"x"


def test_an_older_member_may_join_until_the_first_write_of_the_new_version(group):
    new = group.join("new", version=2)
    new.call(b"x", version=1)
    group.run()
    old = group.join("old", version=1)
    refused = new.call(b"y", version=2)
    group.run()
    assert type(refused.error) is OutdatedMember
    assert old.state == group.join("another", version=1).state == b"x"


@without_refusal
def test_an_older_member_that_returns_with_its_copy_is_refused(group):
    old = group.join("old", version=1)
    new = group.join("new", version=2)
    in_flight = group.send_and_stop(old, b"w")
    group.run()
    group.disconnect(old)
    new.call(b"x", version=2)
    group.run()
    group.reconnect(old)
    assert (type(old.error), old.state, new.state) == (OutdatedMember, b"", b"wx")
    assert type(in_flight.error) is NotConnected  # it was applied, which OutdatedMember would deny


def overtake_a_write(group, stage, version):
    """Let a joiner come between a writer's version check and its batch. Return the joiner."""
    writer, sender = group.join("writer", version=2), group.join("sender", version=2)
    reply = writer.call(b"x", version=2)
    writer.member.act(group.now)
    writer.stopped = True
    delayed = [group.unordered.pop() for _ in range(1 if stage == "announced" else 2)]
    group.run()
    joiner = group.join("joiner", run=False, version=version)
    group.run(until=lambda: stage == "loading" and joiner.member.state == "loading")
    group.unordered.extendleft(delayed)
    writer.stopped = False
    group.run()
    assert reply.result == sender.state == b"x"
    return joiner


@without_refusal
@pytest.mark.parametrize("stage", ["announced", "loading", "current"])
def test_an_older_member_stops_before_it_applies_a_write_that_its_join_has_overtaken(group, stage):
    old = overtake_a_write(group, stage, version=1)
    assert (type(old.error), old.state) == (OutdatedMember, b"")


@pytest.mark.parametrize("stage", ["announced", "loading", "current"])
def test_a_joiner_records_the_version_of_a_write_that_it_has_overtaken(group, stage):
    assert overtake_a_write(group, stage, version=2).member.copy.versions.of_state == 2


def test_an_announcement_without_its_batch_does_not_raise_the_version(group):
    writer, other = group.join("writer", version=2), group.join("other", version=2)
    writer.call(b"x", version=2)
    writer.member.act(group.now)
    group.unordered.pop()
    group.run()
    group.disconnect(writer)
    assert (group.join("old", version=1).member.current, other.state) == (True, b"")


@fails_with(reverted(Outbox.due, "self._announced = epoch, False, 0", "_ = epoch, False, 0"))
def test_a_write_that_is_sent_again_is_announced_again(group):
    writer, other = group.join("writer", version=2), group.join("other", version=2)
    writer.call(b"x", version=2)
    writer.member.act(group.now)
    group.unordered.clear()
    group.disconnect(writer)
    group.reconnect(writer)
    assert (other.state, other.member.copy.versions.of_state) == (b"x", 2)


def test_a_member_that_is_going_to_be_refused_does_not_hold_up_writes(group):
    new = upgraded(group)
    group.join("old", run=False, version=1).stopped = True
    group.run()
    reply = new.call(b"y", version=2)
    group.run()
    assert reply.result == b"xy"


@without_refusal
def test_an_older_member_that_resumes_is_refused_if_the_best_copy_is_too_new(group):
    old, new = group.join("old", version=1), group.join("new", version=2)
    group.disconnect(old)
    new.call(b"x", version=2)
    group.run()
    absent = group.join("absent", version=2)
    group.disconnect(new)
    group.disconnect(absent)
    group.reconnect(new)
    group.reconnect(old)
    assert old.member.lost
    old.member.resuming = True
    group.run()
    assert (type(old.error), new.member.current, new.member.copy.versions.of_state) == (OutdatedMember, True, 2)


def test_a_generation_that_resumes_from_an_older_copy_has_the_version_of_that_copy(group):
    old, new = group.join("old", version=1), group.join("new", version=2)
    group.disconnect(old)
    new.call(b"x", version=2)
    group.run()
    group.disconnect(new)
    group.reconnect(old)
    read, old.member.resuming = new.call(), True
    group.run()
    group.reconnect(new)
    assert (type(read.error), new.state, new.member.copy.versions.of_state) == (StateLost, b"", 0)
    assert group.join("another", version=1).member.current


# -- calls that are given up


def abandon(program, write):
    call = Call(write, lambda *_: None)
    program.member.outbox.waiting.append(call)
    call.given_up = True
    return call


@pytest.mark.parametrize("obstacle", ["no connection", "a full window", "an unknown version"])
def test_abandoned_calls_are_dropped_behind_one_that_still_waits(group, obstacle):
    a = group.join("a", version=1)
    if obstacle == "no connection":
        group.disconnect(a)
    elif obstacle == "a full window":
        for _ in range(outbox.UNDER_WAY):
            a.call()
            a.member.act(group.now)
    else:
        group.join("b", run=False, version=1).stopped = True
        group.run()
    replies = []
    for write in (b"x", b"y", b"z"):
        replies.append(a.call(write, version=1))
        for _ in range(100):
            abandon(a, b"?")
            a.member.act(group.now)
            assert len(a.member.outbox.waiting) <= 2 * len(replies)
    for program in group.programs:
        program.stopped = False
    group.reconnect(a) if obstacle == "no connection" else group.run()
    assert [reply.result for reply in replies] == [b"x", b"xy", b"xyz"]


def test_abandoned_calls_are_dropped_even_if_nothing_can_be_sent(group):
    def refuse(*_):
        raise NotConnected("the connection was lost")

    a = group.join("a")
    a.session.put = refuse
    a.member.closing = True  # so that it has a status to send
    abandon(a, b"?")
    with pytest.raises(NotConnected):
        a.member.act(group.now)
    assert not a.member.outbox.waiting


def test_an_abandoned_write_is_freed_while_the_member_is_blocked(group):
    a, write = group.join("a"), bytes(1000)
    references = sys.getrefcount(write)
    a.call(b"x")
    abandon(a, write)
    assert sys.getrefcount(write) == references


def test_a_write_that_is_abandoned_while_its_batch_is_made_is_sent_whole(group):
    class GivesUpAnother(Call):
        @property
        def given_up(self):
            first.given_up = True
            return False

    a, first = group.join("a"), Call(b"x", lambda *_: None)
    a.member.outbox.waiting.extend([first, GivesUpAnother(b"y", lambda *_: None)])
    group.run()
    assert a.state == b"xy"


# -- bulk writes of a dictionary


@pytest.mark.parametrize("write", [entries.CLEAR, *entries.changes({"a": 1, "b": 2}, 100)], ids=["clear", "update"])
@fails_with(reverted(applier.Applier._execute, "self._last_bulk = self._length", "pass"))
def test_a_bulk_write_is_not_confirmed_while_an_older_library_could_continue_without_it(group, write):
    new, state = group.join("new", run=False), entries.Entries()
    new.member = Member(new.session, Machine(state.apply, state.save, state.load), b"new", entries.BULK_VERSION)
    group.run()
    reply = new.call(write, version=entries.BULK_VERSION)
    new.member.act(group.now)
    in_flight = group.unordered.pop()
    old = group.join("old", rejects=[write], version=entries.DIGEST_VERSION)
    old.stopped = True
    group.unordered.append(in_flight)
    group.run(until=lambda: new.member.copy.own_counted)
    assert not reply.settled
    old.stopped = False
    group.run()
    assert (reply.result, type(old.error)) == (True, Diverged)


def end_ring_before_a_verdict(group, tail):
    """Return the position for a snapshot, and the place of a verdict that came in a transitional view."""
    a = group.join("a")
    a.call(b"1")
    group.run(until=lambda: a.state and group.unordered)
    verdict = group.unordered.pop()
    group._deliver(View("log", (a.session.me,), (), (), True, "1.4", "1.4-1.5-1", transitional=True))
    group._order(*verdict)
    place = a.events[-1].seq
    for writes in tail:
        batch = messages.encode(messages.WRITES, group.epoch, b"another member's", 1, 0, writes)
        group._deliver(Message("log", a.session.me, f"{place}.1", batch))
    group.run()
    return a.member.final_position(is_within_batch=False), place


@pytest.mark.parametrize("tail", [[], [[]]], ids=["last", "before a read"])
def test_a_snapshot_has_seen_a_verdict_that_came_in_a_transitional_view(group, tail):
    """The nodes name that verdict as the last write, so without it the file would have no proof."""
    position, verdict = end_ring_before_a_verdict(group, tail)
    assert (position.seen, position.verdicts[0]) == (verdict, 1)


@fails_with(reverted(Copy.position, " and not tail_has_writes", ""))
def test_a_snapshot_has_not_seen_the_writes_of_its_tail(group):
    """Another node may have confirmed the write, and a claim that rests on the position would drop it."""
    position, verdict = end_ring_before_a_verdict(group, tail=[[b"2"]])
    assert len(position.tail) == 1
    assert messages.place_of(position.seen)[:3] < messages.place_of(verdict)[:3]


def test_a_read_that_waits_for_a_verdict_does_not_cost_a_copy_its_proof(group):
    a, other = group.join("a"), group.join("other")
    other.stopped = True
    a.call(b"1")
    group.run(until=lambda: a.state and group.unordered)
    group.unordered.clear()  # its verdict
    a.call()
    group.run()
    group.record = {"last_change": a.member.copy.seen[:3], "last_write": (4, 1, 99)}
    group.disconnect(a)
    group.disconnect(other)
    group.reconnect(a)
    assert (a.member.current, a.state) == (True, b"1")


@fails_with(reverted(Copy.load, " and self.epoch != _FOREIGN", ""))
def test_the_outcomes_in_files_from_two_other_clusters_are_not_compared():
    def start_from_foreign_file(group, name, **options):
        elsewhere = Group()
        writer = elsewhere.join(name, **options)
        writer.call(b"1")
        elsewhere.run()
        program = group.join(name, run=False)
        program.member.copy.restore(writer.member.final_position(is_within_batch=False), writer.state)
        program.member.copy.forget_history()
        return program

    group = Group()
    group.disconnect(group.join("gone"))
    first = start_from_foreign_file(group, "first", rejects=[b"1"])
    first.member.resuming = True
    group.run()
    group.run(1)
    second = start_from_foreign_file(group, "second")
    group.run()
    assert (first.member.current, second.member.current, second.error) == (True, True, None)
