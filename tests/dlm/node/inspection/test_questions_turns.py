"""Users and nodes take turns with their questions. Waiting delays an answer, and does not change it."""

from __future__ import annotations

import pytest

from dlm.node.inspection import questions
from dlm.table.messages import Kind
from tests.dlm.bus import LEASE, MS
from tests.dlm.crowd import GREEDY, OTHER, Crowd


@pytest.fixture
def short_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(questions, "PAGE_NAMES", 8)
    monkeypatch.setattr(questions, "BATCH", 4)


@pytest.fixture
def no_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    """The asking node sends all its questions simultaneously."""
    monkeypatch.setattr(questions, "LISTS_AT_ONCE", 1000)


@pytest.mark.parametrize("asked", [1, 2])
def test_many_lists_of_one_user_hardly_delay_another_user(asked: int) -> None:
    crowd = Crowd(300, cost=200)
    for session in range(100, 140):
        crowd.ls(asked, crowd.connect(asked, session, 1000))
    crowd.until(lambda: crowd.lists[0].is_done)
    assert len(crowd[asked].service.questions.turns.begun) <= questions.LISTS_AT_ONCE
    assert crowd.reply(crowd.ask(asked, "show", OTHER, name=b"0007"), 0.5)["holders"]
    other = crowd.ls(asked, OTHER)
    crowd.until(lambda: other.is_done)
    assert other.complete_rows == 300
    assert sum(each.is_done for each in crowd.lists) < 10


def test_the_next_step_belongs_to_the_user_who_has_waited_longest() -> None:
    crowd = Crowd(128, cost=500)
    crowd.ask(1, "ls")
    greedy = [crowd.ask(1, "why", name=b"0000") for _ in range(40)]
    crowd.reply(crowd.ask(1, "why", OTHER, name=b"0000"))
    assert sum(crowd.result(rid) is not None for rid in greedy) <= 1


def test_many_users_share_a_few_unfinished_pages() -> None:
    crowd = Crowd(4)
    sessions = [crowd.connect(2, user, user) for user in range(100, 120)]
    asked = [[crowd.ask(2, "ls", session) for _ in range(6)] for session in sessions]
    assert len(crowd.kinds(2)) == questions.FULL_SHARES * questions.LISTS_AT_ONCE
    crowd.reply(asked[-1][0])
    assert not any(crowd.result(own[-1]) for own in asked)
    assert all(len(crowd.reply(rid)) == 4 for own in asked for rid in own)


def test_the_lists_of_one_user_finish_one_after_the_other(short_pages: None) -> None:
    crowd = Crowd(40)
    lists = [crowd.ls(2) for _ in range(30)]
    crowd.until(lambda: any(each.is_done for each in lists))
    assert sum(bool(each.rows) for each in lists) <= 2 * questions.LISTS_AT_ONCE
    assert crowd.until(lambda: all(each.is_done for each in lists)) < questions.READING_US
    assert {each.complete_rows for each in lists} == {40}


def test_a_client_that_reads_nothing_gets_few_pages(short_pages: None) -> None:
    """Its requests all come before the first reply. Later ones would not be read while its replies are unsent."""
    crowd = Crowd(40)
    crowd.rest(1, 1000)
    asked, began = [crowd.ask(1, "ls") for _ in range(6)], crowd.now
    assert all(len(crowd.reply(rid)) == 8 for rid in asked)
    assert crowd.now - began >= 2 * questions.READING_US


def test_single_pages_do_not_wait_for_each_other(short_pages: None) -> None:
    crowd = Crowd(40)
    began = crowd.now
    assert all(len(crowd.reply(crowd.ask(1, "ls"))) == 8 for _ in range(10))
    assert crowd.now - began < questions.READING_US


def test_fresh_questions_that_wait_for_the_grace_period_delay_no_others() -> None:
    crowd = Crowd(4)
    crowd.kill(3)
    crowd.view([1, 2])
    fresh = [crowd.ask(2, verb, name=b"0000") for verb in ("ls_fresh", "show_fresh") for _ in range(100)]
    assert all(crowd.reply(crowd.ask(2, verb, name=b"0000"), 0.1) for verb in ("ls", "show"))
    assert not any(map(crowd.result, fresh))
    assert all(map(crowd.reply, fresh))


def test_a_fresh_list_waits_for_a_grace_period_that_begins_before_its_turn() -> None:
    crowd = Crowd(1)
    rid = crowd.ask(2, "ls_fresh")
    crowd.now += 100 * MS  # a slow turn, so node 2 rests
    crowd.sequence()
    crowd.deliver()
    crowd.kill(1)
    crowd.view([2, 3])
    assert crowd.reply(rid) == []
    assert not crowd.valid_handles()


