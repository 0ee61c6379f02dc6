"""Autopilot while a managed cluster of the last release is upgraded."""

import pytest

from tests.managed.seeded import SeededHosts
from tests.released.cluster import last_release

pytestmark = [pytest.mark.live, pytest.mark.long, last_release]

ENABLE = "autopilot", "set", "--expect", "3", "--secret-variable"


def test_it_is_refused_until_the_last_node_is_upgraded(old, today):
    with SeededHosts() as hosts:
        secret = {"VSYNC_SECRET": hosts.new_secret()}
        hosts.env = old.env
        hosts.three("--force")
        hosts.env = today.env | secret
        for name in "ab":
            hosts.stop(name)
            assert hosts.up(name, wait="90s")[0] == 0
            hosts.settled("abc")
        before = hosts.stored("c").store
        refusal = hosts.refusal("a", *ENABLE)
        assert " c " in refusal
        assert "upgrade" in refusal
        assert [hosts.stored(name).store for name in "abc"] == [before] * 3

        hosts.env = old.env
        hosts("c", "keys", "rotate")  # the refused change has left nothing that the old node cannot read
        hosts.env = today.env | secret
        hosts.stop("c")
        hosts.start("c")
        hosts.settled("abc")
        hosts("a", *ENABLE)
        hosts.up_together("d")
        hosts.settled("abcd")
