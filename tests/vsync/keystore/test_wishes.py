"""The seeds as people and tools write them, and the versions of their file."""

from dataclasses import replace

import pytest

from tests.vsync.key_stores import KEY
from vsync.keystore.wishes import Wishes, split_seeds


@pytest.mark.parametrize("text", ["a,b", '"a,b"\r', "'a' 'b'", '["a", "b"]', "['a', 'b']\n", "'[a, b]'"])
def test_quotes_and_lists_are_understood(text):
    assert split_seeds([text]) == ("a", "b")


@pytest.mark.parametrize("seeds", [("[::1]",), ("[fd00::1]:7410", "[fd00::2]"), ("[fe80::1%e-0]",), ("a:7410",)])
@pytest.mark.parametrize("form", [",".join, lambda seeds: str(list(seeds)), lambda seeds: f"[{', '.join(seeds)}]"])
def test_the_brackets_of_an_ipv6_address_are_not_a_list(seeds, form):
    assert split_seeds([form(seeds)]) == seeds


@pytest.mark.parametrize("changes", [{}, {"voters": 3}, {"literal": KEY}, {"no_vote": True}])
def test_the_newest_version_is_written(tmp_path, changes):
    wishes = replace(Wishes(("a:7410",), KEY, 3), **changes)
    wishes.write(tmp_path)
    assert Wishes.read(tmp_path) == wishes
    assert (tmp_path / "seeds").read_bytes().startswith(b"vsync-seeds-3")
