"""A semaphore that programs of both releases share, in an upgrade from 0.6.0 and on the way back."""

import pytest

import dlm
from tests.dlm.client.fakes import InThread
from tests.released.cluster import LIMIT_S, NAMES
from tests.released.old_program import Raised, old_program
from tests.released.upgrading import PROGRAM, client, found, replace, start
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timing, pytest.mark.timeout(400)]


def is_from_table(permit):
    return permit._gate is None


def take_turns(former, locks):
    """Each release gets permit 1 in turn, while permit 0 is held. Return the tokens, and the last permit."""
    number, fence = former(f"(permit := locks.semaphore('s', 2).acquire({LIMIT_S})).number, permit.fence")
    assert locks.semaphore("s", 2).try_acquire() is None
    waiter = InThread(lambda: locks.semaphore("s", 2).acquire(LIMIT_S))
    until(lambda: any(info.waiters for info in locks.ls("s/permits", fresh=True)), "the new waiter")
    former("permit.release()")
    with waiter.outcome() as permit:
        assert (number, permit.number) == (1, 1)
        assert former("locks.semaphore('s', 2).try_acquire()") is None
        assert former("len(locks.semaphore('s', 2).holders(fresh=True))") == 2
    return [fence, permit.fence], permit


def test_the_limit_holds_and_tokens_rise_through_an_upgrade(fresh, old, today):
    found(fresh, old, keep_ms=10_000)
    with old_program(old, PROGRAM, fresh.url("a")) as former, client(fresh, "b") as locks:
        assert former(f"(kept := locks.semaphore('s', 2, keep=True).acquire({LIMIT_S})).number") == 0
        tokens = []
        for node in ("", *NAMES):
            replace(fresh, node, today)
            assert former(f"kept.wait_valid({LIMIT_S})")
            more, permit = take_turns(former, locks)
            tokens += more
            assert is_from_table(permit) == (node == NAMES[-1])
        assert tokens == sorted(set(tokens))


def test_a_node_of_the_old_release_joins_beside_holders_and_waiters(fresh, old, today):
    found(fresh, today, keep_ms=10_000)
    with client(fresh, "b") as locks:
        semaphore = locks.semaphore("s", 2, LIMIT_S)
        kept, passed_on = semaphore.acquire(), semaphore.acquire()
        with old_program(old, PROGRAM, fresh.url("b")) as former, pytest.raises(Raised, match="with 2 permits"):
            former("locks.semaphore('s', 3).try_acquire()")
        assert "holds permit 1" in old.run("dlm", "show", "s", "--url", fresh.url("b")).stdout
        waiter = InThread(locks.semaphore("s", 2).acquire)
        until(lambda: locks.contenders("s/permits"), "the waiter")
        replace(fresh, "a", old)
        assert passed_on.wait_valid(LIMIT_S)
        passed_on.release()
        with waiter.outcome() as permit:
            assert (is_from_table(passed_on), is_from_table(permit)) == (True, False)
            assert (permit.number, permit.fence > passed_on.fence) == (1, True)
        with old_program(old, PROGRAM, fresh.url("a")) as former:
            take_turns(former, locks)
            kept.release(wait=True)
            until(lambda: not former("locks.ls('s/', fresh=True)"), "no lock is left at the old node")


def test_a_kept_permit_and_its_size_survive_saved_tables_that_either_release_reads(fresh, old, today):
    found(fresh, today, keep_ms=20_000)
    with client(fresh, "b") as locks:
        permit = locks.semaphore("s", 1, keep=True).acquire(LIMIT_S)
        for packages in (dict.fromkeys(NAMES, today), {"a": today, "b": old, "c": old}):
            for node in NAMES:
                fresh.leave(node)
            start(fresh, packages)
            assert permit.wait_valid(LIMIT_S)
            if packages["b"] is today:
                with pytest.raises(dlm.InvalidRequest, match="with 1 permits"):
                    locks.semaphore("s", 2).acquire(LIMIT_S)
            assert locks.semaphore("s", 1).try_acquire() is None
        permit.release(wait=True)
        with locks.semaphore("s", 2).acquire(LIMIT_S) as later:
            assert (later.number, later.fence > permit.fence) == (0, True)
