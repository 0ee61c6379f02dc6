"""``vsync up`` on real daemons: which hosts found a cluster, which join one, and which wait."""

import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import dlm
from tests.managed.seeded import SeededHosts
from tests.timers import timers
from tests.waiting import until
from vsync.cluster.keystore.wishes import Wishes

pytestmark = [pytest.mark.live, pytest.mark.long]


@pytest.fixture
def hosts():
    with SeededHosts() as hosts:
        yield hosts


def cluster_ids(hosts, names):
    return {hosts.stored(name).store.cluster for name in names}


def first_grant_s():
    return (timers().lease + timers().keep) / 1e6


def seconds_until_grant(hosts, name, began):
    with dlm.connect(hosts.url(name)) as locks, locks.lock("first", timeout=90):
        return time.monotonic() - began


@pytest.mark.timing
def test_hosts_that_start_together_found_one_cluster_and_wait_before_the_first_grant(hosts):
    began = time.monotonic()
    outputs = hosts.up_together("abc")
    assert [(each["changed"], each["ready"], each["node"]["votes"]) for each in outputs] == [(True, True, 1)] * 3
    assert sorted(each["node"]["id"] for each in outputs) == [1, 2, 3]
    assert len(cluster_ids(hosts, "abc")) == 1
    with ThreadPoolExecutor(3) as pool:
        assert min(pool.map(lambda name: seconds_until_grant(hosts, name, began), "abc")) >= first_grant_s()


def test_a_single_host_also_waits_before_the_first_grant(hosts):
    began = time.monotonic()
    hosts.found(names="a", expect=1)
    assert seconds_until_grant(hosts, "a", began) >= first_grant_s()


def test_hosts_that_start_apart_wait_for_the_last_one_and_a_repetition_changes_nothing(hosts):
    code, output = hosts.up("a", wait="1s")
    assert (code, output["changed"], output["ready"]) == (3, True, False)
    code, output = hosts.up("a")
    assert (code, output["changed"], output["ready"]) == (0, False, False)
    hosts.up("b")
    hosts.waits("b", hosts.address("c"))
    hosts.kill("a")
    hosts.up("c")
    hosts.waits("c", hosts.address("a"))
    assert hosts.up("a", wait="90s")[0] == 0
    hosts.settled("abc")

    before = hosts.pid("b"), hosts.stored("b")
    code, output = hosts.up("b", wait="90s")
    assert (code, output["changed"], output["ready"]) == (0, False, True)
    assert hosts.up("b", "--leave-on-stop", wait="90s")[1]["changed"]
    assert (hosts.pid("b"), hosts.stored("b")) == before

    for name in "abc":
        hosts.kill(name)
    assert all(each["changed"] for each in hosts.up_together("abc"))
    assert cluster_ids(hosts, "abc") == {before[1].store.cluster}


def test_a_silent_seed_prevents_the_founding_although_enough_hosts_answer(hosts):
    hosts.up("c", expect=2)
    hosts.signal("c", signal.SIGSTOP)
    for name in "ab":
        hosts.up(name, expect=2)
    for name in "ab":
        hosts.waits(name, hosts.address("c"))
    hosts.signal("c", signal.SIGCONT)
    hosts.settled("abc")


def test_each_disagreement_between_the_hosts_is_a_reason_to_wait(hosts):
    for name in "ab":
        hosts.up(name, seeds="ab", expect=0)
    hosts.waits("a", "specify the expected number")
    for name in "ab":
        hosts.up(name, seeds="ab", expect=3)
    hosts.waits("a", "only 2 of the 3")

    hosts.up("b", seeds="abc", expect=2)
    hosts.up("a", seeds="ab", expect=2)
    hosts.waits("a", "different seeds")

    hosts.up("b", "--transport", "udp", seeds="ab", expect=2)
    for name in "ab":
        hosts.waits(name, "transport udp")
    hosts.up("b", "--cluster", "other", "--transport", "zmq", seeds="ab", expect=2)
    hosts.waits("a", "cluster name other")

    right, _ = hosts.env["VSYNC_SECRET"], hosts.new_secret()
    hosts.up("b", "--cluster", "vsync", seeds="ab", expect=2)
    for name in "ab":
        hosts.waits(name, "does not accept this join secret")

    hosts.env["VSYNC_SECRET"] = right
    hosts.up("b", seeds="ab", expect=2)
    hosts.settled("ab")


