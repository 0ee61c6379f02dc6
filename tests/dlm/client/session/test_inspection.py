"""Who holds and who waits, as programs and commands ask it at another node; and long names."""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import closing
from typing import Any

import pytest

import dlm
from dlm.cli import main
from tests.dlm.client.three import Three
from tests.in_loop import in_loop
from tests.waiting import until

LONG_S = 30
IDENTITY = "billing-" + "7" * 56


@pytest.fixture
def name(request: pytest.FixtureRequest) -> str:
    """Of 255 bytes."""
    return "ü" + request.node.name.ljust(253, "/")


def test_every_node_shows_identity_value_and_waiters(three: Three, name: str, in_thread: Any) -> None:
    with (
        closing(dlm.Client(three.nodes["a"], name=IDENTITY)) as mine,
        closing(dlm.Client(three.nodes["b"], name="next")) as theirs,
    ):
        held = mine.acquire(name)
        held.convert("EX", value=b"page 7")
        other = three.client("c")
        (info,) = other.ls(name[:-9], fresh=True)
        assert (info.state, info.value, info.holders[0].program) == ("private", b"page 7", IDENTITY)
        assert other.show(name).fence == mine.show(name).fence == held.fence
        waiter = in_thread(lambda: theirs.acquire(name, timeout=LONG_S))
        until(lambda: other.contenders(name), "a waiter")
        for locks in (mine, theirs, other):
            assert [one.program for one in locks.lock(name).holders(fresh=True)] == [IDENTITY]
            assert [one.program for one in locks.lock(name).contenders(fresh=True)] == ["next"]
        held.release()
        waiter.outcome().release()


@pytest.mark.parametrize("cache", [None, False, True])
def test_locked_is_true_exactly_while_somebody_holds(three: Three, name: str, cache: bool | None) -> None:
    mine, called = three.client("a"), []
    for locks in (three.client("b"), three.client("a"), mine) * 2:
        with mine.acquire(name, cache=cache, on_blocking=lambda *args: called.append(args)):
            assert locks.lock(name).locked()
        with mine.lock(name, cache=cache):
            pass
        mine.waiting()  # its node has read the release
        assert not locks.lock(name).locked()
    assert not called


def test_a_lock_that_an_embedded_client_keeps_unasked_is_not_listed(three: Three, name: str) -> None:
    mine, other = three.client("a"), three.client("b")
    with mine.lock(name):
        assert other.ls(name, fresh=True)
    for _ in range(3):
        mine.acquire(name).release()
    mine.waiting()
    assert other.ls(name) == []


def test_nl_does_not_count_as_locked(three: Three, name: str) -> None:
    with three.client("a").lock(name, "NL"):
        assert not three.client("b").lock(name).locked()


@in_loop
async def test_tasks_ask_the_same(three: Three, name: str) -> None:
    async with dlm.AsyncClient(three.nodes["a"], name="task") as mine, dlm.AsyncClient(three.nodes["b"]) as other:
        held = await mine.acquire(name)
        assert await other.lock(name).locked()
        assert [one.program for one in await other.holders(name, fresh=True)] == ["task"]
        assert await other.contenders(name, fresh=True) == ()
        await held.release(wait=True)
        assert await other.ls(name, fresh=True) == []


def test_commands(three: Three, name: str, monkeypatch: pytest.MonkeyPatch, capsys: Any) -> None:
    monkeypatch.setattr(dlm, "connect", lambda *_, **__: three.client("b"))
    with dlm.Client(three.nodes["a"], name="billing") as mine:
        held = mine.acquire(name)
        held.convert("EX", value=b"page 7")
        for command in (["ls", "--fresh"], ["ls"], ["show"], ["show", "--why"]):
            assert main([*command, name]) == 0
            out = capsys.readouterr().out
            assert "billing" in out
            assert "?" not in out
        assert main(["show", name, "--fresh", "--json"]) == 0
        assert json.loads(capsys.readouterr().out)["lock"]["value"] == "page 7"
        held.release(wait=True)
        assert [main(["show", name, *flags]) for flags in ([], ["--json"], ["--why"])] == [1, 1, 1]


def test_recipes_and_multilocks_take_long_names(three: Three, name: str) -> None:
    mine, other = three.client("a"), three.client("b")
    with mine.semaphore(name, 1):
        assert len(other.semaphore(name, 1).holders(fresh=True)) == 1
        assert other.semaphore(name, 1).try_acquire() is None
    with mine.election(name, identity="me").campaign(LONG_S):
        assert other.election(name).leader().identity == "me"
    mine.barrier(name, 1).wait(LONG_S)
    with mine.counter(name) as here, other.counter(name) as there:
        assert here.add(1) + 1 == there.add(1)
    names = [f"{name}{number:045}" for number in range(128)]
    with mine.all(*names):
        assert other.try_all(*names[:2]) is None
        assert len(other.ls(f"{name}0", fresh=True)) == 128


@pytest.mark.parametrize(
    ("limit", "use"),
    [
        (300, lambda locks, name: locks.acquire(name)),
        (300, lambda locks, name: locks.acquire_all("a", name)),
        (300, lambda locks, name: locks.show(name)),
        (255, lambda locks, name: locks.semaphore(name, 1)),
        (255, lambda locks, name: locks.election(name)),
        (255, lambda locks, name: locks.barrier(name, 1)),
        (255, lambda locks, name: locks.counter(name)),
    ],
)
def test_too_long_a_name_gets_the_remedy(three: Three, limit: int, use: Callable[..., object]) -> None:
    with pytest.raises(dlm.InvalidRequest, match=f"{limit + 1} bytes, and the limit is {limit}: shorten") as caught:
        use(three.client("a"), "x" * (limit + 1))
    assert caught.value.rule == "E2"
    assert len(str(caught.value)) < 160
