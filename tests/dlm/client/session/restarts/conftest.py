import pytest

from tests.dlm.client.session.restarts.site import Site
from vsync.ipc.remote import dial


@pytest.fixture(scope="module")
def running():
    site = Site()
    with site.cluster:
        yield site


@pytest.fixture
def site(running, monkeypatch):
    monkeypatch.setattr(dial, "NEXT_S", 10)  # a slow node is not passed over
    monkeypatch.setattr(dial, "_failed", {})
    running.heal()
    with running.stack:
        yield running
