"""Three daemons, and coordinators at them."""

import itertools

import pytest

import dlm
from tests.lab.ring.remote_access import RemoteAccess
from tests.timers import LiveCluster

SPACES = itertools.count()


@pytest.fixture(scope="module")
def daemons():
    cluster = LiveCluster(3)
    cluster.remote = RemoteAccess(cluster)
    with cluster:
        yield cluster


@pytest.fixture
def cluster(daemons):
    """All three run and grant locks, whatever the last test has done to them."""
    for node in daemons.nodes:
        (daemons.cont if node.running else daemons.restart)(node.name)
    daemons.wait_view("abc")
    for node in daemons.nodes:
        with dlm.connect(node.url) as locks:
            locks.acquire("ready", timeout=60).release(wait=True)
    return daemons


@pytest.fixture
def space():
    return f"test{next(SPACES)}"


@pytest.fixture
def at(cluster, space):
    """Returns a started coordinator at a node, in the test's own lockspace. The default id is the node's."""
    from tooz.coordination import get_coordinator

    made = []

    def start(node, member=None, url=None, **options):
        url = url or f"vsync://{cluster[node].socket}?space={space}"
        made.append(get_coordinator(url, member or node.encode(), **options))
        made[-1].start(start_heart=True)
        return made[-1]

    yield start
    for coordinator in made:
        if coordinator.is_started:
            coordinator.stop()
