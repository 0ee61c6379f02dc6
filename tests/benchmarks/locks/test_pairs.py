"""What the loads ask of a client, and which part of it they time."""

from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest

from tests.lab.lock_bench.pairs import BATCHES, ENTITY, NEW_NAME, SPARSE, TIMEOUT_S, WAYS, Sparse


@pytest.mark.parametrize("way", [ENTITY, NEW_NAME, SPARSE, *BATCHES, "multi"])
def test_a_load_passes_a_timeout(way):
    client = MagicMock()
    WAYS[way](client, "name")()
    assert client.method_calls[0].kwargs == {"timeout": TIMEOUT_S}


def test_the_sparse_load_times_only_acquire_and_uses_new_names(monkeypatch):
    elapsed, names = [], []

    def acquire(name):
        names.append(name)
        elapsed.append(2)
        return SimpleNamespace(release=lambda: elapsed.append(5))

    clock = SimpleNamespace(sleep=elapsed.append, perf_counter=lambda: sum(elapsed))
    monkeypatch.setattr("tests.lab.lock_bench.pairs.time", clock)
    pair = Sparse(acquire, "name")
    pair()
    pair()
    assert pair.take_times_us() == pytest.approx([2e6, 2e6])
    assert pair.take_times_us() == []
    assert len(set(names)) == 2
