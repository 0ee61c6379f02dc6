"""``dlm history`` with the name of a recipe."""

import json

import pytest


def events(text, *programs):
    rows = [line.split() for line in text.splitlines()]
    return [(row[2], row[5], " ".join(row[8:])) for row in rows if len(row) > 5 and row[5] in programs]


@pytest.fixture
def served(memory, pool):
    """``first`` has had both permits, and has passed permit 1 on to ``second``."""
    permits = [memory.connect("a", name="first").semaphore("x", 2).acquire() for _ in range(2)]
    waiter = pool.submit(memory.connect("c", name="second").semaphore("x", 2).acquire)
    memory.wait_for_waiters("x")
    permits[1].release()
    return permits[0], waiter.result(30)


def test_an_election_has_a_history_after_its_last_leader(memory, dlm_says):
    for name in ("first", "second"):
        memory.connect("b", name=name).election("x").campaign().resign()
    memory.connect("b", name="observer").election("x").leader()
    code, text, _ = dlm_says("history", "x")
    assert (code, text.splitlines()[0]) == (0, "election x:")
    assert [row[:2] for row in events(text, "first", "second", "observer")] == [
        (what, who) for who in ("first", "second") for what in ("granted", "released")
    ]


def test_a_semaphore_has_one_history_for_all_its_permits(served, dlm_says):
    assert events(dlm_says("history", "x")[1], "first", "second") == [
        ("granted", "first", "permit 0"),
        ("granted", "first", "permit 1"),
        ("waiting", "second", ""),
        ("released", "first", "permit 1"),
        ("granted", "second", "permit 1"),
    ]
    (recipe,) = json.loads(dlm_says("history", "x", "--json", "--limit", "1")[1])["recipes"]
    assert (recipe["kind"], [each["program"] for each in recipe["events"]]) == ("semaphore", ["second"])


def test_a_served_waiter_is_not_called_cancelled(memory, served, dlm_says):
    assert [row[0] for row in events(dlm_says("history", "x/permits")[1], "second")] == ["waiting", "served"]
    assert memory.connect("b").history("x/permits").events[-1].what == "served"


def test_the_holders_of_a_semaphore_at_a_position(memory, served, dlm_says):
    position = memory.connect("b").history("x").position
    for permit in served:
        permit.release()
    text = dlm_says("history", "x", "--at", str(position))[1]
    assert (
        text.index("semaphore x, permit 0:") < text.index("first") < text.index("permit 1:") < text.index("second")
    )
    (recipe,) = json.loads(dlm_says("history", "x", "--at", str(position), "--json")[1])["recipes"]
    assert [each["holders"][0]["program"] for each in recipe["held"]] == ["first", "second"]


def test_a_lock_and_a_counter_with_one_name_are_both_listed(memory, dlm_says):
    memory.connect("b", name="plain").acquire("x")
    memory.connect("b").counter("x").add()
    memory.connect("b", name="deleter").counter("x").delete()
    of_lock, _, of_counter = dlm_says("history", "x")[1].partition("counter x:\n")
    assert ["plain" in of_lock, "plain" in of_counter, "deleter" in of_counter] == [True, False, True]
