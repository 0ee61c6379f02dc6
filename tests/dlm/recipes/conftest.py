import pytest

from dlm.testing.clusters import MemoryCluster


@pytest.fixture(scope="module")
def cluster():
    """One node in memory, which the tests of a file share."""
    with MemoryCluster(1) as started:
        yield started
