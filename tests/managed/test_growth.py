"""A cluster with ``--voters`` grows to twelve real daemons and shrinks again."""

import signal

import pytest

import dlm
from tests.managed.seeded import SeededHosts
from tests.waiting import until

pytestmark = pytest.mark.alone  # alongside other clusters, so many daemons starve even with calm timers

OPTIONS = ("--voters", "3", "--timers", "calm")  # twelve daemons share a few cores
FOUNDERS, JOINERS = "abc", "defghijkl"


def test_growth_to_twelve_nodes_and_back_to_three_keeps_a_lock_and_the_votes():
    with SeededHosts() as hosts:
        hosts.found(*OPTIONS)
        with dlm.connect(hosts.url("a")) as client, client.lock("held", timeout=90) as held:
            fence = held.fence
            hosts.up_together(JOINERS, *OPTIONS, "--leave-on-stop")
            hosts.together(FOUNDERS + JOINERS)
            assert hosts.votes("l") == dict.fromkeys(FOUNDERS, 1) | dict.fromkeys(JOINERS, 0)
            with (
                dlm.connect(hosts.url("l")) as other,
                pytest.raises(dlm.LockTimeout),
                other.lock("held", timeout=1),
            ):
                pass
            hosts("a", "autopilot", "set", "--remove-after", "20s")  # as in the manual: a node may fail to leave
            for name in JOINERS:
                hosts.signal(name, signal.SIGTERM)
            until(lambda: not any(map(hosts.pid, JOINERS)), "the stops")
            hosts.settled(FOUNDERS)
            assert (held.valid, held.fence) == (True, fence)
