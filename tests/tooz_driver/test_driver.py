"""What the suite of tooz leaves out: failures, threads, forks, limits, options."""

import inspect
import os
import re
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, nullcontext, suppress
from pathlib import Path

import pytest

import dlm
from tests.lab.ring.relay import TcpRelay
from tests.timers import timers
from tests.waiting import until
from vsync.flows.flow import run

tooz = pytest.importorskip("tooz.coordination", reason="tooz is not installed: pip install -e '.[tooz-tests]'")
pytestmark = [
    pytest.mark.long,
    pytest.mark.live,
    pytest.mark.filterwarnings("ignore:Using function/method 'md5"),  # tooz 6.3 calls these two
    pytest.mark.filterwarnings("ignore:Using function/method 'exception_to_unicode"),
]
#: The capabilities of a member that names none: ``b""`` in tooz 6.3, ``None`` in tooz 9.
NONE = inspect.signature(tooz.CoordinationDriver.join_group_create).parameters["capabilities"].default

PROGRAM = """
import os, sys
from tooz import coordination
me = coordination.get_coordinator(sys.argv[1], b"program")
me.start()
me.join_group_create(b"g")
me.watch_elected_as_leader(b"g", bool)
me.run_watchers()
lock = me.get_lock(b"x")
lock.acquire()
"""


@pytest.fixture
def locks(cluster, space):
    with closing(dlm.connect(cluster["a"].url, space=space)) as client:
        yield client


@pytest.fixture
def thread():
    pool = ThreadPoolExecutor(1)
    yield pool
    pool.shutdown(wait=False)


def members(coordinator):
    with suppress(tooz.ToozConnectionError, tooz.GroupNotCreated):
        return coordinator.get_members_with_capabilities(b"g").get()


def candidate(coordinator):
    terms = []
    coordinator.watch_elected_as_leader(b"g", terms.append)
    coordinator.run_watchers()
    return terms


@pytest.mark.smoke
def test_the_program_of_the_page_runs(cluster):
    page = (Path(__file__).parents[2] / "docs/tooz.md").read_text()
    (program,) = re.findall(r"```python\n(.*?)```", page, re.DOTALL)
    env = {**os.environ, "VSYNC_URL": cluster["a"].url}
    done = subprocess.run([sys.executable, "-c", program], env=env, capture_output=True, text=True)
    assert (done.returncode, done.stdout, done.stderr) == (0, "worker-1 leads\n", "")


def test_a_generator_whose_lock_was_lost_spares_the_next_holder_in_its_thread(at):
    lock = at("a").get_lock(b"x")

    def request():
        with suppress(tooz.tooz.ToozError), lock:
            yield

    first, second = request(), request()
    next(first)
    assert lock.break_()
    next(second)
    list(first)
    assert lock.is_still_owner()
    list(second)
    assert lock.fence is None


@pytest.mark.parametrize("query", ["timeout=nan", "timeout=0", "timeout=soon", "space=", "x=%00"])
def test_a_wrong_option_is_an_error_of_tooz(cluster, query):
    with pytest.raises(tooz.ToozError, match=query.partition("=")[0]):
        tooz.get_coordinator(f"vsync://{cluster['a'].socket}?{query}", b"me").start()


@pytest.mark.parametrize("form", ["vsync://?nodes={a},[::1]:1&", "vsync://{a}?nodes=[::1]:1&"])
def test_a_list_of_nodes_with_an_ipv6_address(cluster, at, space, form):
    node, _, query = cluster.remote.url("a").removeprefix("vsync://").partition("?")
    url = f"{form.format(a=node)}{query}&order=listed&space={space}"
    assert at("a", url=url).get_lock(b"x").acquire(30)
    with pytest.raises(tooz.ToozError, match="a socket and nodes"):
        at("a", nodes="[::1]")


def test_without_a_daemon_nothing_starts(tmp_path):
    coordinator = tooz.get_coordinator(f"vsync://{tmp_path}/none", b"me")
    with pytest.raises(tooz.ToozConnectionError):
        coordinator.start()
    for call in coordinator.get_groups, coordinator.get_lock(b"x").acquire:
        with pytest.raises(tooz.ToozError, match="not started"):
            call()


# -- locks


