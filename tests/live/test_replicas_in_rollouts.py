"""Rolling restarts and deploys on real daemons: no error, no lost or doubled write, and no new generation."""

import contextlib

import pytest

from tests.effort import effort
from tests.lab.ring.remote_access import RemoteAccess
from tests.live.replica_fleet import SHARED, Fleet
from tests.timers import LiveCluster

ROUNDS = effort(2, 20)

pytestmark = [pytest.mark.live, pytest.mark.long]


@pytest.fixture
def site():
    """A cluster, and the kind and URL of a local, a remote and an asyncio program."""
    with contextlib.closing(LiveCluster()) as cluster:
        remote = RemoteAccess(cluster)
        cluster.start()
        places = {
            "local": ("threads", cluster["a"].url),
            "remote": ("threads", remote.url("b", "c", "a")),
            "asyncio": ("asyncio", cluster["c"].url),
        }
        yield cluster, places


def with_own_states(place):
    """Return the shared states, and two of which this program is the sole member."""
    return (*SHARED, f"busy-{place}-tally", f"idle-{place}")


@pytest.mark.timing
def test_rolling_restarts_of_the_daemons(site):
    cluster, places = site
    with Fleet() as fleet:
        for place, (kind, url) in places.items():
            fleet.start(kind, url, with_own_states(place))
        fleet.fill()
        for _ in range(ROUNDS):
            for name in cluster.names:
                assert cluster.leave(name) == 0
                cluster.restart(name)
                cluster.wait_view(cluster.names)
            fleet.wait_for_progress()
        fleet.wait_until_current()  # the idle states have had no call since the first restart
        fleet.verify()


def test_rolling_deploys_that_start_the_new_program_first(site):
    _, places = site
    with Fleet() as fleet:
        running = {place: fleet.start(*places[place], with_own_states(place)) for place in places}
        fleet.fill()
        for _ in range(ROUNDS):
            for place, previous in running.items():
                running[place] = fleet.start(*places[place], with_own_states(place))
                assert fleet.stop(previous) == dict.fromkeys(with_own_states(place), True)
            fleet.wait_for_progress()
        fleet.verify()


@pytest.mark.smoke
def test_rolling_deploys_that_stop_the_old_program_first(site):
    _, places = site
    with Fleet() as fleet:
        running = {place: fleet.start(*places[place]) for place in places}
        fleet.fill()
        for _ in range(ROUNDS):
            for place, previous in running.items():
                assert fleet.stop(previous) == dict.fromkeys(SHARED, True)
                running[place] = fleet.start(*places[place])
            fleet.wait_for_progress()
        fleet.verify()
