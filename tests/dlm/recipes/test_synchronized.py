"""Lock names that differ between processes by accident. ``tests/released`` has the other tests of the decorator."""

import pytest


class Order:
    id = 7


@pytest.mark.parametrize(
    ("field", "argument", "warnings"),
    [("{order}", Order(), 1), ("{0!r}", [Order()], 1), ("{order.id}", Order(), 0), ("{order}", "0x7f3a5c1d", 0)],
)
def test_a_memory_address_in_the_name_is_reported_once(three, name, caplog, field, argument, warnings):
    @three.client("a").synchronized(f"{name}/{field}", held_as="held")
    def ship(order, held=None):
        return held.valid

    assert ship(argument)
    assert ship(argument)
    assert len([text for text in caplog.messages if "memory address" in text and field in text]) == warnings
