"""All daemons stop gracefully and start again: what programs see, and what the status and the log say."""

import contextlib
import os
import shutil
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

import dlm
from tests.dlm.client.session.restarts.programs import Programs
from tests.dlm.client.session.restarts.site import KEEP_MS, LONG_S, Site, Watch
from tests.effort import effort
from tests.live.disks import fill, small_disk
from tests.live.helpers import log_lines, run
from tests.timers import LiveCluster
from tests.waiting import until
from vsync.helpers.clock import boot_us
from vsync.service import PREPARE_LIMIT_US

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timeout(400)]

DAY_S = 86_400
EXPIRED = " dlm.locks_lost cause=expired "


def stop_together(cluster):
    assert set(cluster.leave_together(cluster.names)) == {0}


def stop_in_turn(cluster):
    for name in cluster.names:
        assert cluster.leave(name) == 0


def restart_each_as_it_exits(cluster):
    """As ``systemctl restart`` on all hosts does. A quick node may meet processes that are still stopping."""
    stopping = set(cluster.names)

    def all_have_restarted():
        for name in stopping - set(cluster.running):
            assert cluster[name].process.returncode == 0
            cluster.restart(name)
            stopping.remove(name)
        return not stopping

    for node in cluster.nodes:
        os.kill(node.pid, signal.SIGTERM)
    until(all_have_restarted)


STOPS = [stop_together, stop_in_turn, restart_each_as_it_exits]


@contextlib.contextmanager
def started(*arguments, **options):
    site = Site(*arguments, **options)
    with site.cluster, site.stack:
        site.heal()
        try:
            yield site
        except Exception as error:
            error.add_note(site.cluster._logs(site.cluster.nodes))
            raise


def start(site, names):
    for name in names:
        site.cluster.restart(name)
    site.cluster.wait_view(site.cluster.running)


def origins(site):
    return {site.locks(name)["table_origin"]["code"] for name in site.cluster.running}


def saved_file(site, name):
    return site.cluster.folder / name / "dlm.saved"


def table_line(site, name):
    """Return the line "Table" of ``vsync status``."""
    lines = run("vsync", "status", "--url", site.cluster[name].url, seconds=LONG_S).stdout.splitlines()
    return next((line for line in lines if line.startswith("Table ")), None)


def runs_daily_job(locks):
    """The clock is fixed, so that no period begins during a test."""
    return locks.once_per("daily", DAY_S, lambda held: None, clock=lambda: 20_000.5 * DAY_S, timeout=LONG_S)


def remote_client(site, first):
    return site.remote([first, *(name for name in site.cluster.names if name != first)], patience=LONG_S)


@pytest.mark.parametrize("nodes", [1, 3, 5])
def test_programs_lose_nothing(nodes):
    with started(nodes) as site:
        names = site.cluster.names
        clients = [site.local(name, patience=LONG_S) for name in names] + [remote_client(site, n) for n in names]
        held = [locks.acquire(f"held/{number}") for number, locks in enumerate(clients)]
        term = clients[0].election("chair").campaign()
        clients[-1].create_space("shared")  # two users can share facts only in a private lockspace
        sharing = [locks.space("shared") for locks in (clients[0], clients[-1])]
        counters = [locks.counter("invoices") for locks in sharing]
        jobs = [site.job("job/local", site.cluster[names[-1]].url), site.job("job/remote", site.url(*names))]
        numbers = [counter.add() for counter in counters]
        assert runs_daily_job(sharing[0])
        for stop in STOPS if nodes > 1 else STOPS[:1]:
            with Watch([*held, term]):
                stop(site.cluster)
                site.heal()
                numbers += [counter.add() for counter in counters]
            assert origins(site) <= {"saved", "running"}
            assert clients[-1].election("chair").leader().term == term.fence
            assert not runs_daily_job(sharing[-1])
            with dlm.connect(site.cluster["a"].url) as newcomer:
                for name in "job/local", "job/remote", *(each.name for each in held):
                    assert newcomer.try_lock(name) is None
                with newcomer.lock("new") as new:
                    assert new.fence > max(each.fence for each in held)
        assert numbers == list(range(1, len(numbers) + 1))
        for job in jobs:
            job.communicate("\n", LONG_S)
            assert job.returncode == 0


