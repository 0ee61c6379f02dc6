"""Barriers in an upgrade from 0.6.0 and on the way back. That release counts the parties in its library."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.released.cluster import LIMIT_S, NAMES
from tests.released.old_program import old_program
from tests.released.upgrading import client, found, replace, start
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timing, pytest.mark.timeout(300)]

PROGRAM = """
import math, sys, dlm
locks = dlm.Client(sys.argv[1], patience=math.inf)
def passage(name):
    with locks.barrier(name, 2, timeout=60) as passage:
        return [passage.generation, passage.number]
"""


def passage(locks, name):
    with locks.barrier(name, 2, timeout=60) as passed:
        return [passed.generation, passed.number]


def is_queued(locks, name):
    """True if the table counts a party."""
    gate = locks.show(f"{name}/barrier", fresh=True)
    return bool(gate and gate.waiters and not gate.holders)


def is_seated(locks, name):
    """True if a party waits with the recipe of 0.6.0."""
    return any(row.holders for row in locks.ls(f"{name}/barrier/0/", fresh=True))


def meet(first, second, has_arrived):
    with ThreadPoolExecutor(1) as pool:
        early = pool.submit(first)
        until(has_arrived, "the first party", LIMIT_S)
        assert sorted([second(), early.result()]) == [[0, 0], [0, 1]]


def test_both_libraries_meet_at_each_step_of_a_rolling_upgrade(fresh, old, today):
    found(fresh, old)
    with old_program(old, PROGRAM, fresh.url("a")) as former, client(fresh, "b") as locks:
        for node in ("", *NAMES):
            replace(fresh, node, today)
            one, two, is_counted = f"one{node}", f"two{node}", is_queued if node == NAMES[-1] else is_seated
            meet(
                lambda n=one: former(f"passage({n!r})"),
                lambda n=one: passage(locks, n),
                lambda n=one: is_seated(locks, n),
            )
            meet(
                lambda n=two: passage(locks, n),
                lambda n=two: former(f"passage({n!r})"),
                lambda n=two, i=is_counted: i(locks, n),
            )


def test_a_party_waits_through_a_downgrade_and_an_upgrade_of_another_node(fresh, old, today):
    found(fresh, today)
    with client(fresh, "a") as here, client(fresh, "b") as there:

        def arrive_late():
            replace(fresh, "c", old)
            until(lambda: is_seated(here, "b"), "the change of the recipe", LIMIT_S)
            replace(fresh, "c", today)
            return passage(there, "b")

        meet(lambda: passage(here, "b"), arrive_late, lambda: is_queued(here, "b"))
        meet(lambda: passage(here, "c"), lambda: passage(there, "c"), lambda: is_queued(here, "c"))


def test_both_releases_continue_a_table_that_was_saved_while_a_party_waited(fresh, old, today):
    found(fresh, today)
    with client(fresh, "c") as locks, ThreadPoolExecutor(1) as pool:
        waits = pool.submit(locks.barrier("b", 2).wait, 60)
        until(lambda: is_queued(locks, "b"), "the party", LIMIT_S)
        for node in NAMES:
            fresh.leave(node)
        assert type(waits.exception()).__name__ == "LockLost"
    start(fresh, {"a": old, "b": old, "c": today})
    with old_program(old, PROGRAM, fresh.url("a")) as former, client(fresh, "c") as locks:
        meet(lambda: passage(locks, "b"), lambda: former("passage('b')"), lambda: is_seated(locks, "b"))
    assert "table_restored" in fresh.logs()