def test_a_thread_that_waits_for_its_own_lock_times_out(at, thread):
    lock = at("a").get_lock("x")
    assert lock.acquire()
    assert not any([lock.acquire(0.05), lock.acquire(timeout=0.05), lock.acquire(-1), lock.acquire(0, shared=True)])
    assert thread.submit(lock.release).result()
    assert (lock.is_still_owner(), lock.fence, lock.break_()) == (False, None, False)


def test_a_reader_that_takes_its_lock_again_passes_a_waiting_writer(at, locks, thread):
    reader, writer = at("a").get_lock(b"x"), at("b").get_lock(b"x")
    with reader(shared=True):
        written = thread.submit(writer.acquire)
        until(lambda: locks.contenders("tooz/lock/x"))
        with reader(False, shared=True):
            pass
        assert reader.is_still_owner()
    assert written.result()


@pytest.mark.parametrize("end", ["release", "break_"])
def test_the_end_of_a_block_leaves_the_lock_of_another_thread(at, thread, end):
    lock = at("a").get_lock(b"x")
    with pytest.raises(tooz.ToozError, match="was lost") if end == "break_" else nullcontext(), lock:
        first = lock.fence
        assert getattr(lock, end)()
        assert thread.submit(lock.acquire).result()
    assert lock.fence > first
    assert not at("b").get_lock(b"x").acquire(False)


def test_a_loss_is_logged_and_its_block_raises(at, caplog):
    with pytest.raises(tooz.ToozError, match="was lost"), at("a").get_lock(b"x") as lock:
        assert at("b").get_lock(b"x").break_()
        assert not lock.is_still_owner()
        until(lambda: "(broken)" in caplog.text)


def test_a_release_too_many_leaves_the_lock_of_another_thread(at, thread):
    lock = at("a").get_lock(b"x")
    for _ in range(3):
        assert thread.submit(lock.acquire).result()
        assert not lock.acquire(blocking=False)
        assert not lock.release()
        assert thread.submit(lock.release).result()
        assert lock.acquire()
        assert lock.release()


def test_stop_frees_locks_and_ends_waits(at, locks, thread):
    a = at("a")
    assert a.get_lock(b"x").acquire()
    waiting = thread.submit(a.get_lock(b"x").acquire)
    until(lambda: locks.contenders("tooz/lock/x"))
    a.stop()
    assert isinstance(waiting.exception(), tooz.ToozConnectionError)
    assert at("b").get_lock(b"x").acquire(30)


def test_long_names_stay_apart(at):
    a = at("a")
    assert [a.get_lock(b"x" * size).acquire(False) for size in (289, 290, 999, 1000, 999)] == [True] * 4 + [False]


# -- groups


@pytest.mark.filterwarnings("ignore:raise_with_cause is deprecated")  # tooz calls it
def test_odd_ids_and_the_limits(at):
    a, groups = at("a", b"\xff/m"), [b"", b"g", b"g/\xff", b"g%2F\xff", b"\0", b"g" * 284]
    for group in groups:
        a.join_group_create(group, b"c" * 994)
    assert sorted(a.get_groups().get()) == sorted(groups)
    with pytest.raises(tooz.MemberAlreadyExist):
        a.join_group(b"g/\xff").get()
    with pytest.raises(tooz.ToozError, match="287 bytes"):
        a.join_group_create(b"g" * 285)
    for call in a.update_capabilities, at("b").join_group:
        with pytest.raises(tooz.ToozError, match="value_limit of 1025"):
            call(b"g", b"c" * 995).get()
        with pytest.raises(tooz.SerializationError):
            call(b"g", {"x": object()})
    assert members(a) == {b"\xff/m": b"c" * 994}


def test_a_lockspace_allows_larger_capabilities(at, locks):
    locks.create_space("large", value_limit=65536)
    at("a", space="large").join_group_create(b"g", {"x": "c" * 60_000})
    assert members(at("b", space="large")) == {b"a": {"x": "c" * 60_000}}


def test_a_group_outlives_its_coordinators_and_leaves_nothing_when_deleted(at, locks):
    for _ in range(3):
        b = at("b")
        b.join_group_create(b"g")
        b.stop()
        until(lambda: [one.pinned for one in locks.holders("tooz/group/g", fresh=True)] == [True])
    at("a").delete_group(b"g").get()
    until(lambda: not locks.lock("tooz/group/g").locked())
    at("b").create_group(b"other").get()
    until(lambda: [info.name for info in locks.ls(fresh=True)] == [b"tooz/group/other"])


