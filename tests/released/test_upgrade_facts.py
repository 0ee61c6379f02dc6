"""Job records and counters in an upgrade from 0.6.0, which has them only in memory, and on the way back."""

import pytest

import dlm
from tests.live.facts import add, run_job
from tests.released.cluster import LIMIT_S, NAMES
from tests.released.old_program import old_program
from tests.released.upgrading import PROGRAM, client, found, replace, start
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timing, pytest.mark.timeout(300)]


def wait_for_guarantee(cluster):
    def has_stored(node):
        store = cluster.status(node)["stores"]["facts"]
        return store["has_copy"] and not (store["former_release"] or store["writing_us"])

    until(lambda: all(map(has_stored, NAMES)), "a copy at each node")


def test_a_rolling_upgrade_keeps_records_and_locks_and_then_a_crash_keeps_the_records(fresh, old, today):
    found(fresh, old, keep_ms=10_000)
    with old_program(old, PROGRAM, fresh.url("a")) as former, client(fresh, "b") as locks:
        former(f"(held := locks.acquire('held/old', keep=True, timeout={LIMIT_S}))")
        former("(counter := locks.counter('ids').__enter__())")
        held, numbers, jobs = locks.acquire("held/new", keep=True), [], []
        for node in ("", *NAMES):  # at first the new library is at an old daemon, and at last the reverse
            replace(fresh, node, today)
            jobs += [f"old/{node}", f"new/{node}"]
            assert (former(f"run_job(locks, {jobs[-2]!r})"), run_job(locks, jobs[-1])) == (True, True)
            assert not any(run_job(locks, job) or former(f"run_job(locks, {job!r})") for job in jobs)
            numbers += [former("counter.add()"), add(locks)]
            assert (former(f"held.wait_valid({LIMIT_S})"), held.wait_valid(LIMIT_S)) == (True, True)
            if node:
                behind = [number for number, name in enumerate(NAMES, 1) if name > node]
                assert fresh.status("a")["stores"]["facts"]["former_release"] == behind
        numbers.append(former("counter.add()"))
        assert numbers == list(range(1, 10))
        former("held.release(), counter.__exit__(None, None, None)")
        held.release()

        fresh.crash()
        start(fresh, dict.fromkeys("ab", today))
        assert not any(former(f"run_job(locks, {job!r})") or run_job(locks, job) for job in jobs)
        assert (former("add(locks)"), add(locks)) == (10, 11)


def test_a_graceful_stop_of_all_old_nodes_passes_the_records_to_the_disks(fresh, old, today):
    found(fresh, old)
    with old_program(old, PROGRAM, fresh.url("a")) as former:
        assert former("run_job(locks)")
    for node in NAMES:
        fresh.leave(node)
    for _ in range(2):
        start(fresh, dict.fromkeys(NAMES, today))
        with client(fresh) as locks:
            assert not run_job(locks)
        fresh.crash()


@pytest.fixture
def stored(fresh, today):
    """Every disk has the number 1, and the record of the job ``before``."""
    found(fresh, today)
    with client(fresh) as locks:
        assert (run_job(locks, "before"), add(locks)) == (True, 1)
    wait_for_guarantee(fresh)
    return fresh


def outdate_copies(cluster):
    with client(cluster) as locks:
        assert (run_job(locks, "before"), run_job(locks, "meanwhile"), add(locks)) == (False, True, 2)


@pytest.mark.parametrize("nodes", ["a", NAMES])
def test_going_back_and_upgrading_again_loses_nothing(stored, old, today, nodes):
    replace(stored, nodes, old)
    outdate_copies(stored)
    replace(stored, nodes, today)
    wait_for_guarantee(stored)
    stored.crash()
    start(stored, dict.fromkeys("ac", today))
    with client(stored, "a") as locks:
        assert (run_job(locks, "before"), run_job(locks, "meanwhile"), add(locks)) == (False, False, 3)


@pytest.mark.parametrize("nodes", ["a", NAMES])
def test_if_a_crash_ends_the_time_with_the_old_release_the_facts_wait_for_an_operator(stored, old, today, nodes):
    replace(stored, nodes, old)
    outdate_copies(stored)
    stored.crash()
    start(stored, dict.fromkeys(NAMES, today))
    with client(stored) as locks:
        locks.acquire("x", timeout=LIMIT_S).release()
        for use in (add, lambda locks: run_job(locks, "meanwhile", pytest.fail)):
            with pytest.raises(dlm.DLMError, match="dlm accept-loss"):
                use(locks)
        done = today.run("dlm", "accept-loss", "--url", stored.url("a"))
        assert done.returncode == 0, done.stderr
        assert run_job(locks, "before") == (nodes == NAMES)  # only nodes that have not gone back have a copy


@pytest.mark.parametrize("nodes", ["a", NAMES])
def test_a_start_with_the_old_release_after_a_crash_forgets_the_facts_for_good(stored, old, today, nodes):
    """That is what 0.6.0 does. The copies from before must not return later."""
    stored.crash()
    start(stored, {node: old if node in nodes else today for node in NAMES})
    with client(stored) as locks:
        assert run_job(locks, "meanwhile")
    replace(stored, nodes, today)
    wait_for_guarantee(stored)
    stored.crash()
    start(stored, dict.fromkeys(NAMES, today))
    with client(stored) as locks:
        assert (run_job(locks, "before"), run_job(locks, "meanwhile"), add(locks)) == (True, False, 1)