def test_a_list_waits_for_a_master_that_answers_other_questions(no_limit: None) -> None:
    crowd = Crowd(128, cost=500)
    lists = [crowd.ls(2) for _ in range(30)]
    assert crowd.until(lambda: all(each.is_done for each in lists)) > 2 * questions.PATIENCE_US
    assert {each.complete_rows for each in lists} == {128}


def test_a_batch_that_needs_many_answers_outlasts_the_patience(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dlm.node.inspection.master_answers.ANSWER_BYTES", 1)
    crowd = Crowd(4)
    rid = crowd.ask(2, "ls")
    for _ in range(4):
        crowd.rest(1, questions.PATIENCE_US // 2)
        crowd.until(lambda: Kind.ANSWER in crowd.kinds(1))
        crowd.sequence()
    assert [len(row["holders"] or ()) for row in crowd.reply(rid)] == [1] * 4


def test_a_question_looks_again_after_a_long_wait_for_its_turn() -> None:
    crowd = Crowd(1)
    crowd.lock(2, b"0000")
    crowd.sequence()
    crowd.deliver()
    rid = crowd.ask(3, "show", name=b"0000")  # during the handover
    crowd.rest(3, 2 * questions.PATIENCE_US)
    crowd.until(lambda: not crowd.busy)
    crowd.call(1, "unlock", h=1)
    crowd.call(2, "unlock", h=2)
    for _ in range(40):  # until the name is private again
        crowd.run()
        crowd.call(1, "unlock", h=crowd.lock(1, b"0000")[1])
    crowd.lock(1, b"0000")
    row = crowd.reply(rid)
    assert row["state"] == "private"
    assert row["holders"]


def test_a_master_stores_few_questions_of_a_node(no_limit: None, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(questions, "ASKED_BYTES", 10 * questions.QUESTION_BYTES)
    crowd = Crowd(128, cost=10)
    asked = [crowd.ask(2, "ls") for _ in range(30)]
    crowd.sequence()
    crowd.deliver()
    assert len(crowd[1].service.questions.turns._by_session[-2]) <= 10
    assert crowd.reply(crowd.ask(3, "show", name=b"0000"), 0.1)["holders"]
    assert all(crowd.reply(rid)[0]["holders"] for rid in asked)


def test_a_master_answers_about_one_name_before_the_lists_of_the_same_node(no_limit: None) -> None:
    crowd = Crowd(128, cost=200)
    asked = [crowd.ask(2, "ls") for _ in range(100)]
    assert crowd.reply(crowd.ask(2, "show", OTHER, name=b"0000"))["holders"]
    assert sum(crowd.result(rid) is not None for rid in asked) <= 4


def test_a_master_skips_questions_whose_answers_would_be_late(no_limit: None) -> None:
    crowd = Crowd(4)
    master = crowd[1].service.questions
    crowd.rest(1, questions.STALE_US + LEASE)
    for _ in range(5):
        crowd.ask(2, "ls")
    crowd.until(lambda: crowd.now > master.pace.rest_until - LEASE // 2 - 100 * MS)
    crowd.close(2, GREEDY)
    crowd.ask(2, "ls", OTHER)
    own = [crowd.ask(1, "why", name=b"0000") for _ in range(5)]
    crowd.until(lambda: Kind.ANSWER in crowd.kinds(1))
    assert crowd.kinds(1) == [Kind.ANSWER]
    assert sum(crowd.result(rid) is not None for rid in own) <= 2
    assert not any(each.session == -2 for each in master.turns.begun)


def test_a_view_drops_the_questions_of_other_nodes() -> None:
    """Their answers would describe a table whose grace period the asking node has not waited for."""
    crowd = Crowd(1)
    crowd.rest(1, LEASE)
    rid = crowd.ask(2, "show", name=b"0000")
    crowd.run()
    crowd.view([1, 2, 3])
    assert not crowd[1].service.questions.turns.begun
    assert crowd.reply(rid)["holders"]


def test_a_delayed_answer_has_the_right_times() -> None:
    crowd = Crowd(1)
    since = crowd.now
    crowd[2].service.questions._offsets[1] = 10**9  # as wrong as before the first answer of another host
    crowd.rest(1, LEASE)
    row = crowd.reply(crowd.ask(2, "show", name=b"0000"))
    assert abs(row["holders"][0]["since_us"] - since) <= questions.SLACK_US
