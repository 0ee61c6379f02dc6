"""Nested acquisitions of a reentrant lock, during and after a suspension."""

import contextlib

import pytest

import dlm
from dlm.client.session.core import states
from tests.dlm.client.session.keeping.faults import blip, crash, takes_and_releases
from tests.dlm.client.session.keeping.holders import FORGOTTEN_S, Holder, faults, short_wait  # noqa: F401
from tests.dlm.keeping import LEASE_S


def test_an_inner_block_that_has_stopped_raises_and_leaves_the_lock_to_the_outer_one():
    holder, inner = Holder("reentrant", in_block=True), contextlib.AsyncExitStack()
    holder.acquirer(lambda: inner.enter_async_context(holder.lock))
    holder.go_through(crash)
    assert isinstance(holder.acquirer(inner.aclose), dlm.LockLost)
    assert holder.acquirer(holder.held.wait_valid) is True
    assert holder.leave() is None


@pytest.mark.parametrize("in_block", [False, True])
def test_an_inner_block_that_has_stopped_raises_although_it_began_with_a_doubt(in_block):
    holder, inner = Holder("reentrant", in_block=in_block), contextlib.AsyncExitStack()
    holder.go_through(blip, task=holder.other)
    holder.acquirer(lambda: inner.enter_async_context(holder.lock))
    holder.go_through(blip)
    assert isinstance(holder.acquirer(inner.aclose), dlm.LockLost)


@faults
@pytest.mark.parametrize("has_returned", [False, True])
@pytest.mark.long(except_every=3)
def test_a_stored_lock_is_not_forgotten_during_an_inner_block(fault, has_returned):
    holder, inner = Holder("reentrant"), contextlib.AsyncExitStack()
    if has_returned:
        holder.go_through(fault, task=holder.other)
    holder.acquirer(lambda: inner.enter_async_context(holder.lock))
    if not has_returned:
        holder.go_through(fault, task=holder.other)
    holder.stage.cluster.advance(2 * FORGOTTEN_S)
    assert holder.would_be_valid()
    assert isinstance(holder.acquirer(inner.aclose), dlm.LockLost)
    holder.stage.cluster.advance(FORGOTTEN_S + LEASE_S)
    assert holder.is_free()


@pytest.mark.parametrize("is_same_client", [False, True])
def test_no_request_gives_a_stored_lock_up_during_an_inner_block(is_same_client):
    holder, inner = Holder("reentrant"), contextlib.AsyncExitStack()
    holder.go_through(crash, task=holder.other)
    holder.acquirer(lambda: inner.enter_async_context(holder.lock))
    task, client = (holder.other, holder.client) if is_same_client else (holder.acquirer, holder.second_client())
    assert isinstance(task(lambda: client.acquire("r", timeout=LEASE_S)), dlm.LockTimeout | dlm.Deadlock)
    assert holder.would_be_valid()


def test_a_review_that_overlaps_the_entry_of_an_inner_block_gives_nothing_up():
    holder, inner = Holder("reentrant"), contextlib.AsyncExitStack()
    holder.go_through(blip, task=holder.other)
    holder.acquirer(lambda: inner.enter_async_context(holder.lock))
    holder.other(lambda: holder.client._connection.keeper.verdicts.give_up(holder.held._record, states.FORGOTTEN))
    assert holder.would_be_valid()


@pytest.mark.parametrize("is_entered", [False, True])
def test_a_stored_lock_returns_after_check_has_raised_only_in_an_inner_block(is_entered):
    holder, inner = Holder("reentrant"), contextlib.AsyncExitStack()
    if is_entered:
        holder.acquirer(lambda: inner.enter_async_context(holder.lock))
    end = crash(holder.stage)
    error = holder.acquirer(holder.held.check if is_entered else lambda: inner.enter_async_context(holder.lock))
    assert isinstance(error, dlm.LockLost)
    end()
    holder.stage.cluster.advance(FORGOTTEN_S / 2)
    assert holder.would_be_valid() == is_entered


