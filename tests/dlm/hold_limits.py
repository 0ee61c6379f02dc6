"""A holder with a hold limit on a ``KeepStage``."""

import pytest

import dlm
from tests.dlm.keeping import LEASE_S

LIMIT_S = 4 * LEASE_S
SLACK_S = LEASE_S / 2  #: for drifting clocks, and for the token
local_and_remote = pytest.mark.parametrize("remote", [False, True], ids=["local", "remote"])


def limited(stage, remote=False, limit_s=LIMIT_S, space="default", **options):
    """Return a program at node 1, its handle of ``r``, and the time at which the limit ends."""
    program = stage.program(1, remote)
    client = stage.open(program, space)
    call = stage.begin(program, lambda: client.acquire("r", max_hold=limit_s, **options))
    held = stage.result(call)
    assert held.valid
    return program, held, call.ended_at + limit_s


def passes_on(stage, waiter, held, at):
    """The waiter gets the lock at about this time, and learns that the holder has not finished."""
    assert not stage.takes_over(waiter, held).value_valid
    assert waiter.ended_at == pytest.approx(at, abs=SLACK_S)
    with pytest.raises(dlm.LockLost) as lost:
        held.check()
    assert lost.value.reason == "max_hold"