def test_a_group_of_an_earlier_driver_is_pinned_when_it_is_joined(at, locks):
    with locks.lock("tooz/group/g") as held:
        held.convert("NL", value=b"exists")
        (b := at("b")).join_group(b"g").get()
    b.stop()
    assert at("c").get_groups().get() == [b"g"]
    assert any(one.pinned for one in locks.holders("tooz/group/g", fresh=True))


def test_of_conflicting_changes_one_succeeds(at):
    def successes(*results):
        return sum(result._fut.exception() is None for result in results)

    a, b, c = (at(node, b"same") for node in "abc")
    for group in map(str, range(10)):
        assert successes(a.create_group(group), b.create_group(group), c.create_group(group)) == 1
        assert successes(a.join_group(group), b.join_group(group), c.delete_group(group)) == 1


def test_a_successor_with_the_same_id_is_a_member_of_its_own(at):
    old, new, newest = (at(node, b"same") for node in "abc")
    old.join_group_create(b"g")
    new.leave_group(b"g").get()
    new.join_group(b"g").get()
    new.stop()  # the lock of the first keeps this record
    newest.join_group(b"g", {"n": 3}).get()
    old.stop()
    assert members(newest) == {b"same": {"n": 3}}


def test_a_watcher_sees_a_group_disappear(at):
    a, b = at("a"), at("b")
    b.join_group_create(b"g")
    a.watch_leave_group(b"g", lambda event: event.member_id)
    b.leave_group(b"g")
    b.delete_group(b"g").get()
    assert (a.run_watchers(), a.run_watchers()) == ([b"b"], [])


def test_a_partitioner_has_the_changes_between_its_list_and_its_watch(at, monkeypatch):
    a, b, c = map(at, "abc")
    b.join_group_create(b"g", {})  # the partitioner of tooz 6.3 needs a dictionary
    watch = a.watch_join_group

    def late(*args):
        a.get_groups().get()
        b.stop()
        c.join_group(b"g", {"weight": 3}).get()
        watch(*args)

    monkeypatch.setattr(a, "watch_join_group", late)
    assert a.join_partitioned_group(b"g").ring.nodes == {b"a": 1, b"c": 3}


def test_a_drain_waits_for_no_member_and_no_group(at, locks):
    a, former = at("a"), at("a", b"former")
    a.join_group_create(b"g")
    former.create_group(b"empty")
    former.stop()
    try:
        until(lambda: not run(locks._latest_session.call("drain", {"on": True}))["held"])
        with pytest.raises(tooz.ToozConnectionError, match="draining"):
            a.get_lock(b"x").acquire(False)
        a.leave_group(b"g").get()
        assert members(a) == {}
    finally:
        run(locks._latest_session.call("drain", {"on": False}))


# -- failures


def test_a_forked_child_has_nothing_of_its_parent(cluster, space):
    forks = """
if not os.fork():
    assert not (lock.is_still_owner() or lock.release() or lock.acquire(False) or me.is_still_leader(b"g"))
    assert me.get_lock(b"y").acquire() and me.get_members(b"g").get()
    me.stop()
    sys.exit()
assert os.wait()[1] == 0
assert lock.is_still_owner() and me.get_members(b"g").get() and me.get_leader(b"g").get()
"""
    url = f"vsync://{cluster['a'].socket}?space={space}"
    subprocess.run([sys.executable, "-c", PROGRAM + forks, url], check=True)


def test_a_killed_program_leaves_all_and_a_stopped_one_nothing(cluster, space, at):
    a, url = at("a"), f"vsync://{cluster['b'].socket}?space={space}"
    with subprocess.Popen(
        [sys.executable, "-c", f"{PROGRAM}os.kill(os.getpid(), {signal.SIGSTOP})", url]
    ) as program:
        try:
            os.waitpid(program.pid, os.WUNTRACED)
            a.watch_leave_group(b"g", lambda event: event.member_id)
            assert not a.get_lock(b"x").acquire(1.25 * timers().lease / 1e6)  # longer than a lease
            terms = candidate(a)
            assert (terms, members(a), a.get_leader(b"g").get()) == ([], {b"program": NONE}, b"program")
        finally:
            program.kill()
    assert until(a.run_watchers) == [b"program"]
    until(lambda: a.run_watchers() or terms)
    assert a.get_lock(b"x").acquire(30)


