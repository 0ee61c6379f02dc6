"""Fixtures for commands that run at node ``b`` of a cluster whose clock only the test advances."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from dlm.cli import main
from dlm.testing.clusters import MemoryCluster


@pytest.fixture
def pool():
    with ThreadPoolExecutor() as executor:
        yield executor


@pytest.fixture
def memory(pool):
    """It stops before ``pool``, which wakes the callers that still wait."""
    with MemoryCluster() as started, started.frozen(), started.on("b"):
        yield started


@pytest.fixture
def dlm_says(memory, capsys):
    return lambda *words: (main(words), *capsys.readouterr())
