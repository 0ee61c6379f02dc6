"""``vsync check`` advises ``vsync stop --force`` only where a quorum is meant to end."""

import pytest

from vsync.monitoring.health import remedies
from vsync.monitoring.health.finding import Site, warning


@pytest.mark.parametrize(
    ("code", "command"),
    [("second_primary", "vsync stop --force"), ("restart_pending", "vsync stop"), ("draining", "vsync stop")],
)
def test_a_stop_is_forced_only_on_the_side_that_has_to_yield(code, command):
    site = Site(managed=True, systemd=True, node="a")
    steps = remedies.with_remedy(warning("quorum", code, "cause", "c"), site).steps
    assert [step.command for step in steps if step.command.startswith("vsync stop")] == [command]
