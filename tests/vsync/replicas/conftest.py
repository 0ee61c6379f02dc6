"""Three embedded nodes for each file, and a state's name for each test."""

import pytest

from tests.vsync.memory_nodes import Nodes


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with Nodes(tmp_path_factory.mktemp("nodes")) as running:
        yield running


@pytest.fixture
def name(request):
    return request.node.name[-100:]
