"""What a preset changes, whichever timers a cluster has."""

import pytest

from dlm.node.notices import KEEP_LEASES
from vsync.types.presets import CALM
from vsync.types.settings import Settings


def keyed(values):
    return {f"timing.{name}_ms": ms for name, ms in values.items()}


@pytest.mark.parametrize(
    ("before", "changes"),
    [
        pytest.param({}, {"token": 3000, "lease": 6000, "keep": 30_000}, id="init"),
        pytest.param({"keep": 0}, {"token": 3000, "lease": 6000}, id="no kept locks"),
        pytest.param({"keep": 60_000}, {"token": 3000, "lease": 6000}, id="long keep time"),
        pytest.param({"lease": 10_000, "keep": 40_000}, {"token": 3000}, id="long lease"),
        pytest.param({"token": 9000, "lease": 12_000, "keep": 90_000}, {"lease": 18_000}, id="corosync"),
        pytest.param(
            {"token": 250, "token_retransmit": 80, "hold": 60},
            {"token": 3000, "lease": 6000, "keep": 30_000},
            id="fast",
        ),
        pytest.param(
            {"consensus": 2400, "lease": 4000, "keep": 20_000},
            {"token": 3000, "lease": 6000, "keep": 30_000},
            id="long consensus",
        ),
    ],
)
def test_calm_only_raises_timers_and_leaves_them_consistent(before, changes):
    settings = Settings().changed(keyed(before))
    assert CALM.changes(settings.by_key()) == keyed(changes)
    after = settings.changed(keyed(changes))
    assert not 0 < after.timing.keep < KEEP_LEASES * after.timing.lease  # vsync check would warn
    assert CALM.changes(after.by_key()) == {}
