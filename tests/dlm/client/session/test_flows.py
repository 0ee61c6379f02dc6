"""What a flow leaves behind in its thread."""

import contextvars
import itertools

import pytest

from dlm.client.session.threads import ThreadLockDriver
from tests.dlm.client.session.scenarios.steps import Stepper
from vsync.flows.flow import CANCEL_SCOPE, Cancellation, run


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")  # interrupted before its first step
@pytest.mark.parametrize("is_cancelled", [False, True])
def test_an_interrupt_never_leaves_the_thread_in_a_cancel_scope(is_cancelled):
    """Otherwise Ctrl-C at the end of a campaign would make all later locks of that thread slower."""
    driver = ThreadLockDriver()
    driver.owner()

    def campaign():
        stop = Cancellation()

        async def wait():
            stop.is_set = is_cancelled
            return await driver.wait(lambda: True, None)

        run(stop.run(driver, wait))

    with Stepper() as stepper:
        for step in itertools.count(1):
            context = contextvars.Context()
            where, _ = context.run(stepper.run, campaign, step)
            assert context.get(CANCEL_SCOPE) is None, where
            if where is None:
                break
    assert step > 100
