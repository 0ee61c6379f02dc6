"""A long list, which is checked by columns, fits exactly if each of its values does."""

import pytest

from vsync.helpers.shapes import COUNT, either, fits

ODD = (None, True, 0, 1, 2, -1, 1 << 64, 1.0, "a", b"a", (), (1,), (1, b"a"), [1, b"a"], (True, b"a"), (1, b"a", 3),
       {1: 1, b"a": 2}, {"key": 1}, ((1,), b"a"))  # fmt: skip


@pytest.mark.parametrize(
    ("shape", "good"),
    [
        (int, 1), (None, None), (COUNT, 1), (range(0, 4, 2), 2), ((), ()), ((int, bytes), (1, b"a")),
        ((int, ...), (1, 2)), (([int], bytes), ((), b"a")), ([int], (1,)), ({"key": int}, {"key": 1}),
        (either(None, bytes), None),
    ],
)  # fmt: skip
@pytest.mark.parametrize("length", [0, 1, 20])
def test_a_list_fits_if_all_its_values_do(shape, good, length):
    assert fits([good] * length, [shape])
    for value in ODD:
        assert fits([*[good] * length, value], [shape]) == fits(value, shape), value
        assert fits((value,) * 20, [shape]) == fits(value, shape), value
