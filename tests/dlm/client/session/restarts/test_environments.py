"""Programs behind a real HAProxy, in a debugger, under a CPU limit, and a leader that hangs."""

import contextlib
import os
import shutil
import signal
import subprocess
import sys
import threading
import time

import pytest

import dlm
from tests.dlm.client.session.restarts.site import LONG_S, Watch
from tests.timers import timers
from tests.waiting import until
from vsync.testing.local_cluster import die_with_parent, free_ports

pytestmark = [pytest.mark.live, pytest.mark.long]


HAPROXY = """
global
    maxconn 100
    hard-stop-after 500ms
listen nodes
    bind 127.0.0.1:{port}
    mode tcp
    balance roundrobin
    timeout connect 5s
    timeout client 1m
    timeout server 1m
"""

AT_A_BREAKPOINT = """
import pdb, sys, dlm
with dlm.connect(sys.argv[1]) as locks, locks.lock("debugged", keep=False) as held:
    print("ready", flush=True)
    pdb.Pdb(readrc=False).set_trace()
    held.check()
"""

BUSY = """
import sys, threading, dlm
def spin():
    while not done.is_set():
        pass
done = threading.Event()
with dlm.connect(sys.argv[1]) as locks, locks.lock("busy"):
    for _ in range(4):
        threading.Thread(target=spin, daemon=True).start()
    print("ready", flush=True)
    input()
    done.set()
"""

LEADS = """
import sys, dlm
term = dlm.connect(sys.argv[1]).election("scheduler").campaign()
print("ready", flush=True)
input()
term.check()
"""


def beyond_the_session_timeout_s():
    return 2.5 * timers().lease / 1e6


def start(site, *command):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    process = site.stack.enter_context(subprocess.Popen(command, preexec_fn=die_with_parent(), **pipes))
    site.stack.callback(process.kill)
    return process


def start_holder(site, program, url):
    holder = start(site, sys.executable, "-c", program, url)
    assert holder.stdout.readline() == "ready\n"
    return holder


def finish(holder):
    holder.communicate("continue\n", LONG_S)
    assert holder.returncode == 0


@contextlib.contextmanager
def cpu_limit(process):
    """Let a process run for 10 ms of every 100 ms, as a cgroup with a limit of 0.1 CPUs does."""
    over = threading.Event()

    def throttle():
        while not over.wait(0.01):
            process.send_signal(signal.SIGSTOP)
            time.sleep(0.09)
            process.send_signal(signal.SIGCONT)

    thread = threading.Thread(target=throttle)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()


def test_a_term_survives_a_reload_of_haproxy_and_a_rolling_restart_behind_it(site, tmp_path):
    haproxy = shutil.which("haproxy", path=f"{os.environ['PATH']}:/usr/sbin")
    if haproxy is None:
        pytest.skip("the program haproxy is not installed")
    (port,) = free_ports(1)
    servers = [f"    server {name} 127.0.0.1:{each} check inter 200ms\n" for name, each in site.ports.items()]
    config = tmp_path / "haproxy.cfg"
    config.write_text(HAPROXY.format(port=port) + "".join(servers))
    first = start(site, haproxy, "-db", "-f", config)
    url = f"vsync://127.0.0.1:{port}?key={site.key}"
    with dlm.connect(url, patience=LONG_S) as locks:
        term = locks.election("balanced").campaign(LONG_S)
        until(lambda: term.kept)
        with Watch([term]):
            start(site, haproxy, "-db", "-f", config, "-sf", str(first.pid))
            first.wait(LONG_S)
            for node in site.cluster.names:
                assert site.cluster.leave(node) == 0
                with dlm.connect(url) as newcomer:
                    newcomer.acquire("new", timeout=LONG_S).release()
                site.heal()
        assert locks.election("balanced").leader().term == term.fence


def test_a_remote_holder_renews_its_lease_at_a_breakpoint(site):
    holder = start_holder(site, AT_A_BREAKPOINT, site.url("a"))
    with pytest.raises(dlm.LockTimeout):
        site.local("b").acquire("debugged", timeout=beyond_the_session_timeout_s())
    finish(holder)


@pytest.mark.timing
@pytest.mark.parametrize("limited", ["client", "daemon"])
def test_a_cpu_limit_costs_a_remote_holder_no_lock(site, limited):
    holder = start_holder(site, BUSY, site.url(*"abc"))
    rival = site.local("b")
    with cpu_limit(holder if limited == "client" else site.cluster["a"].process):
        with pytest.raises(dlm.LockTimeout):
            rival.acquire("busy", timeout=beyond_the_session_timeout_s())
        rival.acquire("another", timeout=LONG_S).release()
    finish(holder)


def test_a_local_leader_that_hangs_stays_the_leader(site):
    leader = start_holder(site, LEADS, site.cluster["a"].url)
    leader.send_signal(signal.SIGSTOP)
    with pytest.raises(dlm.LockTimeout):
        site.local("b").election("scheduler").campaign(beyond_the_session_timeout_s())
    leader.send_signal(signal.SIGCONT)
    finish(leader)
