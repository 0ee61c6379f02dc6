"""Reading by prefix."""

import random
import sys
import threading
from types import SimpleNamespace

from tests.mutation import fails_with, reverted
from vsync.replicas import entries as entries_module
from vsync.replicas import key_index, writes
from vsync.replicas.entries import Entries
from vsync.replicas.key_index import KeyIndex
from vsync.replicas.values import MISSING


def test_a_prefix_selects_the_keys_of_its_type_after_any_write(monkeypatch):
    monkeypatch.setattr(key_index, "RUN", 2)
    rng, entries, model = random.Random(1), Entries(), {}

    def text():
        found = "".join(rng.choices("ab\xff\U0010ffff", k=rng.randrange(4)))
        return rng.choice([found, found.encode()])

    def matches(prefix):
        return sorted(key for key in model if type(key) is type(prefix) and key.startswith(prefix))

    for step in range(2000):
        new = {
            rng.choice([text(), text(), step % 5]): rng.choice([step, step, MISSING]) for _ in range(step % 4 + 1)
        }
        if step % 50:
            entries.apply(writes.changes(new, 1000))
        else:
            entries.apply(writes.clear(prefix := text()))
            if step % 200 == 0:
                entries.load(b"".join(entries.save()))
            new = dict.fromkeys(matches(prefix), MISSING)
        model = {key: value for key, value in (model | new).items() if value is not MISSING}
        prefix = text()
        assert list(entries.copy(prefix).items()) == [(key, model[key]) for key in matches(prefix)]
    assert entries.copy() == model


def test_a_prefix_looks_at_few_other_keys():
    class Counting(str):
        __slots__ = ()

        def __gt__(self, other):
            looks.append(other)
            return str.__gt__(self, other)

        def __lt__(self, other):
            looks.append(other)
            return str.__lt__(self, other)

    looks, index = [], KeyIndex([f"{number:06}" for number in range(100_000)])
    index._runs[Counting] = index._runs[str]
    assert len(index.starting_with(Counting("0500"))) == 100
    assert 0 < len(looks) < 50


def test_clearing_a_prefix_takes_no_step_for_each_key():
    entries, steps = Entries(), []
    entries.apply(writes.changes({f"{number:05}": 1 for number in range(20_000)}, 1 << 20))
    sys.setprofile(lambda *_: steps.append(None))
    try:
        entries.apply(writes.clear("0"))
    finally:
        sys.setprofile(None)
    assert (len(entries), entries.copy("0"), len(steps) < 5000) == (10_000, {}, True)


@fails_with(reverted(Entries._select, "edits == self._edits and edits % 2 == 0", "True"))
def test_a_reader_never_sees_a_key_in_the_middle_of_its_move(monkeypatch):
    """The writer stops between the entries and the index, until the reader has returned or is waiting."""
    entries, seen, has_looked = Entries(), [], threading.Event()
    entries.apply(writes.change("task/1", 1))
    monkeypatch.setattr(entries_module, "time", SimpleNamespace(sleep=lambda _: has_looked.set()))
    reader = threading.Thread(target=lambda: (seen.append(entries.copy("task/")), has_looked.set()))

    def remove(key):
        reader.start()
        assert has_looked.wait(30)
        KeyIndex.remove(entries._index, key)

    entries._index.remove = remove
    entries.apply(writes.changes({"task/1": MISSING, "task/2": 1}, 99))
    reader.join()
    assert seen == [{"task/2": 1}]


def test_a_reader_finishes_although_each_of_its_attempts_meets_a_write():
    def starting_with(prefix):
        assert len(entries) < 10, "the reader keeps trying"
        entries.apply(writes.change(f"task/{9 - len(entries)}", 1))
        return KeyIndex.starting_with(entries._index, prefix)

    entries = Entries()
    entries.apply(writes.changes({b"task/": 1, 7: 1, "other": 1}, 99))
    entries._index.starting_with = starting_with
    assert list(entries.keys("task/")) == sorted(entries.keys() - {b"task/", 7, "other"})
