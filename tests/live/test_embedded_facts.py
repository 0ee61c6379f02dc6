"""Job records and counters at embedded nodes, with and without a state directory."""

import contextlib
import os
import signal
from unittest import mock

import pytest

import dlm
import vsync
from tests.live.facts import CALL_S, add, run_job
from tests.live.programs import python
from tests.timers import LiveCluster

pytestmark = [pytest.mark.live, pytest.mark.long]

#: Its first child exits as Python does, which closes all objects. Its second one outlives it.
FORKING = """
import os, sys, time
import dlm, vsync
from tests.live.facts import add, run_job

node = vsync.Node(config=sys.argv[1], state_dir=sys.argv[2]).start()
locks = dlm.Client(node)
assert (run_job(locks), add(locks)) == (True, 1)
if not os.fork():
    sys.exit(0)
os.wait()
if not (heir := os.fork()):
    time.sleep(120)
    os._exit(0)
print(heir, [add(locks) for _ in range(9)][-1], flush=True)
time.sleep(120)
"""


@contextlib.contextmanager
def files_of(nodes):
    """Yield a cluster that only provides the configuration files. They name no state directory."""
    with contextlib.closing(LiveCluster(nodes, timing={"keep_ms": 0})) as cluster:
        for node in cluster.nodes:
            node.config.write_text(node.config.read_text().partition("[daemon]")[0])
        yield cluster


@contextlib.contextmanager
def clients(cluster, with_disk, **options):
    """Run all nodes in this process, and yield a client of each."""
    with contextlib.ExitStack() as stack:
        nodes = []
        for files in cluster.nodes:
            state = cluster.folder / files.name if files.name in with_disk else None
            with mock.patch.dict(os.environ, cluster._next_environment(files)):
                nodes.append(stack.enter_context(vsync.Node(config=files.config, state_dir=state, **options)))
        for node in nodes:
            next(view for view in node.views() if view.primary and len(view.members) == len(nodes))
        yield [stack.enter_context(contextlib.closing(dlm.Client(node))) for node in nodes]


@pytest.mark.parametrize(("nodes", "with_disk"), [(3, ""), (3, "a"), (1, "")])
def test_if_most_nodes_have_no_state_directory_locks_work_and_facts_are_refused(nodes, with_disk):
    with files_of(nodes) as cluster, clients(cluster, with_disk) as every:
        for locks in every:
            locks.acquire("x", timeout=CALL_S).release()
            for use in (add, lambda locks: run_job(locks, job=pytest.fail)):
                with pytest.raises(dlm.DLMError, match="state_dir"):
                    use(locks)


def test_a_minority_without_a_state_directory_shares_the_facts():
    with files_of(3) as cluster:
        with clients(cluster, "ab") as (_, _, locks):
            assert (run_job(locks), add(locks)) == (True, 1)
        for node in "ab":  # as after a crash
            (cluster.folder / node / "dlm.saved").unlink(missing_ok=True)
        with clients(cluster, "ab") as (_, _, locks):
            assert (run_job(locks), add(locks)) == (False, 2)


def test_a_temporary_node_forgets_its_facts():
    with files_of(1) as cluster:
        for _ in range(2):
            with clients(cluster, "", temporary=True) as (locks,):
                assert (run_job(locks), run_job(locks), add(locks), add(locks)) == (True, False, 1, 2)


def test_the_children_of_a_program_neither_lose_nor_block_its_facts():
    with files_of(1) as cluster:
        with python("-c", FORKING, cluster["a"].config, cluster.folder / "a") as program:
            heir, last = map(int, program.stdout.readline().split())
        try:
            with clients(cluster, "a") as (locks,):
                assert (last, run_job(locks), add(locks)) == (10, False, 11)
        finally:
            os.kill(heir, signal.SIGKILL)
