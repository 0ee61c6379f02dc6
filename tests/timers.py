"""The timers of our own live clusters: calm ones, or those of ``vsync init`` in a test with the mark ``timing``.

With the timers of ``vsync init``, a daemon that a busy machine delays for a second is excluded. A test
that is not about failures, restarts or timing must not fail for that reason.
"""

from dataclasses import replace
from pathlib import Path

import pytest

from tests.tiers.kinds import is_about_timing
from tests.waiting import until
from vsync.testing.local_cluster import KEEP_LEASES, LocalCluster
from vsync.types.presets import CALM
from vsync.types.settings import Settings

CALM_MS = {"token_ms": CALM.token_ms, "lease_ms": CALM.lease_ms}
CALM_TABLE = "[timing]\n" + "".join(f"{key} = {ms}\n" for key, ms in CALM_MS.items())  #: for a configuration file

_is_calm = True


def timers_ms():
    """Return the keys of ``[timing]`` in which the current test differs from ``vsync init``."""
    return dict(CALM_MS) if _is_calm else {}


def timers(**changes):
    """Return the ``Timing`` for the current test, for nodes that have no configuration file."""
    calm = {key.removesuffix("_ms"): value * 1000 for key, value in timers_ms().items()}
    timing = replace(Settings().timing, **calm)
    return replace(timing, **{"keep": KEEP_LEASES * timing.lease} | changes)


class LiveCluster(LocalCluster):
    """A ``LocalCluster`` with the timers for the current test, unless it is given a token timeout or a lease."""

    def __init__(self, nodes=3, *, timing=None, **options):
        timing = dict(timing or {})
        if timing.keys().isdisjoint(CALM_MS):
            timing |= timers_ms()
        super().__init__(nodes, timing=timing, **options)

    def stop(self, name):
        """Return only when the daemon stands still. On a busy machine it runs for a while after the signal."""
        super().stop(name)
        stat = Path(f"/proc/{self[name].pid}/stat")
        until(lambda: stat.read_text().rpartition(")")[2].split()[0] in "TZ", f"the pause of node {name}")


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    global _is_calm
    _is_calm = not is_about_timing(item)


def pytest_runtest_teardown(item, nextitem):
    """Stop the clusters that a module shares if the next test needs the other timers."""
    if nextitem and is_about_timing(nextitem) != is_about_timing(item):
        item.session._setupstate.teardown_exact(item.session)  # keeps only the fixtures of the session
