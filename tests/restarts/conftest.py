import pytest

from tests.restarts.site import Site


@pytest.fixture(scope="module")
def running():
    site = Site()
    with site.cluster:
        yield site


@pytest.fixture
def site(running):
    running.heal()
    with running.stack:
        yield running