@pytest.mark.parametrize("past", ["wiped", "left"])
def test_a_former_member_neither_founds_a_cluster_nor_lets_others_found_one(hosts, past):
    hosts.found(names="ab", expect=2)
    cluster = cluster_ids(hosts, "a")
    if past == "left":
        hosts("b", "leave", "--yes")
    else:
        hosts.wipe("b", keep_config=True)
    hosts.up("b", seeds="b", expect=1)
    hosts.waits("b", "this host has been a node")
    hosts.up("c", seeds="bc", expect=1)
    hosts.waits("c", f"the host at {hosts.address('b')}:7410 has been a node")
    if past == "left":  # of two voters, a wiped one has taken the quorum with it
        hosts.up("b", seeds="ab", expect=2)
        hosts.settled("abc")
        assert cluster_ids(hosts, "abc") == cluster


@pytest.mark.smoke
def test_a_host_without_expect_joins_and_needs_only_one_seed_that_is_a_member(hosts):
    hosts.found()
    code, output = hosts.up("d", seeds="zb", expect=0, wait="90s")
    assert (code, output["node"]["id"]) == (0, 4)
    hosts.settled("abcd")


@pytest.mark.parametrize(
    ("words", "code"),
    [(["--seeds", "a", "--expect", "0"], 2), ([], 2), (["--seeds", "a", "--remove-after", "1s"], 2),
     (["--seeds", ","], 1), (["--seeds", "a:port"], 1), (["--seeds", "a", "--secret-file", "absent"], 1),
     (["--seeds", "a", "--foreground", "--json"], 2)],
)  # fmt: skip
def test_a_wrong_command_line_writes_nothing(hosts, words, code):
    done = hosts.attempt("a", "up", *words)
    assert (done.returncode, done.stdout, hosts.names) == (code, "", [])


def test_in_the_foreground_the_command_becomes_the_daemon(hosts):
    command = hosts.command("a", "up", "--seeds", hosts.address("a"), "--expect", "1", "--foreground")
    with subprocess.Popen(command, env=hosts.env, cwd=hosts.folder, stderr=subprocess.PIPE, text=True) as process:
        try:
            assert until(lambda: hosts.status("a"), "the node")["pid"] == process.pid
        finally:
            process.terminate()
        assert "cluster_founded" in process.communicate(timeout=90)[1]
    assert process.returncode == 0


def test_in_the_foreground_the_command_refuses_to_run_beside_a_daemon(hosts):
    hosts.up("a")
    pid, wishes = hosts.pid("a"), Wishes.read(hosts.disk("a").path)
    assert "vsync stop" in hosts.refusal("a", "up", "--seeds", hosts.address("b"), "--foreground")
    assert (hosts.pid("a"), Wishes.read(hosts.disk("a").path)) == (pid, wishes)


def test_in_the_foreground_the_command_names_the_log_file_of_an_earlier_run(hosts):
    hosts.up("a")
    hosts("a", "stop")
    command = hosts.command("a", "up", "--seeds", hosts.address("b"), "--foreground")
    with subprocess.Popen(command, env=hosts.env, cwd=hosts.folder, stderr=subprocess.PIPE, text=True) as process:
        try:
            until(lambda: hosts.disk("a").why_waiting(), "the daemon")
        finally:
            process.terminate()
        assert str(hosts.folder / "a" / "vsyncd.log") in process.communicate(timeout=90)[1]


def test_a_lock_survives_a_restart_of_all_hosts(hosts):
    hosts.found()
    with dlm.connect(hosts.url("a")) as locks, locks.lock("job", timeout=90) as held:
        hosts("a", "config", "set", "timing.keep_ms=60s")
        hosts.settled("abc")
        for name in "abc":
            hosts.stop(name)
        hosts.up_together("abc")
        hosts.settled("abc")
        until(lambda: not hosts.status("a")["services"]["dlm"]["parked"])
        assert held.valid
        assert "saved" in [hosts.status(name)["services"]["dlm"]["table_origin"]["code"] for name in "abc"]
