"""Looks in real threads and tasks. ``keeping/test_verdicts_looks.py`` has the rules, under a virtual clock."""

import asyncio
import contextlib
import gc

import pytest

import dlm
from dlm.client.session.any_handle import AnyHandle
from dlm.client.session.core import states
from dlm.client.session.core.lock_record import Record
from dlm.client.session.keeping import verdicts
from dlm.client.session.with_blocks import sweep_blocks
from tests.dlm.client.fakes import InThread
from tests.dlm.client.loop_fake import opened
from tests.in_loop import in_loop, turns
from tests.lab.mutant import FIRST
from tests.mutation import fails_with, reverted
from tests.waiting import until
from vsync.flows.janitor import janitor

KINDS = {
    "lock": lambda locks: locks.lock("x"),
    "all": lambda locks: locks.all("x", "y"),
    "permit": lambda locks: locks.semaphore("x", 1),
    "reentrant": lambda locks: locks.lock("x", reentrant=True),
    "term": lambda locks: locks.election("x").campaign(),
}


@contextlib.contextmanager
def suspension(channel):
    page, channel.page = channel.page, (channel.page[0], 0)
    yield
    channel.page = page


@contextlib.contextmanager
def no_quorum(cluster, held):
    cluster.partition("a", "b")
    cluster.wait_until(held._loss_now)
    yield
    cluster.heal()
    cluster.wait_until(lambda: held._loss_now() is None)


def pass_time(channel, has_happened):
    """Let 90 s pass again and again, because the library notices the return of a lock in its own time."""

    def step():
        channel.now += states.FORGOTTEN_AFTER_US
        channel.page = channel.page[0], channel.now + states.FORGOTTEN_AFTER_US * 2
        return has_happened()

    until(step)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.long(except_every=3)
def test_a_block_that_has_stopped_raises_although_another_thread_has_seen_the_return(dlm_cluster, kind):
    def work():
        with KINDS[kind](dlm.connect()) as held:
            with no_quorum(dlm_cluster, held):
                assert held.lost.wait(30)
            assert InThread(lambda: held.valid).outcome()

    with pytest.raises(dlm.LockLost, match="counts as unfinished"):
        work()


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.long(except_every=3)
def test_every_kind_of_handle_can_wait_out_a_suspension(dlm_cluster, kind):
    with KINDS[kind](dlm.connect()) as held:
        assert not held.suspended
        with no_quorum(dlm_cluster, held):
            assert (held.suspended, held.wait_valid(0)) == (True, False)
            assert "suspended" in repr(held)
            waiter = InThread(held.wait_valid)
        assert waiter.outcome() is True


inner_blocks = pytest.mark.parametrize(
    "block", [lambda lock: lock, dlm.ReentrantLock.acquire], ids=["lock", "handle"]
)


@inner_blocks
def test_an_inner_block_of_a_thread_that_has_stopped_raises(channel, locks, no_collector, block):
    def inner():
        with block(lock) as held, suspension(channel):
            assert not held.valid

    with (lock := locks.lock("x", reentrant=True)) as outer:
        with pytest.raises(dlm.LockLost):
            inner()
        sweep_blocks()
        assert (outer.wait_valid(), lock.count) == (True, 1)


@inner_blocks
def test_an_inner_block_of_a_thread_raises_for_an_earlier_look(channel, locks, block):
    with (lock := locks.lock("x", reentrant=True)) as outer:
        with suspension(channel):
            assert not outer.valid
        with pytest.raises(dlm.LockLost, match="wait_valid"), block(lock):
            pass
        with block(lock):
            assert outer.wait_valid()


