"""Today's exporter beside a daemon of a release."""

from __future__ import annotations

import pytest

from tests.monitoring.stage import becomes, exporter, get, samples
from tests.released.cluster import last_release

pytestmark = [pytest.mark.live, pytest.mark.long, last_release]


def test_old_and_new_daemons_have_metrics_and_probes(mixed):
    for name in "abc":
        with exporter(mixed.url(name)) as port:
            becomes(lambda: get(port, "/readyz"), (200, "ok\n"))
            assert {"vsync_votes", "vsync_pauses_total", "vsync_check_level", "dlm_locks"} <= samples(port).keys()
