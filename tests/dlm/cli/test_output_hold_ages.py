"""``dlm show`` says how long a holder has had its lock, which is not how long ago it has asked."""

import pytest

TAKE = {
    "lock": lambda locks: locks.acquire("x"),
    "election": lambda locks: locks.election("x").campaign(),
    "semaphore": lambda locks: locks.semaphore("x", 1).acquire(),
}


def age(dlm_says):
    (line,) = (line for line in dlm_says("show", "x")[1].splitlines() if "worker" in line)
    *_, before, seconds, unit = line.split()
    assert unit == "s"
    return before == "most", float(seconds)


@pytest.mark.parametrize("kind", TAKE)
@pytest.mark.long(except_every=3)
def test_the_wait_is_not_part_of_the_age(memory, dlm_says, pool, kind):
    first = TAKE[kind](memory.connect("a"))
    second = pool.submit(TAKE[kind], memory.connect("c", name="worker"))
    memory.wait_for_waiters("x")
    memory.advance(6)
    first.release()
    second.result(30)
    memory.advance(4)
    assert age(dlm_says) == (False, 4)


def test_a_grant_that_only_another_node_has_seen_has_a_bound(memory, dlm_says):
    with memory.connect("a", name="worker").lock("x"):
        memory.advance(4)
        assert age(dlm_says) == (True, 4)
