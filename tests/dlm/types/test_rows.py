"""``frozen_row`` saves the compilation of a method, and behaves like a frozen dataclass with slots."""

import pickle
from dataclasses import FrozenInstanceError, fields, make_dataclass, replace

import pytest

import dlm
from dlm.types.rows import Row

ROWS = [kind for kind in vars(dlm).values() if isinstance(kind, type) and issubclass(kind, Row)]


@pytest.mark.parametrize("kind", ROWS, ids=lambda kind: kind.__name__)
def test_a_row_compares_and_hashes_like_a_frozen_dataclass(kind):
    values = {field.name: number for number, field in enumerate(fields(kind))}
    row, plain = kind(**values), make_dataclass(kind.__name__, values, frozen=True, slots=True)(**values)
    assert row == kind(**values) == pickle.loads(pickle.dumps(row))
    assert (hash(row), repr(row)) == (hash(plain), repr(plain))
    assert row.__eq__(plain) is row.__eq__(type("Subclass", (kind,), {})(**values)) is NotImplemented
    assert not hasattr(row, "__dict__")
    for name in values:
        assert row != replace(row, **{name: -1})
        with pytest.raises(FrozenInstanceError):
            setattr(row, name, -1)


def test_no_row_compiles_its_own_comparison():
    assert ROWS
    assert not [kind for kind in ROWS if kind.__dataclass_params__.eq]
