"""A client whose clock is not the daemon's, as in a container: its locks are valid as long as everybody else's."""

from __future__ import annotations

import subprocess
import sys

import pytest

from vsync.helpers.clock import boot_us, clock_id

LEASE_US = 60_000_000
PROGRAM = """
import sys
from vsync.helpers.clock import boot_us
from vsync.ipc.socket_channel import connect

channel = connect(sys.argv[1])
channel.call("fake", "echo", {}, 20)
generation, deadline = channel.lease_deadline()
print(generation, deadline - boot_us(), boot_us())
"""


class Same(dict):
    """The lease of every session."""

    def get(self, session, default=None):
        return self["all"]


def in_namespace(seconds):
    """Return the command that runs another one with a clock that is so much ahead."""
    apart = ["unshare", "--time", "--boottime", str(seconds)]
    if subprocess.run([*apart, "true"], capture_output=True, check=False).returncode:
        pytest.skip("no time namespace can be made: that takes root, and a kernel with CONFIG_TIME_NS")
    return apart


@pytest.mark.parametrize("seconds", [100_000, -1])
def test_a_client_in_a_time_namespace(served, seconds):
    now = boot_us()
    served.leases.leases = Same(all=(1, now + LEASE_US))
    done = subprocess.run(
        [*in_namespace(seconds), sys.executable, "-c", PROGRAM, str(served.path)],
        stdout=subprocess.PIPE,
        text=True,
        timeout=60,
        check=True,
    )
    generation, rest, clock = map(int, done.stdout.split())
    assert abs(clock - boot_us()) > 500_000, "the clocks do not differ"
    assert generation == 1
    assert now + LEASE_US - boot_us() <= rest <= LEASE_US


def test_the_id_of_a_clock_differs_only_in_another_time_namespace():
    show = [sys.executable, "-c", "from vsync.helpers.clock import clock_id; print(clock_id())"]
    assert int(subprocess.check_output(show, timeout=60)) == clock_id()
    assert int(subprocess.check_output([*in_namespace(1), *show], timeout=60)) != clock_id()