@pytest.mark.parametrize(("nodes", "quorum", "stop"), [(3, "ab", stop_in_turn), (5, "cde", stop_together)])
def test_a_quorum_continues_without_the_other_nodes(nodes, quorum, stop):
    """In the first case, node a has left a quorum behind, so only b has a file."""
    with started(nodes) as site:
        names = site.cluster.names
        local = {name: site.local(name).acquire(f"local/{name}") for name in names}
        remote = [remote_client(site, name).acquire(f"remote/{name}") for name in names]
        with Watch([*local.values(), *remote]):
            stop(site.cluster)
            start(site, quorum)
            assert origins(site) == {"saved"}
            newcomer = site.local(quorum[0])
            newcomer.acquire("new", timeout=LONG_S).release()
            until(lambda: site.locks(quorum[0])["parked"] == nodes - len(quorum), "all other locks are resumed")
            assert [newcomer.try_lock(each.name) for each in local.values()] == [None] * nodes
            site.heal()
        for each in *local.values(), *remote:
            each.release(wait=True)
            newcomer.acquire(each.name, timeout=LONG_S).release()


def test_the_status_and_the_log_name_the_table_that_continues():
    with started(3) as site:
        assert (origins(site) <= {"new", "running"}, table_line(site, "a")) == (True, None)
        stop_in_turn(site.cluster)
        assert [saved_file(site, name).exists() for name in "abc"] == [False, True, True]
        assert saved_file(site, "b").stat().st_mode & 0o777 == 0o600
        assert [len(log_lines(site.cluster[name], " state_saved ")) for name in "abc"] == [0, 1, 1]
        assert all(log_lines(site.cluster[name], " dlm.paused ") for name in "bc")
        start(site, "ab")
        assert site.locks("a")["table_origin"]["text"] in table_line(site, "a")
        assert all(log_lines(site.cluster[name], " dlm.table_restored ") for name in "ab")
        start(site, "c")
        assert site.locks("c")["table_origin"]["code"] == "running"
        assert not any(saved_file(site, name).exists() for name in "abc")


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_longer_stop_expires_the_locks_but_not_the_record_of_a_period(nodes):
    with started(nodes, keep_ms=1000) as site:
        locks, remote = site.local("a"), remote_client(site, "a")
        held = [locks.acquire("local"), remote.acquire("remote")]
        assert runs_daily_job(locks)
        stop_together(site.cluster)
        until(lambda: all(each.lost.is_set() for each in held))
        for client in (locks, remote):  # otherwise they would resume their locks before the newcomer asks
            client.close()
        site.heal()
        newcomer = site.local(site.cluster.names[-1])
        assert "saved" in origins(site)
        assert not runs_daily_job(newcomer)
        for each in held:
            assert newcomer.acquire(each.name, timeout=LONG_S).fence > each.fence
            assert not each.valid
        until(lambda: any(log_lines(node, EXPIRED) for node in site.cluster.nodes))


def test_a_lockspace_outlasts_a_restart_even_without_the_saved_table():
    def names_after_restart():
        start(site, "a")
        with contextlib.closing(dlm.connect(site.cluster["a"].url)) as locks:
            return sorted(space.name for space in locks.spaces())

    with started(1, keep_ms=1000) as site:
        assert run("dlm", "space", "create", "billing", "--url", site.cluster["a"].url).returncode == 0
        stop_together(site.cluster)
        assert names_after_restart() == ["billing", "default"]
        stop_together(site.cluster)
        saved_file(site, "a").unlink()
        assert names_after_restart() == ["billing", "default"]


# -- files that cannot be used


def assert_starts_empty_and_waits(site, held):
    start(site, site.cluster.names)
    assert origins(site) <= {"not_saved", "running"}
    assert any(log_lines(node, " dlm.table_lost ") for node in site.cluster.nodes)
    assert all(site.locks(name)["grants_wait_ms"] > KEEP_MS / 2 for name in site.cluster.names)
    until(held.lost.is_set)
    with pytest.raises(dlm.LockTimeout):
        site.local("a").acquire("job", timeout=0.2)


def truncate(site):
    os.truncate(saved_file(site, "a"), saved_file(site, "a").stat().st_size - 1)


def alter(site):
    content = saved_file(site, "a").read_bytes()
    assert b"job" in content
    saved_file(site, "a").write_bytes(content.replace(b"job", b"jab"))


def put_back_after_a_crash(site):
    content = saved_file(site, "a").read_bytes()
    site.heal()
    site.cluster.kill("a")
    saved_file(site, "a").write_bytes(content)


def take_from_another_cluster(site):
    with started(1) as other:
        stop_together(other.cluster)
        shutil.copyfile(saved_file(other, "a"), saved_file(site, "a"))


