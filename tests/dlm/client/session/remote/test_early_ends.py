"""Whatever frees a lock early: nobody gets it while the handle of a client behind a cut is valid."""

import contextlib
import socket

import pytest

import dlm
from tests.waiting import until
from vsync import cli
from vsync.helpers.clock import boot_us
from vsync.ipc.framing import encode
from vsync.ipc.remote import dial
from vsync.ipc.remote.key_changes import revoke_key

pytestmark = [pytest.mark.live, pytest.mark.long]

#: A keep time would hide a missing wait for the lease. The short consensus timeout allows a lease of 1200 ms.
TIMING = {"keep_ms": 0, "consensus_ms": 150, "join_ms": 20}


def silence(site, relay, name):
    pass


def reset_at_the_node_only(site, relay, name):
    """As a firewall does it."""
    with relay._lock, contextlib.suppress(OSError):  # the node may have closed it
        for end in relay._pairs:
            if end.getsockname()[1] != relay.port:
                end.shutdown(socket.SHUT_RDWR)


def revocation(site, relay, name):
    revoke_key(site.key_list, name)


def goodbye(site, relay, name):
    site.cluster["a"].process.terminate()
    site.stack.callback(site.cluster["a"].process.wait)


def quick_restart(site, relay, name):
    site.cluster.kill("a")
    site.cluster.restart("a")


def broken(site, relay, name):
    site.local("c", space=name).break_lock("x")


def forced_release(site, relay, name):
    site.local("c").release_space(name, force=2)


def drain_and_purge(site, relay, name):
    channel = site.local("a")._latest_session.channel
    assert channel.call("dlm", "purge", {"pid": 0}) == {"purged": 0}
    site.stack.callback(channel.call, "dlm", "drain", {"on": False})
    channel.call("dlm", "drain", {"on": True})


def shorter_lease_then_reset(site, relay, name):
    command = ["config", "set", "--url", site.cluster["b"].url]
    assert cli.run([*command, "timing.lease_ms=1200"]) == 0
    site.stack.callback(cli.run, [*command, "timing.lease_ms=2000"])
    reset_at_the_node_only(site, relay, name)


ENDS = (
    silence, reset_at_the_node_only, revocation, broken, forced_release, drain_and_purge, goodbye, quick_restart,
    pytest.param(shorter_lease_then_reset, marks=pytest.mark.timing),
)  # fmt: skip


@pytest.mark.parametrize("end", ENDS)
def test_the_next_holder_waits_for_the_lease(site, end):
    name = end.__name__
    relay, url = site.cable(site.new_key(name))
    site.wait_for_keys()
    held = site.connect(url, space=name).acquire("x", timeout=30, cache=True)
    relay.cut()
    # The client must not see the end of the connection either.
    site.stack.enter_context(next(e for e in relay._pairs if e.getsockname()[1] == relay.port).dup())
    end(site, relay, name)
    heir = site.local("c", space=name)
    with heir.lock("x", timeout=30) as taken:
        assert not held.valid
        assert taken.fence > held.fence


def test_a_client_that_is_cut_off_by_the_node_keeps_its_lock_for_the_lease(site):
    """A client that reads too slowly takes the same way out as one that sends nonsense."""
    line = dial.dial(site.url("a"), "raw")
    with line.connection:
        line.connection.sendall(encode([1, "dlm", "lock", {"h": 1, "name": b"raw", "mode": int(dlm.Mode.EX)}]))
        reply = until(lambda: (frame := dial._next(line.connection, line.decoder))[0] == 1 and frame)
        assert reply[1] is True
        line.connection.sendall(encode(["lease", "soon"]))
        with site.local("b").lock("raw", timeout=30):
            assert boot_us() >= line.answer.deadline