@fails_with(reverted(AnyHandle._require_finished, "self._loss_now()", "None"), raises=pytest.fail.Exception)
def test_an_inner_call_raises_if_its_lock_was_lost_meanwhile(dlm_cluster):
    locks = dlm.connect()

    @locks.synchronized("x", reentrant=True)
    def transfer():
        dlm_cluster.break_lock("x")
        dlm_cluster.wait_until(outer._loss_now)

    outer = (lock := locks.lock("x", reentrant=True)).acquire()
    lock.acquire()
    for call in (transfer, lock.release, lock.release):
        with pytest.raises(dlm.LockLost):
            call()
    assert outer.released


def test_the_block_of_a_client_releases_a_lock_that_has_had_an_inner_block(locks):
    with locks:
        with locks:
            held = (lock := locks.lock("x", reentrant=True)).acquire()
            with lock.acquire():
                pass
        assert held.released


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.long(except_every=3)
def test_a_release_raises_after_the_work_has_stopped(dlm_cluster, kind):
    lock = KINDS[kind](dlm.connect())
    held = lock if kind == "term" else lock.acquire()
    with no_quorum(dlm_cluster, held):
        assert not InThread(lambda: held.valid).outcome()
    held.check()
    with pytest.raises(dlm.LockLost, match="wait_valid"):
        (held if kind in ("term", "permit") else lock).release()
    assert held.released


@in_loop
async def test_the_release_of_a_task_raises_after_the_work_has_stopped():
    async with opened() as (channel, locks):
        held = await (lock := locks.lock("x")).acquire()
        with suspension(channel):
            assert not held.valid
        with pytest.raises(dlm.LockLost, match="wait_valid"):
            lock.release()
        assert held.released


# -- the value of work that has failed


def fail(channel, held, stack):
    raise OSError


def stop(channel, held, stack):
    with suspension(channel):
        assert not held.valid


def notice_nothing(channel, held, stack):
    stack.enter_context(suspension(channel))


endings = pytest.mark.parametrize("ending", [fail, stop, notice_nothing])


@endings
@pytest.mark.parametrize("kind", ["lock", "reentrant"])
def test_a_block_that_ends_in_an_exception_invalidates_its_value(channel, locks, kind, ending):
    def work(stack):
        with KINDS[kind](locks) as held:
            held.value = b"version 2"
            ending(channel, held, stack)

    with contextlib.ExitStack() as stack, pytest.raises((OSError, dlm.LockLost)):
        work(stack)
    assert set(channel.last("unlock")) == {"h", "ivvalblk"}


@fails_with(reverted(Record.discard_value, FIRST, "return"))
def test_a_multi_lock_that_fails_invalidates_only_the_values_that_it_has_assigned(dlm_cluster):
    locks = dlm.connect()
    with locks.all(("x", "NL"), ("y", "NL")):
        with contextlib.suppress(OSError), locks.all("x", "y") as held:
            held["x"].value = b"version 2"
            raise OSError
        with locks.all("x", "y") as reader:
            assert [part.value_valid for part in reader] == [False, True]


@endings
@in_loop
async def test_the_block_of_a_task_that_ends_in_an_exception_invalidates_its_value(ending):
    async def work(stack):
        async with locks.lock("x") as held:
            held.value = b"version 2"
            ending(channel, held, stack)

    async with opened() as (channel, locks):
        with contextlib.ExitStack() as stack, pytest.raises((OSError, dlm.LockLost)):
            await work(stack)
        assert set(channel.last("unlock")) == {"h", "ivvalblk"}


@pytest.mark.parametrize(("writers", "published"), [("o", b"o"), ("i", None), ("oi", None), ("ia", b"a")])
def test_an_outer_block_does_not_publish_the_value_of_an_inner_one_that_has_failed(dlm_cluster, writers, published):
    """The outer block writes before the inner one (o), the inner one writes (i), or the outer one after it (a)."""

    def write(who):
        if who in writers:
            held.value = who

    locks = dlm.connect()
    with locks.lock("x", "NL"):
        with (lock := locks.lock("x", reentrant=True)) as held:
            write("o")
            with contextlib.suppress(OSError), lock:
                write("i")
                raise OSError
            write("a")
        with locks.lock("x") as reader:
            assert (reader.value if reader.value_valid else None) == published