@pytest.mark.parametrize(
    ("spoil", "word"),
    [
        (truncate, "truncated"),
        (alter, "corrupt"),
        (put_back_after_a_crash, "outdated"),
        (take_from_another_cluster, "another cluster"),
    ],
)
def test_a_bad_file_is_reported_and_not_used(spoil, word):
    with started(1) as site:
        held = site.local("a").acquire("job", keep=True)
        stop_together(site.cluster)
        spoil(site)
        assert_starts_empty_and_waits(site, held)
        (line,) = log_lines(site.cluster["a"], " dlm.saved_table_unusable ")
        assert word in line
        assert word in table_line(site, "a")


def test_one_good_file_is_enough_and_that_of_another_node_is_refused():
    with started(3) as site:
        held = [site.local(name).acquire(name) for name in "abc"]
        with Watch(held):
            site.cluster.leave("a")
            site.cluster.leave_together("bc")
            shutil.copyfile(saved_file(site, "b"), saved_file(site, "a"))
            saved_file(site, "c").write_bytes(b"")
            start(site, "ab")  # without c, because a and c would be a quorum without a table
            site.heal()
        assert "another node" in log_lines(site.cluster["a"], " dlm.saved_table_unusable ")[0]
        assert log_lines(site.cluster["c"], " dlm.saved_table_unusable ")
        assert site.locks("b")["table_origin"]["code"] == "saved"


def test_a_crash_of_a_single_node_loses_the_table():
    with started(1) as site:
        held = site.local("a").acquire("job", keep=True)
        site.cluster.kill("a")
        assert_starts_empty_and_waits(site, held)


def test_a_full_disk_costs_no_more_than_a_crash():
    site = Site(1)
    with contextlib.closing(site.cluster), small_disk(site.cluster.folder / "a") as disk, site.stack:
        site.heal()
        held = site.local("a").acquire("job")
        filling = fill(disk)
        stop_together(site.cluster)
        assert log_lines(site.cluster["a"], " state_not_saved ")
        assert not list(disk.glob("dlm.saved*"))
        filling.unlink()
        assert_starts_empty_and_waits(site, held)


# -- under load


def run_periodically(programs, locks, periods):
    """The clock is read before each call, so a call that lags a minute behind the others raises an exception."""
    while programs.goes_on(locks):
        now = time.time()
        locks.once_per(
            "tick", 1, lambda held, now=now: periods.append(int(now)), clock=lambda now=now: now, timeout=LONG_S
        )


def restart_without_waiting_in_vain(site, stop):
    """The long keep time would hide a stop that runs into its limit, and a lock that nobody resumes."""
    began = boot_us()
    stop(site.cluster)
    assert boot_us() - began < PREPARE_LIMIT_US, "a node has stopped only because of its limit"
    site.heal()
    assert origins(site) <= {"saved", "running"}
    assert_nothing_has_expired(site)


def assert_nothing_has_expired(site):
    for node in site.cluster.nodes:
        assert not log_lines(node, " dlm.table_lost ")
        assert not log_lines(node, EXPIRED)


@pytest.mark.timing
@pytest.mark.timeout(400)
@pytest.mark.parametrize("transport", ["zmq", "udp"])
def test_no_busy_program_notices_restarts_of_all_nodes(transport):
    cluster_class, periods = partial(LiveCluster, settings={"transport": transport}), []
    with ThreadPoolExecutor(20) as pool, started(3, cluster_class) as site:
        programs = Programs(site, pool)
        site.stack.callback(programs.over.set)
        handles = [programs.client().acquire(f"held/{number}") for number in range(6)]
        handles.append(programs.client().election("chair").campaign())
        programs.start(programs.campaign, programs.client(), "chair")
        programs.start(programs.hold_in_a_task, programs.url(), "task")
        for number in range(2):
            programs.start(programs.wait, programs.client(), f"held/{number}")
        for _ in range(4):
            programs.start(programs.work, programs.client())
            programs.start(programs.draw, programs.client())
            programs.start(run_periodically, programs, programs.client().space("numbers"), periods)
        until(lambda: programs.check() and len(programs.steps) == 12)
        with Watch(handles):
            for number in range(effort(len(STOPS), 20)):
                programs.all_take_a_step()
                restart_without_waiting_in_vain(site, STOPS[number % len(STOPS)])
            programs.all_take_a_step()
        programs.over.set()
        for held in handles:
            held.release()
        for each in programs.running:
            each.result(LONG_S)
        assert_nothing_has_expired(site)  # the log reports an expiry with a delay
    assert sorted(programs.numbers) == list(range(1, len(programs.numbers) + 1))
    assert len(set(periods)) == len(periods) > 1
