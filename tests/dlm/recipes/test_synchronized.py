"""``synchronized``: calls under locks that are named after their arguments."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import dataclass
from typing import Any

import pytest

import dlm
from dlm import Mode
from tests.waiting import until


class Order:
    id = 7


@dataclass
class Row:
    id: int
    status: str = "new"


@dataclass
class Labelled(Row):
    def __str__(self):
        return f"row-{self.id}"


@dataclass(frozen=True)
class Key:
    id: int


class Formatted:
    def __format__(self, spec):
        return "7"


@pytest.mark.parametrize(
    ("field", "argument"),
    [
        ("{order}", Order()),
        ("{0!r}", [Order()]),
        ("{order!r}", Formatted()),
        ("{order}", {"a", "b"}),
        ("{order}", (7, {"items": {"a", "b"}})),
        ("{order}", Row(7)),
        ("{order!s:>40}", [Row(7)]),
        ("{order!r}", Labelled(7)),
    ],
    ids=["object", "list", "repr", "set", "nested set", "dataclass", "nested dataclass", "its repr"],
)
def test_a_field_without_a_stable_text_is_refused(field, argument):
    async def ship_later(order):
        pytest.fail("it has run")

    ship = dlm.Client().synchronized(f"order/{field}")(lambda order: pytest.fail("it has run"))
    with pytest.raises(TypeError, match="no stable text"):
        ship(argument)
    with pytest.raises(TypeError, match="no stable text"):
        asyncio.run(dlm.AsyncClient().synchronized(f"order/{field}")(ship_later)(argument))


def test_a_string_that_looks_like_an_address_is_a_valid_field(three, name):
    @three.client("a").synchronized(name + "/{order.id}/{formatted}/{text}", held_as="held")
    def ship(order, formatted, text, held=None):
        return held.name.decode()

    text = repr(Order())
    assert ship(Order(), Formatted(), text) == f"{name}/7/7/{text}"


def test_a_dataclass_with_a_stable_text_is_a_valid_field(three, name):
    @three.client("a").synchronized(name + "/{row.id}/{labelled}/{key}", held_as="held")
    def ship(row, labelled, key, held=None):
        return held.name.decode()

    assert ship(Row(7), Labelled(7), Key(7)) == f"{name}/7/row-7/Key(id=7)"


class Volume:
    def __init__(self, number: int) -> None:
        self.id = number


def names(locks: dlm.Client) -> list[tuple[bytes, Mode]]:
    return [(row.name, holder.mode) for row in locks.ls() for holder in row.holders or () if holder.mode]


def test_the_name_comes_from_the_arguments(three, name):
    locks = three.client("a")

    @locks.synchronized(name + "/{vol.id}/{how[0]}/{0.id}/{again}")
    def detach(vol: Volume, how: list[str], again: bool = False) -> list[tuple[bytes, Mode]]:
        """Doc."""
        return names(locks)

    assert detach(Volume(7), ["soft"]) == [(f"{name}/7/soft/7/False".encode(), Mode.EX)]
    assert detach.__name__ == "detach"
    assert detach.__doc__ == "Doc."
    until(lambda: not names(locks))


def test_a_method_and_a_mode(three, name):
    locks = three.client("a")

    class Store:
        def __init__(self) -> None:
            self.key = "s"

        @locks.synchronized(name + "/{self.key}/{row:03d}", Mode.PR, timeout=20)
        def read(self, *, row: int) -> list[tuple[bytes, Mode]]:
            return names(locks)

    assert Store().read(row=5) == [(f"{name}/s/005".encode(), Mode.PR)]


def test_the_handle_on_request(three, name):
    @three.client("a").synchronized(name, held_as="held")
    def write(value: int, held: dlm.Held | None = None) -> tuple[int, int]:
        assert held is not None
        held.check()
        return value, held.fence

    value, fence = write(5)
    assert value == 5
    assert write(value=6)[1] > fence


def test_calls_exclude_each_other_and_may_nest(three, name, in_thread):
    locks = three.client("a")

    @locks.synchronized(name + "/{key}", timeout=0, reentrant=True)
    def enter(key: int, call: Callable[[], Any]) -> Any:
        return call()

    assert enter(1, lambda: enter(1, lambda: enter(2, lambda: "in"))) == "in"
    with pytest.raises(dlm.LockTimeout):
        enter(1, lambda: in_thread(lambda: enter(1, lambda: "in")).outcome())


def test_exceptions_pass_and_a_loss_is_raised(three, name):
    locks = three.client("a")

    @locks.synchronized(name)
    def run(call: Callable[[], Any]) -> None:
        call()

    def fail() -> None:
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        run(fail)
    until(lambda: not names(locks))
    with pytest.raises(dlm.LockLost):
        run(locks.close)


def test_mistakes_are_told_when_decorating(three):
    locks = three.client("a")
    with pytest.raises(dlm.ConfigError, match=r"\{volume.id\}"):
        locks.synchronized("x/{volume.id}")(lambda vol: None)
    with pytest.raises(dlm.ConfigError, match="held"):
        locks.synchronized("x", held_as="held")(lambda vol: None)
    with pytest.raises(ValueError):
        locks.synchronized("x", timeout=-1)

    async def coroutine() -> None: ...

    def generator() -> Iterator[int]:
        yield 1

    async def both() -> AsyncIterator[int]:
        yield 1

    for late in (coroutine, generator, both):
        with pytest.raises(TypeError, match="after its lock"):
            locks.synchronized("x")(late)
