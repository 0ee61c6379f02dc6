"""A callback that had to wait is sent only if its holder still wants callbacks."""

from dlm.protocol.modes import EX, PR, PW
from tests.dlm.stage import Stage


def test_a_refused_conversion_without_callbacks_drops_the_one_that_waits():
    stage = Stage()
    held = stage.granted(stage.locks.lock(stage.client(1), b"r", PR, blocking=True))
    stage.holding(2, b"r", PR)
    node = stage.locks.lockers[1]
    node.schedule.invalidate()
    node.replica.set_installing(True)  # as during a view change
    stage.locks.lock(stage.client(3), b"r", EX)
    stage.until(lambda: node.replies.callbacks.waiting)
    conversion = stage.locks.convert(held, PW, noqueue=True)
    stage.until(lambda: len(node.replies.deferred))
    node.replies_are_due()
    assert not stage.answered(conversion).ok
    stage.end()  # the rule BLOCKING judges the callbacks
