"""Uses the features of either library: ``operations.py NAME HERE THERE``. It fails if something is wrong.

It holds locks at the node with the URL ``HERE``, and has their rivals and partners at ``THERE``.
"""

import sys
from contextlib import closing

import dlm
import vsync

LIMIT_S = 30
space, here, there = sys.argv[1:]

with closing(dlm.connect(here, name="holder")) as holder, closing(dlm.connect(there)) as operator:
    operator.create_space(space, answer="stable")
    with closing(holder.space(space, create=False)) as mine, closing(operator.space(space)) as theirs:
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

    held = holder.acquire(f"{space}/limited", max_hold=1, timeout=LIMIT_S)
    with operator.lock(f"{space}/limited", timeout=LIMIT_S):
        assert (held.valid, held.lost.reason) == (False, "max_hold")

    with holder.lock(f"{space}/cached", cache=True, timeout=LIMIT_S) as held:
        assert operator.try_lock(f"{space}/cached") is None
        assert [each.program for each in operator.holders(f"{space}/cached", fresh=True)] == ["holder"]
    operator.acquire(f"{space}/cached", timeout=LIMIT_S).release()

    for now in (0, 60):
        runs = [
            each.once_per(f"{space}/job", 60, id, timeout=LIMIT_S, clock=lambda now=now: now)
            for each in (holder, operator)
        ]
        assert runs == [True, False]
    with holder.counter(f"{space}/count") as mine, operator.counter(f"{space}/count") as theirs:
        assert [mine.add(), theirs.add(), mine.add()] == [1, 2, 3]
    with holder.semaphore(f"{space}/permits", 1):
        assert operator.semaphore(f"{space}/permits", 1).try_acquire() is None

    for _ in range(150):  # two runs make so many messages that the members compare their tables
        with operator.lock(space, dlm.Mode.PR, timeout=LIMIT_S), holder.lock(space, dlm.Mode.PR, timeout=LIMIT_S):
            pass

with (
    vsync.connect(here) as first,
    vsync.connect(there) as second,
    first.join(space) as sender,
    second.join(space) as receiver,
):
    sender.send(bytes(1 << 20), order="safe", wait=True)
    while not isinstance(event := receiver.receive(LIMIT_S), vsync.Message):
        pass
    assert (event.sender, event.data) == (sender.me, bytes(1 << 20))