@pytest.mark.parametrize("mode", ["EX", "PR"])
def test_a_conversion_does_not_publish_the_value_of_an_inner_block_that_has_failed(dlm_cluster, mode):
    locks = dlm.connect()
    with locks.lock("x", "NL"):
        with (lock := locks.lock("x", reentrant=True)) as held:
            with contextlib.suppress(OSError), lock:
                held.value = b"version 2"
                raise OSError
            held.convert(mode)
            assert not held.value_valid
        with locks.lock("x") as reader:
            assert (reader.value, reader.value_valid) == (b"", False)


def test_an_inner_release_that_raises_invalidates_its_value(channel, locks):
    with (lock := locks.lock("x", reentrant=True)) as held:
        lock.acquire().value = b"version 2"
        stop(channel, held, None)
        with pytest.raises(dlm.LockLost):
            lock.release()
        assert held.wait_valid()
    assert set(channel.last("unlock")) == {"h", "ivvalblk"}


def test_a_release_that_discards_a_value_raises_although_the_lease_has_just_returned(channel, locks, monkeypatch):
    def discard_and_return(record):
        discard(record)
        stack.close()

    discard, held = Record.discard_value, locks.acquire("x")
    monkeypatch.setattr(Record, "discard_value", discard_and_return)
    held.value = b"version 2"
    with contextlib.ExitStack() as stack:
        stack.enter_context(suspension(channel))
        with pytest.raises(dlm.LockLost):
            held.release()


@pytest.mark.parametrize("kind", ["lock", "reentrant"])
def test_a_failed_block_whose_exit_is_interrupted_invalidates_its_value(channel, locks, monkeypatch, kind):
    def interrupt(*args):
        raise KeyboardInterrupt

    with contextlib.suppress(KeyboardInterrupt), (lock := KINDS[kind](locks)) as held:
        monkeypatch.setattr(type(lock), "_exit_entry", interrupt)
        held.value = b"version 2"
        raise OSError
    channel.wait_sent("unlock")
    assert set(channel.last("unlock")) == {"h", "ivvalblk"}


@inner_blocks
def test_an_inner_block_whose_exit_is_interrupted_leaves_the_lock_to_the_outer_one(locks, monkeypatch, block):
    def interrupt(*args):
        raise KeyboardInterrupt

    def inner():
        with block(lock):
            monkeypatch.setattr(dlm.Held, "_exit", interrupt)
            monkeypatch.setattr(dlm.ReentrantLock, "_exit_entry", interrupt)

    with (lock := locks.lock("x", reentrant=True)) as outer:
        with contextlib.suppress(KeyboardInterrupt):
            inner()
        monkeypatch.undo()
        until(lambda: lock.count < 2 or outer.released)
        assert (outer.valid, lock.count) == (True, 1)


@contextlib.contextmanager
def on_a_stack(lock):
    with contextlib.ExitStack() as stack:
        yield stack.enter_context(lock.acquire())


@inner_blocks
@pytest.mark.parametrize("outer", [lambda lock: lock, dlm.ReentrantLock.acquire, on_a_stack])
def test_an_interrupt_in_an_inner_exit_frees_the_lock_if_the_janitor_comes_last(locks, monkeypatch, outer, block):
    def interrupt(*args):
        monkeypatch.undo()
        raise KeyboardInterrupt

    lock, late = locks.lock("x", reentrant=True), []
    with contextlib.suppress(KeyboardInterrupt), outer(lock) as held:
        monkeypatch.setattr(janitor, "later", late.append)
        with block(lock):
            monkeypatch.setattr(dlm.Held, "_exit_entry", interrupt)
            monkeypatch.setattr(dlm.ReentrantLock, "_exit_entry", interrupt)
    (note,) = late
    note.sweep()
    assert (held.released, lock.count) == (True, 0)


