"""A dropped remote client leaves no session or thread, even if its caller was cancelled while it connected."""

import pytest

from tests.dlm.client.cancellations import REQUESTS, check_every_step

pytestmark = pytest.mark.live


@pytest.mark.parametrize("flow", REQUESTS)
def test_a_cancellation_at_any_step_leaves_nothing(site, flow, monkeypatch):
    check_every_step(flow, site.url("a"), monkeypatch)
