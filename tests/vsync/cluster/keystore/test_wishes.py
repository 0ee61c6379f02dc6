"""The seeds as people and tools write them, and the versions of their file."""

from dataclasses import replace

import pytest

from tests.vsync.key_stores import KEY
from vsync.cluster.keystore.wishes import MAX_SEEDS, Wishes, split_seeds
from vsync.errors import ConfigError


@pytest.mark.parametrize("text", ["a,b", "a, b\r", "a b", "a,b,a,"])
def test_commas_and_spaces_separate_seeds(text):
    assert split_seeds([text]) == ("a", "b")


@pytest.mark.parametrize("seeds", [("[::1]",), ("[fd00::1]:7410", "[fd00::2]"), ("[fe80::1%e-0]",), ("a:7410",)])
def test_ipv6_addresses_and_ports(seeds):
    assert split_seeds([",".join(seeds)]) == seeds


@pytest.mark.parametrize("text", ['"a,b"', '["a", "b"]', "[a, b]", "[a]", "[10.0.0.1:7410]", "- a\n- b", "\ufeffa"])
def test_quotes_and_lists_are_refused(text):
    with pytest.raises(ConfigError, match="without quotes or the marks of a list"):
        split_seeds([text])


@pytest.mark.parametrize("changes", [{}, {"voters": 3}, {"literal": KEY}, {"no_vote": True}])
def test_the_newest_version_is_written(tmp_path, changes):
    wishes = replace(Wishes(("a:7410",), KEY, 3), **changes)
    wishes.write(tmp_path)
    assert Wishes.read(tmp_path) == wishes
    assert (tmp_path / "seeds").read_bytes().startswith(b"vsync-seeds-3")


def test_too_many_seeds_are_refused_but_a_stored_list_still_opens(tmp_path):
    seeds = tuple(f"host{number}:7410" for number in range(MAX_SEEDS + 1))
    assert split_seeds(seeds[1:]) == seeds[1:]
    with pytest.raises(ConfigError):
        split_seeds(seeds)
    Wishes(seeds, KEY).write(tmp_path)
    assert Wishes.read(tmp_path).seeds == seeds
