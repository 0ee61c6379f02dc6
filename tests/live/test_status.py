"""``vsync status`` with real daemons in trouble: what it says there, and at the other nodes."""

from __future__ import annotations

import errno
import os
import resource
import threading
import time
from functools import partial

import pytest

import vsync
from tests.timers import LiveCluster
from tests.waiting import until
from vsync.cli import run
from vsync.client.probe import holder_of, probe

pytestmark = [pytest.mark.live, pytest.mark.long]


def says(capsys, cluster, name, *wanted, no_more=()):
    """Wait until the status at this node has these words, and not those."""

    def there():
        time.sleep(0.05)  # each look costs the daemon time
        run(["status", "--url", cluster[name].url])
        text = "".join(capsys.readouterr())
        return all(words in text for words in wanted) and not any(words in text for words in no_more)

    capsys.readouterr()  # an earlier command may have printed the same words
    until(there, f"{name} says {wanted} and not {no_more}")


def test_who_left_and_why(cluster, capsys):
    at, c = partial(says, capsys, cluster), cluster["c"]
    at("a", "a  .  +  +", "b  +  .  +", "c  +  +  .", no_more=["Absent", "persists="])
    cluster.stop("c")
    at("c", f"process {c.pid} is stopped", f"kill -CONT {c.pid}")
    assert holder_of(f"{c.socket}.lock") in (c.pid, None)  # some file systems have other numbers in /proc/locks
    at("a", "Absent  c, not heard for ", "c  ?  ?  .")
    cluster.cont("c")
    at("a", "Pause   c stalled for ", no_more=["Absent"])
    cluster.wait_view("abc")
    cluster.leave("c")
    at("a", "Absent  c, left gracefully ", no_more=["Pause   c"])
    cluster.restart("c")
    assert run(["status", "--wait", "60", "--url", c.url]) == 0
    at("a", "c  +  +  .", no_more=["Absent"])
    cluster.kill("c")
    at("a", "Absent  c, its process seems to have exited ")


@pytest.mark.parametrize("kind", ["zmq", "udp"])
def test_a_disk_that_hangs_and_then_fails_is_named_at_every_node(kind, capsys, monkeypatch):
    goes_on = threading.Event()

    def hang(fd):
        goes_on.wait()
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    with LiveCluster(settings={"transport": kind}) as cluster:
        at, c, state = partial(says, capsys, cluster), cluster["c"], cluster.folder / "hangs"
        cluster.leave("c")
        with vsync.Node(config=c.config, state_dir=state, socket=c.socket):
            try:
                at("a", "c  +  +  .", no_more=["Absent"])
                monkeypatch.setattr(os, "fdatasync", hang)
                cluster.leave("b")
                at("c", f"its disk hangs, a write to the state directory {state} has not returned")
                at("a", "Absent  c, its disk hangs")
            finally:
                goes_on.set()
            at("a", "Absent  c, failed ", "No space left on device", no_more=["disk hangs"])


def test_a_daemon_without_descriptors_says_so(shared, capsys):
    at, c = partial(says, capsys, shared), shared["c"]
    before = resource.prlimit(c.pid, resource.RLIMIT_NOFILE)
    used = set(map(int, os.listdir(f"/proc/{c.pid}/fd")))
    for more in (20, 0):
        resource.prlimit(c.pid, resource.RLIMIT_NOFILE, (min(set(range(999)) - used) + more, before[1]))
        assert probe(c.url, timeout=20).trouble.kind == "no_descriptors"
    at("a", "Limit   c uses ")
    resource.prlimit(c.pid, resource.RLIMIT_NOFILE, before)
    at("c", "PRIMARY", no_more=["Limit"])


def test_a_corrected_file_is_not_complained_about(shared, capsys):
    at, c = partial(says, capsys, shared), shared["c"]
    good = c.config.read_text()
    shared.leave("c")
    c.config.write_text(good.replace('name = "a"', 'name = "x"') + "\n[quorum]\nwait_for_all = true\n")
    shared.restart("c")
    at("c", "Nodes   this host's file")
    at("a", "Config  c's file: quorum.wait_for_all")
    c.config.write_text(good)
    for name in "ca":
        at(name, "3 of 3 votes", no_more=["'s file"])
