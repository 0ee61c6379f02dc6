"""A member's own calls: their order, their withdrawal, and what ``close`` and ``handed_over`` know of them."""

import asyncio
import gc
import threading

import pytest

import vsync
from tests.vsync.memory_nodes import WAIT
from tests.vsync.replicas.programs import Log, blocked, calls_of, member_of
from tests.waiting import until
from vsync import ReplicatedDict
from vsync.replicas import own_calls


def test_a_read_sees_all_earlier_submitted_writes_although_the_last_was_cancelled(nodes, name, monkeypatch):
    monkeypatch.setattr(own_calls, "BATCH_CALLS", 1)

    async def main():
        async with vsync.AsyncReplicatedDict(nodes[1], name) as shared:
            await shared.copy(timeout=WAIT)
            futures = [shared.submit(key, 1) for key in range(20)]
            futures[-1].cancel()
            return await shared.size(timeout=WAIT)

    assert asyncio.run(main()) == 19


def test_close_waits_for_a_write_whose_batch_is_just_being_made(nodes, name, monkeypatch):
    make, entered = own_calls._Batch, threading.Event()

    def make_slowly(*fields):
        entered.set()
        until(lambda: shared._replica._calls.stepped.listeners or shared.handed_over is not None, "close", WAIT)
        return make(*fields)

    with ReplicatedDict(nodes[1], name) as shared:
        shared.copy(timeout=WAIT)
        monkeypatch.setattr(own_calls, "_Batch", make_slowly)
        future = shared.submit("k", 1)
        assert entered.wait(WAIT)
    assert (future.result(0), shared.handed_over) == (False, True)


def test_handed_over_says_whether_all_writes_were_confirmed(nodes, name):
    with Log().open(nodes[1], name) as complete, Log().open(nodes[2], name) as incomplete:
        complete.submit(b"a")
        with pytest.raises(ValueError, match="nothing to append"):
            complete.write(b"", WAIT)
        with blocked(incomplete), pytest.raises(TimeoutError):
            incomplete.write(b"never sent", 0)
        assert incomplete.write(b"b", WAIT) == 2
        assert complete.handed_over is None
    with pytest.raises(vsync.NotMember):
        complete.write(b"too late")
    assert (complete.handed_over, incomplete.handed_over) == (True, False)


def test_calls_that_were_given_up_are_freed_while_the_member_is_blocked(nodes, name):
    def count():
        gc.collect()
        return sum(type(each) is own_calls.Call for each in gc.get_objects())

    with Log().open(nodes[1], name) as replica:
        replica.sync(WAIT)
        with blocked(replica):
            waiting, before = replica.submit(b"first"), count()
            for _ in range(100):
                for call in replica.sync, lambda timeout: replica.write(b"x", timeout):
                    with pytest.raises(TimeoutError):
                        call(0)
            assert count() <= before + 2
        assert (waiting.result(WAIT), replica.write(b".", WAIT)) == (5, 6)


@pytest.mark.parametrize("arrives", [True, False], ids=["the answer is lost", "the request is lost"])
def test_a_batch_that_is_sent_again_is_applied_once(nodes, name, monkeypatch, arrives):
    log, sent = Log(), []
    with log.open(nodes[1], name) as replica:
        replica.sync(WAIT)
        member = member_of(replica)
        ask = member.link.group._ask_states

        def interrupt_each_first_attempt(verb, args, on_reply):
            if verb != "write" or args["serial"] in sent:
                return ask(verb, args, on_reply)
            sent.append(args["serial"])
            member.link.group._on_state_push("reset", {})
            return ask(verb, args, lambda *_: None) if arrives else None

        monkeypatch.setattr(member.link.group, "_ask_states", interrupt_each_first_attempt)
        assert [replica.write(data, WAIT) for data in (b"a", b"b", b"c")] == [1, 2, 3]
        replica.sync(WAIT)
    assert (log.text, replica.handed_over) == (b"abc", True)


def test_a_repetition_omits_the_write_that_was_given_up(nodes, name):
    log = Log()

    async def main():
        async with vsync.AsyncReplica(nodes[1], name, **log.functions) as replica:
            await replica.sync(WAIT)
            group = member_of(replica).link.group

            def lose_it(*_):
                del group._ask_states
                futures[1].cancel()
                group._on_state_push("reset", {})

            group._ask_states = lose_it
            futures = [replica.submit(data) for data in (b"a", b"b", b"c")]
            return await futures[0], await futures[2]

    assert (asyncio.run(main()), log.text) == ((1, 2), b"ac")


@pytest.mark.parametrize("queue", ["_writes", "_submitted"])
@pytest.mark.parametrize("step", ["__setitem__", "pop"])
def test_a_signal_handler_that_interrupts_a_call_blocks_no_later_one(nodes, name, queue, step):
    def interrupt(*_):
        delattr(Interrupted, step)
        raise KeyboardInterrupt

    class Interrupted(dict):
        pass

    with Log().open(nodes[1], name) as replica:
        replica.sync(WAIT)
        box = member_of(replica).outbox
        with blocked(replica):
            setattr(Interrupted, step, interrupt)
            setattr(box, queue, Interrupted())
            with pytest.raises(KeyboardInterrupt):
                calls_of(replica).start(b"x", lambda *_: None, is_submitted=True).give_up()
        replica.sync(5)
        replica.write(b".", WAIT)
        until(lambda: not box.calls(), "empty queues", 5)
