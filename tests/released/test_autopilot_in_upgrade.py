"""Autopilot while a managed cluster of the last release is upgraded."""

import pytest

from tests.managed.seeded import SeededHosts
from tests.released.cluster import last_release

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timing, last_release]


def test_hosts_of_both_releases_join_a_mixed_ring_with_a_new_secret(old, today):
    with SeededHosts() as hosts:

        def use(package):
            hosts.env = package.env | {"VSYNC_SECRET": hosts.env["VSYNC_SECRET"]}

        use(old)
        hosts.found(names="ab", expect=2)
        hosts.stop("a")
        use(today)
        hosts.start("a")
        hosts.settled("ab")
        hosts.new_secret()
        hosts("a", "autopilot", "set", "--expect", "3", "--remove-after", "1h", "--secret-variable")
        hosts.together("ab")
        assert hosts.ask("b", "autopilot", "show")["remove_after_ms"] == 3_600_000
        hosts.up_together("c", seeds="b")
        hosts.settled("abc")
        use(old)
        hosts.up_together("d", seeds="a")
        hosts.settled("abcd")
