import contextlib

import pytest

from dlm.testing.clusters import MemoryCluster


@pytest.fixture
def secluded(monkeypatch):
    """A cluster for tests that count sessions. Clients of earlier tests would find it through ``$VSYNC_URL``."""
    monkeypatch.setattr(MemoryCluster, "on", lambda *_: contextlib.nullcontext())
    with MemoryCluster() as started, started.frozen():
        yield started
