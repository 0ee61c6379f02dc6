"""An operation that a node has confirmed survives the crash of that node, even if the quorum is lost with it.

The hard case is an operation that is ordered behind a SAFE message. The other members have its packet, but cannot
deliver it until the token tells them that the SAFE message is stable.
"""

import pytest

import dlm
from tests.dlm.keeping import LEASE_S, TIMING, KeepStage
from tests.lab.ring.frame_faults import TYPE_AT
from vsync.flows.deadline import Deadline
from vsync.wire.frames import FrameType

HOPS = range(12)  #: the token is lost after each of these numbers of hops; the last ones are after the confirmation


def stage_with(members):
    """With two members the token brings the confirmation first, and with three the receipts do."""
    stage = KeepStage()
    if members == 2:
        stage.stop(3)
        stage.cluster.advance(2 * LEASE_S)
    return stage


def queue_behind_a_safe_message(stage, program, flow):
    """Keep the token away from node 2 until a SAFE message and the operation wait for the same visit."""
    cluster = stage.cluster
    cluster[1].send(b"so that node 1 holds the idle token")
    cluster.advance(LEASE_S / 4)
    cluster.network.drop = lambda source, target, frame: target == 2 and frame[TYPE_AT] == FrameType.TOKEN
    cluster[2].send(b"safe", safe=True)
    call = stage.begin(program, flow)
    stage.until(lambda: len(cluster[2].core.engine.queue) == 2)
    cluster.network.drop = None
    return call


def confirmed_before_a_crash(stage, program, flow, hops):
    """Run an operation of node 2 behind a SAFE message, lose the token, and let only node 1 survive.

    Return whether the operation was confirmed before the crash. Node 2 then restarts, which restores the quorum.
    """
    cluster, tokens = stage.cluster, []

    def token_is_lost(source, target, frame):
        if frame[TYPE_AT] == FrameType.TOKEN and frame not in tokens:
            tokens.append(frame)
        return frame in tokens[hops:]

    call = queue_behind_a_safe_message(stage, program, flow)
    cluster.network.drop = token_is_lost
    cluster.advance(TIMING.token / 2e6)
    confirmed = call.ended() and not isinstance(call.result, Exception)
    stage.crash(2, 3)
    stage.until(lambda: not cluster[1].view.primary)
    stage.start(2)
    return confirmed


def conversion(members, hops):
    stage = stage_with(members)
    stage.holder(remote=False, mode="NL", node=1)
    program, held = stage.holder(remote=False, mode="NL", node=2)
    return stage, held, confirmed_before_a_crash(stage, program, lambda: held.convert("EX"), hops)


def conversion_survives(members, hops):
    stage, held, confirmed = conversion(members, hops)
    if confirmed:
        waiter = stage.waiter(node=1)
        stage.cluster.advance(3 * LEASE_S)
        assert (held.valid, held.mode, waiter.ended()) == (True, dlm.Mode.EX, False)
    return confirmed


def value_survives(members, hops):
    stage = stage_with(members)
    stage.holder(remote=False, mode="NL", keep=False, node=1)
    program, held = stage.holder(remote=False, keep=False, node=2)
    held.value = "7"
    if confirmed := confirmed_before_a_crash(stage, program, lambda: held.release(wait=True), hops):
        reader = stage.result(stage.waiter(node=1))
        assert (reader.value, reader.value_valid) == (b"7", True)
    return confirmed


def keep_survives(members, hops):
    stage = stage_with(members)
    stage.holder(remote=False, mode="NL", keep=False, node=1)
    program, held = stage.holder(remote=False, keep=False, node=2)
    held._choose_keep(True)

    def keep():
        return held._keep_now(Deadline(None))

    if confirmed := confirmed_before_a_crash(stage, program, keep, hops):
        stage.outlives(held, stage.waiter(node=1), at=2)
    return confirmed


def stable_grant_survives(members, hops):
    """The survivor must know of the writer, or it would skip recovery and trust the value block."""
    stage = stage_with(members)
    first, _ = stage.holder(remote=False, mode="NL", keep=False, node=1)
    stage.call(first, lambda: first.client.set_space("default", answer="stable"))
    program, _ = stage.holder(remote=False, mode="NL", keep=False, node=2)
    if confirmed := confirmed_before_a_crash(stage, program, lambda: program.client.acquire("r", keep=False), hops):
        assert not stage.result(stage.waiter(node=1)).value_valid
    return confirmed


@pytest.mark.parametrize("members", [2, 3])
@pytest.mark.parametrize("survives", [conversion_survives, value_survives, keep_survives, stable_grant_survives])
@pytest.mark.long(except_every=3)
def test_a_confirmed_operation_behind_a_safe_message_survives_a_lost_token_and_a_crash(survives, members):
    assert {survives(members, hops) for hops in HOPS} == {False, True}


def test_a_handle_is_lost_if_it_is_resumed_in_a_weaker_mode(monkeypatch):
    """A faulty daemon confirms a conversion that the table then drops."""
    monkeypatch.setattr("vsync.ring.ordering.window.RingWindow.confirmable", lambda ring, seq: seq)
    monkeypatch.setattr("tests.lab.ring.simulator.host.check_confirmed", lambda *_: None)
    stage, held = next((stage, held) for stage, held, confirmed in (conversion(2, n) for n in HOPS) if confirmed)
    stage.until(lambda: held._lost_reason)
    assert held.lost.reason == "diverged"
    assert stage.result(stage.waiter(node=1)).valid


@pytest.mark.parametrize("node", [1, 3])
def test_a_confirmation_behind_a_safe_message_does_not_wait_for_the_idle_token(node):
    stage = KeepStage()
    program, held = stage.holder(remote=False, keep=False, node=2)
    waiter = stage.waiter(node=node)
    held.value = "7"
    queue_behind_a_safe_message(stage, program, held.release)
    stage.until(lambda: not stage.cluster[2].core.engine.queue)
    began = stage.cluster.now
    assert stage.result(waiter).value == b"7"
    assert waiter.ended_at - began < TIMING.hold / 2e6