def test_a_restart_ends_locks_and_terms_and_members_come_back(cluster, at, thread):
    a, c, hasty = at("a"), at("c", timeout=120), at("c", timeout=0.1)
    c.join_group_create(b"g", {"n": 1})
    c.update_capabilities(b"g", {"n": 2})
    c.join_group_create(b"left")
    lock, terms = c.get_lock(b"x"), candidate(c)
    assert lock.acquire()
    cluster.kill("c")
    for call in c.get_groups().get, lambda: c.get_lock(b"y").acquire(False), hasty.get_lock(b"y").acquire:
        with pytest.raises(tooz.ToozConnectionError):
            call()
    c.leave_group(b"left").get()
    waiting = thread.submit(c.get_lock(b"y").acquire)
    successor = a.get_lock(b"x")
    assert successor.acquire()
    assert not members(a)
    cluster.restart("c")
    assert waiting.result()
    assert until(lambda: members(a)) == {b"c": {"n": 2}}
    until(successor.is_still_owner, "a valid lock at the node that stayed")
    assert not any([lock.is_still_owner(), lock.release(), lock.acquire(False), c.is_still_leader(b"g")])
    c.run_watchers()
    c.run_watchers()
    assert (len(terms), c.get_groups().get()) == (2, [b"g", b"left"])


def test_a_daemon_that_stands_still_makes_no_second_holder_or_leader(cluster, at):
    a, c = at("a"), at("c")
    for each in a, c:
        each.join_group_create(b"g")
    lock, terms = c.get_lock(b"x"), candidate(c)
    assert lock.acquire()
    cluster.stop("c")
    assert a.get_lock(b"x").acquire()
    assert not any([lock.is_still_owner(), c.is_still_leader(b"g"), lock.release()])
    assert candidate(a)
    assert members(a) == {b"a": NONE}
    cluster.cont("c")
    until(lambda: members(a) == {b"a": NONE, b"c": NONE})
    c.run_watchers()
    assert (len(terms), c.get_leader(b"g").get()) == (1, b"a")


@pytest.mark.parametrize("fault", ["cut", "reset"])
def test_a_remote_member_loses_its_lock_and_joins_at_another_node(cluster, at, fault, monkeypatch):
    monkeypatch.setattr("vsync.ipc.remote.dial.NEXT_S", 10)  # a slow node is not passed over
    monkeypatch.setattr("vsync.ipc.remote.dial._failed", {})
    remote, group = cluster.remote, fault.encode()
    with closing(TcpRelay(remote.ports["c"])) as cable:
        a = at("a", space="default")
        url = f"vsync://127.0.0.1:{cable.port},127.0.0.1:{remote.ports['b']}?order=listed"
        far = at("far", url=url, key=remote.key)
        far.join_group_create(group, {"n": 1})
        lock = far.get_lock(group)
        assert lock.acquire()
        getattr(cable, fault)()
        assert a.get_lock(group).acquire()
        assert not lock.is_still_owner()
        with dlm.connect(cluster["a"].url) as locks:
            until(lambda: [one.node for one in locks.holders(f"tooz/member/{fault}/far", fresh=True)] == [2])
        assert until(lambda: a.get_members_with_capabilities(group).get()) == {b"far": {"n": 1}}
        assert not lock.release()


def test_a_minority_gives_no_answer_and_members_outlive_all_nodes(cluster, at):
    a, other = at("a"), at("a", b"other")
    for each in a, other:
        each.join_group_create(b"g")
    cluster.kill("b")
    cluster.kill("c")
    for call in a.get_members(b"g").get, a.create_group(b"h").get, lambda: a.get_lock(b"x").acquire(False):
        with pytest.raises(tooz.ToozConnectionError):
            call()
    assert not a.get_lock(b"x").acquire(0.1)
    other.stop()
    cluster.kill("a")
    for name in "abc":
        cluster.restart(name)
    assert until(lambda: members(a)) == {b"a": NONE}
