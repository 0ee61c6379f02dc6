"""``locks.history``, ``locks.held_at`` and their commands, over a node in this process."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

import dlm
import vsync
from dlm.cli import main
from dlm.client.session.inspection import HISTORY_PAGE
from tests.dlm.client.embedded import single_node


@pytest.fixture(scope="module")
def node() -> Iterator[vsync.Node]:
    with single_node() as node:
        yield node


@pytest.fixture
def locks(node: vsync.Node, monkeypatch: pytest.MonkeyPatch) -> Iterator[dlm.Client]:
    """A client, and what any URL leads to."""

    def connect(url: str | None = None, **more: Any) -> dlm.Client:
        return dlm.Client(node, **more)

    monkeypatch.setattr(dlm, "connect", connect)
    with closing(dlm.Client(node)) as locks:
        yield locks


def test_history(locks: dlm.Client) -> None:
    with locks.lock("a") as held:
        held.convert(dlm.Mode.PR)
    found = locks.history("a")
    assert [event.what for event in found] == ["private", "granted", "converted", "released"]
    private, granted, converted, released = found.events
    assert private.of_name
    assert not private.own
    assert granted.own
    assert granted.fence == held.fence
    assert (converted.mode, converted.before, converted.remark) == (dlm.Mode.PR, dlm.Mode.EX, "from EX")
    assert released.mode is None
    assert found.since <= private.position <= granted.position <= found.position
    assert 0 <= released.ago_s <= granted.ago_s < 60
    assert len(locks.history("a", limit=2)) == 2
    assert not locks.history("nothing")


def test_held_at(locks: dlm.Client) -> None:
    with locks.lock("b") as held:
        position = locks.history("b").position
        past = locks.held_at(b"b", position)
        assert past.state == "private"
        assert past.holders is not None
        assert [one.fence for one in past.holders] == [held.fence]
        assert locks.held_at("b", position - 1).state == "free"
        with pytest.raises(dlm.InvalidRequest, match=r"positions .* to") as caught:
            locks.held_at("b", position + 1000)
        assert caught.value.code == "position"


def test_history_on_the_command_line(locks: dlm.Client, capsys: pytest.CaptureFixture[str]) -> None:
    with locks.lock("c\x1b") as held:
        assert main(["history", "c\x1b"]) == 0
        title, private, granted = capsys.readouterr().out.splitlines()
        assert title.split() == ["POSITION", "AGO", "EVENT", "NODE", "PID", "PROGRAM", "MODE", "FENCE", "REMARK"]
        assert private.split()[2] == "private"
        assert granted.split()[0].endswith("+")
        assert str(held.fence) in granted
        assert main(["history", "c\x1b", "--json"]) == 0
        said = json.loads(capsys.readouterr().out)
        assert said["v"] == 2
        assert said["history"]["events"][1]["mode"] == "EX"
        position = said["history"]["position"]
        assert main(["history", "c\x1b", "--at", str(position)]) == 0
        assert str(held.fence) in capsys.readouterr().out
        assert main(["history", "c\x1b", "--at", str(position), "--json"]) == 0
        assert json.loads(capsys.readouterr().out)["held"]["state"] == "private"
        assert main(["history", "c\x1b", "--at", str(position + 1000)]) == 1
        assert "history covers positions" in capsys.readouterr().err
    assert main(["history", "unheard of"]) == 1
    assert "no events are recorded" in capsys.readouterr().err


def test_why(locks: dlm.Client, capsys: pytest.CaptureFixture[str]) -> None:
    with locks.lock("d"):
        assert main(["show", "--why", "d"]) == 0
        assert "nobody waits for d" in capsys.readouterr().out
        assert main(["show", "--why", "d", "--json"]) == 0
        said = json.loads(capsys.readouterr().out)["why"]
        assert said["held"][0]["mode"] == "EX"
    assert main(["show", "--why", "never heard of"]) == 1


def test_a_history_is_complete(locks: dlm.Client, capsys: Any) -> None:
    tokens = []
    for number in range(600):
        with locks.lock("long", cache=False) as held:
            tokens.append(held.fence)
        if number % 70 == 0:
            locks.create_space(f"moves-the-position-{number}")
    found = locks.history("long")
    assert [event.fence for event in found if event.what == "granted"] == tokens
    assert len(found) > HISTORY_PAGE
    last = locks.history("long", limit=1100)
    assert [(event.what, event.fence) for event in last] == [(event.what, event.fence) for event in found][-1100:]
    assert main(["history", "long", "--json"]) == 0
    assert len(json.loads(capsys.readouterr().out)["history"]["events"]) == len(found)


def test_a_history_says_where_it_begins_if_one_position_fills_a_page(locks: dlm.Client, monkeypatch: Any) -> None:
    monkeypatch.setattr("dlm.client.session.inspection.HISTORY_PAGE", 4)
    for _ in range(10):
        locks.acquire("crowded", cache=False).release()
    found = locks.history("crowded")
    assert len(found) < 20
    assert found.since == found.own_since == found.events[0].position


def test_the_command_says_if_a_history_is_cut(locks: dlm.Client, monkeypatch: Any, capsys: Any) -> None:
    for _ in range(10):
        locks.acquire("cut", cache=False).release()
    locks.show("cut")
    assert (main(["history", "cut"]), capsys.readouterr().err) == (0, "")
    monkeypatch.setattr("dlm.client.session.inspection.HISTORY_PAGE", 4)
    assert (main(["history", "cut", "--limit", "4"]), capsys.readouterr().err) == (0, "")
    assert main(["history", "cut"]) == 0
    assert "earlier events" in capsys.readouterr().err
