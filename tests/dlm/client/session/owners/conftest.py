import pytest

from tests.dlm.client.session.owners.ways import Worker


@pytest.fixture
def one():
    with Worker(1) as worker:
        yield worker


@pytest.fixture
def two():
    with Worker(1) as worker:
        yield worker


@pytest.fixture
def client(three):
    return three.client("a")