@pytest.mark.parametrize("in_block", [False, True])
@pytest.mark.long(except_every=2)
def test_a_stored_lock_outlasts_a_crash_once_a_re_entry_has_succeeded_after_a_refused_one(in_block):
    holder, inner = Holder("reentrant"), contextlib.AsyncExitStack()

    def enter(_=None):
        return inner.enter_async_context(holder.lock) if in_block else holder.lock.acquire()

    holder.go_through(blip, enter)
    assert holder.acquirer(enter) is holder.held
    crash(holder.stage)()
    holder.stage.cluster.advance(FORGOTTEN_S / 2)
    assert holder.would_be_valid()


@pytest.mark.parametrize("waits", [False, True])
def test_the_block_of_an_inner_acquire_raises_for_an_earlier_look_unless_it_waits(waits):
    holder, inner = Holder("reentrant", in_block=True), contextlib.AsyncExitStack()
    holder.go_through(blip)
    assert holder.acquirer(holder.lock.acquire) is holder.held
    holder.acquirer(lambda: inner.enter_async_context(holder.held))
    if waits:
        assert holder.acquirer(holder.held.wait_valid) is True
    assert isinstance(holder.acquirer(inner.aclose), dlm.LockLost) != waits
    assert holder.would_be_valid()


@pytest.mark.parametrize("has_rival", [False, True])
def test_an_inner_block_that_has_noticed_nothing_raises_only_if_its_lock_is_lost(has_rival):
    holder, inner = Holder("reentrant"), contextlib.AsyncExitStack()
    holder.acquirer(lambda: inner.enter_async_context(holder.lock))
    end = crash(holder.stage)
    if has_rival:
        takes_and_releases(holder.stage)
    end()
    assert isinstance(holder.acquirer(inner.aclose), dlm.LockLost) == has_rival


def test_a_stored_lock_is_forgotten_after_the_block_of_an_inner_acquire():
    async def nested():
        async with await holder.lock.acquire():
            pass

    holder = Holder("reentrant")
    assert holder.acquirer(nested) is None
    holder.go_through(blip)
    holder.stage.cluster.advance(FORGOTTEN_S + LEASE_S)
    assert holder.is_free()


@faults
def test_a_stored_lock_is_not_forgotten_during_an_acquire_that_follows_its_return(fault):
    holder = Holder("reentrant")
    holder.go_through(fault)
    assert holder.acquirer(holder.lock.acquire) is holder.held
    holder.stage.cluster.advance(2 * FORGOTTEN_S)
    assert holder.would_be_valid()
    assert isinstance(holder.acquirer(holder.lock.release), dlm.LockLost)
    holder.stage.cluster.advance(FORGOTTEN_S + LEASE_S)
    assert holder.is_free()


def test_no_other_task_enters_during_an_acquire_that_follows_the_return():
    holder = Holder("reentrant")
    holder.go_through(crash)
    assert holder.acquirer(holder.lock.acquire) is holder.held
    assert isinstance(holder.other(lambda: holder.lock.acquire(timeout=LEASE_S)), dlm.LockTimeout)
    assert holder.would_be_valid()


@pytest.mark.parametrize("has_earlier_look", [False, True])
@pytest.mark.long(except_every=2)
def test_a_program_that_stops_during_an_inner_acquire_blocks_nobody(has_earlier_look):
    holder = Holder("reentrant")
    if has_earlier_look:
        holder.go_through(blip)
    assert holder.acquirer(holder.lock.acquire) is holder.held
    holder.go_through(crash)
    holder.stage.cluster.advance(FORGOTTEN_S + LEASE_S)
    assert holder.is_free()


def test_a_refused_re_entry_is_no_notice_of_a_loss_that_follows_a_successful_one():
    holder = Holder("reentrant")
    holder.go_through(blip, lambda _: holder.lock.acquire())
    assert holder.acquirer(holder.lock.acquire) is holder.held
    end = crash(holder.stage)
    takes_and_releases(holder.stage)
    end()
    holder.stage.until(lambda: holder.held._lost_reason)
    assert isinstance(holder.acquirer(lambda: holder.client.acquire("other")), dlm.SessionLost)
