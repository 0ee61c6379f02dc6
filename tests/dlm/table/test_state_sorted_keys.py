"""New keys wait outside the runs, and no reader notices that."""

import random

import pytest

from dlm.table import state
from dlm.table.state import RUN, SortedKeys
from tests.mutation import fails_with, reverted


@fails_with(
    reverted(SortedKeys.page, "in self._new", "in ()"), reverted(SortedKeys.walk, "sorted(self._new)", "()")
)
def test_reads_show_all_keys_of_their_moment(monkeypatch):
    monkeypatch.setattr(state, "RUN", 8)
    rng, keys, model, walks = random.Random(1), SortedKeys(), set(), []
    for _ in range(5000):
        key = b"%d" % rng.randrange(rng.choice([5, 100]))
        (keys.remove if key in model else keys.add)(key)
        model ^= {key}
        if rng.random() < 0.03:
            walks.append((keys.walk(), sorted(model)))
        if rng.random() < 0.03:
            assert keys.page(b"", b"", len(model) + 1) == sorted(model)
        prefix, after = rng.choice([b"", b"1", b"4"]), b"%d" % rng.randrange(50)
        assert keys.page(prefix, after, 3) == sorted(k for k in model if k.startswith(prefix) and k > after)[:3]
    assert len(walks) > 100
    assert all(list(walk) == then for walk, then in walks)


@pytest.fixture
def inserted(monkeypatch):
    """The keys that have entered a run."""
    found, insort = [], state.insort
    monkeypatch.setattr(state, "insort", lambda run, key: (found.append(key), insort(run, key)))
    return found


def test_short_lived_keys_enter_no_run(inserted):
    keys = SortedKeys()
    for number in range(3 * RUN):
        keys.add(b"%d" % number)
        if number >= 200:
            keys.remove(b"%d" % (number - 200))
    assert not inserted


def test_an_addition_inserts_one_key_at_most_and_a_read_none(inserted):
    keys = SortedKeys()
    for count in range(1, 3 * RUN + 1):
        keys.add(b"%d" % count)
        assert len(inserted) == max(0, count - RUN // 2)
    assert len(list(keys.walk())) == len(keys.page(b"", b"", 4 * RUN)) == 3 * RUN
    assert len(inserted) == 3 * RUN - RUN // 2
