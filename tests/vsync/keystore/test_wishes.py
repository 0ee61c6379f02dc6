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


@pytest.mark.parametrize(("voters", "version"), [(0, b"1"), (3, b"2")])
def test_only_voters_need_the_second_version(tmp_path, voters, version):
    wishes = replace(Wishes(("a:7410",), KEY, 3), voters=voters)
    wishes.write(tmp_path)
    assert Wishes.read(tmp_path) == wishes
    assert (tmp_path / "seeds").read_bytes().startswith(b"vsync-seeds-" + version)


def test_only_a_host_that_never_votes_needs_the_third_version(tmp_path):
    wishes = Wishes(("a:7410",), KEY, 3, no_vote=True)
    wishes.write(tmp_path)
    assert Wishes.read(tmp_path) == wishes
    assert (tmp_path / "seeds").read_bytes().startswith(b"vsync-seeds-3")
