"""A program for every release but the first: ``operations.py SPACE HERE THERE``. It fails if something is wrong.

It holds locks at the node with the URL ``HERE``, and takes them away at ``THERE``.
"""

import sys

import dlm

LIMIT_S = 30
space, here, there = sys.argv[1:]

with dlm.connect(here) as holder, dlm.connect(there) as operator:
    operator.create_space(space, answer="stable")
    with holder.space(space, create=False) as mine, operator.space(space) as theirs:
        both = mine.acquire_all("one", "two", timeout=LIMIT_S)
        assert theirs.try_lock("two") is None
        holder.set_space(space, answer="delivery", lock_delay=0.1)
        fence = both["two"].fence
        both.release()
        with theirs.acquire_all("two", "three", timeout=LIMIT_S) as after:
            assert after["two"].fence > fence

        held = mine.acquire("broken", timeout=LIMIT_S)
        assert [each.fence for each in theirs.break_lock("broken")] == [held.fence]
        with theirs.lock("broken", timeout=LIMIT_S) as after:
            assert not held.valid
            assert after.fence > held.fence

        held = mine.acquire("released", timeout=LIMIT_S)
        try:
            operator.release_space(space)
        except dlm.SpaceBusy:
            operator.release_space(space, force=2)
        else:
            raise AssertionError("a lockspace with a lock was released without force")
        assert held.lost.wait(LIMIT_S)
    with operator.space(space) as again, again.lock("released", timeout=LIMIT_S) as after:
        assert after.fence > held.fence
    for _ in range(150):  # two runs make so many messages that the members compare their tables
        with operator.lock(space, dlm.Mode.PR, timeout=LIMIT_S), holder.lock(space, dlm.Mode.PR, timeout=LIMIT_S):
            pass
