"""What a node tells its clients about kept locks, and when."""

from dlm.node.locks.confirmations import Confirmations
from tests.dlm.keeping import LEASE_S, KeepStage
from tests.lab.ring.frame_faults import TYPE_AT
from tests.mutation import fails_with, reverted
from vsync.testing.evs_views import Violation
from vsync.wire.frames import FrameType

PUSHES_EARLY = reverted(
    Confirmations.keep_done,
    'result["h"] = handle.h',
    'return self._host.push(handle.session, "dlm", "kept", {**result, "h": handle.h})',
)


@fails_with(PUSHES_EARLY, raises=Violation)
def test_a_stalled_holder_gains_the_keep_time_only_when_all_members_have_the_keep():
    """M1 and M12. The node sends KEEP after 3/8 of a lease, and crashes before another member has received it."""
    stage = KeepStage()
    holder, held = stage.holder(keep=None)
    holder.stop(int(0.6 * LEASE_S * 1e6))
    waiter = stage.waiter()
    stage.mute(1)
    stage.cluster.advance(0.45 * LEASE_S)
    assert (len(stage.kept(1)), stage.kept(3)) == (1, [])
    holder.goes_to = None
    stage.crash(1)
    stage.takes_over(waiter, held)


def test_the_reply_to_a_keep_does_not_wait_for_a_rotation_of_the_token():
    stage = KeepStage()
    _, held = stage.holder(keep=None)
    stage.until(lambda: stage.kept(1))
    assert not held.kept
    stage.cluster.network.drop = lambda src, dst, frame: frame[TYPE_AT] == FrameType.TOKEN
    stage.cluster.advance(LEASE_S / 10)
    assert held.kept
