"""What programs notice of many names, locks and permits."""

from __future__ import annotations

import json
from contextlib import ExitStack
from typing import Any

import pytest

import dlm
from dlm.cli import main
from dlm.client.session.session import Session


@pytest.mark.long
def test_a_permit_costs_few_requests_however_many_there_are(three: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    locks, verbs, request = three.client("a"), [], Session.request
    monkeypatch.setattr(Session, "request", lambda *args: verbs.append(args[1]) or request(*args))
    with ExitStack() as stack:
        permits = [stack.enter_context(locks.semaphore("crowd", 200).acquire(60)) for _ in range(200)]
        assert len({permit.number for permit in permits}) == 200
        assert len(verbs) < 40 * 200
        assert locks.semaphore("crowd", 200).try_acquire() is None


@pytest.mark.long
def test_a_list_of_more_than_ten_thousand_names_is_complete(three: Any) -> None:
    locks = three.client("a")
    with ExitStack() as stack:
        for group in range(101):
            stack.enter_context(locks.all(*(f"all/{group}/{number}" for number in range(100))))
        assert len(locks.ls("all/")) == 10_100


def test_a_list_says_what_it_leaves_out(three: Any, monkeypatch: Any, capsys: Any) -> None:
    locks, *others = (three.client("a") for _ in range(3))
    monkeypatch.setattr(dlm, "connect", lambda *_, **__: others.pop())
    monkeypatch.setattr("dlm.client.session.inspection.LS_PAGE", 2)
    with locks.lock("cut/1"), locks.lock("cut/2"), locks.lock("cut/3"):
        assert len(locks.ls("cut/")) == 3
        for limit, more in (3, False), (2, True):
            assert len(locks.ls("cut/", limit)) == limit
            assert main(["ls", "cut/", "--limit", str(limit), "--json"]) == 0
            shown = capsys.readouterr()
            assert len(json.loads(shown.out)["locks"]) == limit
            assert ("only the first" in shown.err) == more


def test_one_push_ends_all_locks_of_a_lockspace(channel: Any, locks: dlm.Client) -> None:
    held = locks.acquire("one")
    channel.push("space_lost", space="other", reason="released")
    assert held.valid
    channel.push("space_lost", space="default", reason="released")
    assert not held.valid
    assert held._lost_reason == "released"
    held._abandon()


def test_that_push_also_ends_a_grant_that_its_caller_has_not_seen_yet(channel: Any, locks: dlm.Client) -> None:
    request = channel.request

    def reply_then_push(*args: Any, **more: Any) -> None:
        request(*args, **more)
        channel.push("space_lost", space="default", reason="released")

    channel.request = reply_then_push
    with pytest.raises(dlm.LockLost, match="lockspace was released"):
        locks.acquire("one")
