"""The node repeats a request for a permit that a view change or a handover has made void (N2, N5)."""

import pytest

from dlm.node.locks.replies import Replies
from dlm.protocol.modes import EX
from dlm.table.constants import DEMOTE_AFTER
from tests.dlm.keeping import LEASE_S, KeepStage
from tests.dlm.raw_sessions import Raw
from tests.lab.locks.semaphores.mutants import MUTANTS
from tests.mutation import fails_with, named, reverted

GATE = b"s/permits"
NOT_REPEATED = reverted(Replies._void_permit, "self.repeat_permit(handle)", "self._send_or_defer(handle, effect)")


def ask(client, **more):
    return client.send("lock", h=1, name=GATE, mode=EX, permits=1, **more)


def make_private(stage, name):
    """Node 2 uses the name alone, and then keeps it without a lock."""
    client, table = Raw(stage, 2), stage.locks.lockers[1].table
    for h in range(1, 100):
        client.lock(h, name)
        client.call("unlock", h=h)
        if any(key.endswith(name) and entry.placement.name == "PRIVATE" for key, entry in table.names.items()):
            return
    raise AssertionError("the name has not become private")


def overtake(stage, action):
    """What node 1 sends during ``action`` is ordered only in the next view."""
    host = stage.locks.lockers[1].host
    host.submit = host.forward = lambda *args, **more: None  # the outbox sends it again after each view
    result = action()
    stage.cluster.advance(LEASE_S / 4)
    del host.submit, host.forward
    stage.stop(3)
    return result


@fails_with(NOT_REPEATED, raises=(AssertionError, TypeError))
@pytest.mark.parametrize("noqueue", [False, True])
def test_a_request_that_a_view_change_has_overtaken_is_granted(noqueue):
    stage = KeepStage()
    client = Raw(stage, 1)
    assert client.result(overtake(stage, lambda: ask(client, noqueue=noqueue)))["permit"] == 0


@fails_with(NOT_REPEATED, raises=(AssertionError, TypeError))
@pytest.mark.parametrize("name", [GATE, GATE + b"/0"])
def test_a_try_is_granted_after_the_handover_of_a_private_name(name):
    stage = KeepStage()
    make_private(stage, name)
    client = Raw(stage, 1)
    assert client.result(ask(client, noqueue=True))["permit"] == 0


@fails_with(named(MUTANTS, "permits: a private name counts as free"))
def test_a_permit_whose_private_name_is_locked_is_not_free():
    stage = KeepStage()
    make_private(stage, GATE + b"/0")
    Raw(stage, 2).lock(1, GATE + b"/0")
    client = Raw(stage, 1)
    assert client.result(ask(client, noqueue=True)) == "again"


@fails_with(named(MUTANTS, "permits: a taken one becomes private"))
def test_a_taken_permit_stays_shared_so_that_its_release_serves_a_waiter():
    stage = KeepStage()
    holder, waiter = Raw(stage, 2), Raw(stage, 1)
    assert holder.result(ask(holder))["permit"] == 0
    waiting = ask(waiter)
    for _ in range(2 * DEMOTE_AFTER):
        holder.call("convert", h=1, mode=EX)
    holder.call("unlock", h=1)
    stage.cluster.advance(LEASE_S)
    assert waiting in waiter.results
    assert waiter.results[waiting]["permit"] == 0


@fails_with(reverted(Replies._void_permit, "request.timed_out or handle.cancel_rid", "False"))
@pytest.mark.parametrize("code", ["timeout", "canceled"])
def test_a_void_request_that_was_given_up_is_not_repeated(code):
    def ask_and_give_up():
        rid = ask(client, **({"timeout_us": 1000} if code == "timeout" else {}))
        return rid, client.send("cancel", h=1) if code == "canceled" else None

    stage = KeepStage()
    holder, client = Raw(stage, 2), Raw(stage, 1)
    assert holder.result(ask(holder))["permit"] == 0
    rid, cancel = overtake(stage, ask_and_give_up)
    stage.cluster.advance(LEASE_S)
    assert client.results.get(rid) == code
    assert cancel is None or client.result(cancel) == {"canceled": True}
    assert not stage.locks.lockers[2].table.waits.queued
