"""Programs that fork, and programs that end while their threads wait."""

import subprocess
import sys
import textwrap

import pytest

from tests.dlm.client.session.scenarios.hosts import Daemons, kinds_of_hosts
from tests.timers import timers
from vsync.testing.local_cluster import free_ports

kind = kinds_of_hosts(remote=True)

pytestmark = pytest.mark.long

START = """
import os, sys, threading, time, dlm, vsync
from vsync.types.views import ClusterConfig, Peer, Timing

config = ClusterConfig("t", 1, (Peer(1, "a", (sys.argv[2],)),), timing=eval(sys.argv[3]))
node = sys.argv[1] or vsync.Node(config=config, temporary=True).start()
locks = dlm.Client(node)

def exit_code():
    return os.waitstatus_to_exitcode(os.wait()[1])
"""


@pytest.fixture
def output_of(kind, request):
    url = request.getfixturevalue("host").address() if issubclass(kind, Daemons) else ""
    timing = repr(timers(keep=0))

    def run(program):
        text, address = START + textwrap.dedent(program), f"127.0.0.1:{free_ports(1)[0]}"
        command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", text, url, address, timing]
        ended = subprocess.run(command, capture_output=True, text=True, timeout=120)
        assert (ended.returncode, ended.stderr) == (0, "")
        return ended.stdout.split()

    return run


def test_17_a_child_leaves_the_blocks_of_its_parent(output_of):
    program = """
        with locks, locks.lock("x") as held, locks.all("y"), locks.lock("z", reentrant=True):
            with locks.semaphore("s", 1), locks.counter("n"), locks.election("e").campaign():
                for term in locks.election("f"):
                    with locks.barrier("b", 1):
                        if not os.fork():
                            sys.exit(held.valid or term.valid)
                        print(exit_code(), held.valid, term.valid, dlm.Client(node).try_lock("x"))
                    break
    """
    assert output_of(program) == ["0", "True", "True", "None"]


def test_18_a_fork_while_four_threads_use_the_client(output_of, kind):
    program = """
        def work():
            while True:
                with locks.lock("x", on_lost=print):
                    pass

        locks.acquire("x").release()
        for _ in range(4):
            threading.Thread(target=work, daemon=True).start()
        for _ in range(20):
            if not os.fork():
                try:
                    with locks.lock("x", timeout=30):
                        if locks._latest_session.is_remote:  # its lock would outlive it by a lease
                            locks.close()
                        os._exit(0)
                except dlm.ForkedProcess:  # an embedded node stays with the parent
                    os._exit(7)
            print(exit_code(), flush=True)
        os._exit(0)
    """
    assert output_of(program) == ["0" if issubclass(kind, Daemons) else "7"] * 20


def test_24_a_program_ends_while_a_daemon_thread_waits(output_of):
    program = """
        held = locks.acquire("x", on_lost=lambda *_: None)
        threading.Thread(target=lambda: locks.acquire("x"), daemon=True).start()
        while not locks.lock("x").contenders():
            time.sleep(0.01)
        print("end")
    """
    assert output_of(program) == ["end"]
