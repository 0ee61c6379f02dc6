"""A client whose clock is not the daemon's, as in a container: its locks are valid as long as everybody else's."""

from __future__ import annotations

import subprocess
import sys
import time

import pytest

from vsync.helpers.clock import boot_us, clock_id
from vsync.ipc.lease_page import LeasePage
from vsync.ipc.socket_channel import RECONNECTS

LEASE_US = 60_000_000
PROGRAM = """
import sys
from vsync.helpers.clock import boot_us
from vsync.ipc.socket_channel import connect

channel = connect(sys.argv[1])
channel.call("fake", "echo", {}, 20)
generation, deadline = channel.lease_deadline()
print(generation, deadline - boot_us(), boot_us(), channel.lease_page.uncertainty)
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


@pytest.mark.live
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
    generation, rest, clock, welcome_delay = map(int, done.stdout.split())
    assert abs(clock - boot_us()) > 500_000, "the clocks do not differ"
    assert generation == 1
    assert welcome_delay < boot_us() - now
    assert now + LEASE_US - boot_us() - welcome_delay <= rest <= LEASE_US


@pytest.mark.live
def test_the_id_of_a_clock_differs_only_in_another_time_namespace():
    show = [sys.executable, "-c", "from vsync.helpers.clock import clock_id; print(clock_id())"]
    assert int(subprocess.check_output(show, timeout=60)) == clock_id()
    assert int(subprocess.check_output([*in_namespace(1), *show], timeout=60)) != clock_id()


SHOW_HOST_ID = "from vsync.helpers.clock import host_clock_id; print(host_clock_id())"
#: Only the children of this process would get the host's clock back.
RESET_FOR_CHILDREN = """
import ctypes
assert ctypes.CDLL(None).unshare(0x80) == 0  # CLONE_NEWTIME
with open("/proc/self/timens_offsets", "w") as file:
    file.write("boottime 0 0")
"""


@pytest.mark.live
def test_only_a_namespace_without_offsets_has_the_hosts_clock():
    def host_id(*before, first=""):
        return int(subprocess.check_output([*before, sys.executable, "-c", first + SHOW_HOST_ID], timeout=60))

    assert host_id(*in_namespace(0)) == host_id() != 0
    assert host_id(*in_namespace(-1)) == 0
    assert host_id(*in_namespace(-1), "unshare", "--time") == 0
    assert host_id(*in_namespace(-1), first=RESET_FOR_CHILDREN) == 0


SHOW_SHIFT = {
    "threads": "from vsync.ipc.socket_channel import connect; print(connect(sys.argv[1]).lease_page.shift)",
    "asyncio": """
import asyncio
from vsync.ipc.aio import connect

async def main():
    print((await connect(sys.argv[1])).lease_page.shift)

asyncio.run(main())
""",
}


@pytest.fixture(params=SHOW_SHIFT)
def connected(request, served, monkeypatch):
    """Connects from a time namespace while the first welcomes are slow. Returns the shift and the sessions."""
    make_page, delay_s, pages = LeasePage.__init__, served.core.config.timing.lease / 3e6, []

    def connect(offset_s, slow_welcomes):
        def make_slowly(page, path):
            pages.append(path)
            time.sleep(delay_s if len(pages) <= slow_welcomes else 0)
            make_page(page, path)

        monkeypatch.setattr(LeasePage, "__init__", make_slowly)
        program = [sys.executable, "-c", f"import sys\n{SHOW_SHIFT[request.param]}", str(served.path)]
        return int(subprocess.check_output([*in_namespace(offset_s), *program], timeout=60)), len(pages)

    return connect


@pytest.mark.live
def test_a_slow_welcome_shortens_no_lease_in_a_namespace_without_offsets(connected):
    assert connected(offset_s=0, slow_welcomes=1) == (0, 1)


@pytest.mark.live
def test_a_client_with_another_clock_connects_again_after_a_slow_welcome(connected, served):
    shift, sessions = connected(offset_s=100, slow_welcomes=1)
    assert sessions > 1
    assert 0 <= 100_000_000 - shift <= served.core.config.timing.lease / 4


@pytest.mark.live
def test_a_client_accepts_short_leases_if_every_welcome_is_slow(connected):
    shift, sessions = connected(offset_s=100, slow_welcomes=100)
    assert sessions == 1 + RECONNECTS
    assert shift < 100_000_000