def test_a_block_that_raises_undoes_one_acquire_although_its_body_has_made_another(channel, locks):
    def work():
        with lock.acquire() as held:
            lock.acquire()
            with suspension(channel):
                assert not held.valid

    lock = locks.lock("x", reentrant=True)
    with contextlib.suppress(dlm.LockLost):
        work()
    sweep_blocks()
    assert lock.count == 1


def test_a_callback_that_waits_out_the_suspension_leaves_no_doubt(channel, locks):
    called, returned = [], []

    def wait_out(held, reason):
        called.append(reason)
        returned.append(held.wait_valid())

    with locks.lock("x", on_lost=wait_out):
        with suspension(channel):
            channel.push("suspended")
            until(lambda: called)
        until(lambda: returned and locks._watch.caught_up())


def test_a_thread_releases_a_forgotten_lock_and_then_exits(channel, locks):
    held = locks.acquire("x")
    channel.welcome["lease_us"] = 10_000
    with suspension(channel):
        assert not held.valid
    pass_time(channel, lambda: "unlock" in channel.verbs())
    assert channel.last("unlock") == {"h": held._serial, "ivvalblk": True}
    assert held.lost.reason == "forgotten"
    until(lambda: not locks._connection.keeper.verdicts._is_reviewing)
    assert held not in [each() for each in verdicts.UNATTENDED.get(b"x", {}).values()]


@pytest.fixture
def no_collector():
    gc.disable()
    yield
    gc.enable()


def test_the_exception_of_a_check_does_not_keep_a_dropped_handle_alive(channel, locks, no_collector):
    def work():
        held = locks.acquire("x")
        with suspension(channel):
            try:
                held.check()
            except dlm.LockSuspended:
                return

    work()
    channel.wait_sent("unlock")


@in_loop
async def test_a_break_ends_the_term_also_after_a_lost_term(dlm_cluster, no_collector):
    async with dlm.AsyncClient() as locks:
        terms = []
        async for term in locks.election("e"):
            terms.append(term)
            if len(terms) == 2:
                break
            await asyncio.to_thread(dlm_cluster.break_lock, term.held.name)
            assert await term.lost.wait(30)
        assert terms[1].released


def test_a_lock_of_our_own_code_is_never_forgotten(channel, locks):
    """tooz and ``dlm run`` look at their locks, also for a program that has noticed nothing."""
    ours, theirs = locks.acquire("ours"), locks.acquire("theirs")
    ours._apply(states.Event.EXEMPTED)
    channel.welcome["lease_us"] = 10_000
    with suspension(channel):
        assert (ours.valid, theirs.valid) == (False, False)
    pass_time(channel, lambda: theirs._lost_reason)
    assert ours.valid


@in_loop
async def test_wait_for_undoes_the_look_of_the_task_that_awaits_it():
    async with opened() as (channel, locks), locks.lock("x") as held:
        with suspension(channel):
            assert not held.valid
        assert await asyncio.wait_for(held.wait_valid(), 30)


@in_loop
async def test_a_wait_that_was_cancelled_counts_as_a_look():
    async def work(channel, locks):
        async with locks.lock("x") as held:
            with suspension(channel), pytest.raises(TimeoutError):
                await asyncio.wait_for(held.wait_valid(), 0.01)

    async with opened() as (channel, locks):
        with pytest.raises(dlm.LockLost):
            await work(channel, locks)


@in_loop
async def test_a_stored_lock_whose_task_was_cancelled_is_released_as_forgotten():
    async def work(held):
        async with held.cancel_on_lost():
            channel.push("suspended")
            await asyncio.Future()

    async with opened() as (channel, locks):
        held = await locks.acquire("x")
        channel.welcome["lease_us"] = 10_000
        with suspension(channel), pytest.raises(dlm.LockSuspended):
            await work(held)
        await turns()
        await asyncio.to_thread(pass_time, channel, lambda: "unlock" in channel.verbs())
        assert held.lost.reason == "forgotten"
