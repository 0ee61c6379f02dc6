"""``dlm run --once-per`` on real daemons with the settings of ``vsync init``."""

import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from random import Random

import pytest

from dlm.testing.clusters import DaemonCluster
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timing, pytest.mark.timeout(600)]

PERIOD_S = 60
SKEW_S = 59  #: just below the documented bound of one period
BEGIN = 1_893_456_000  #: 2030-01-01 00:00 UTC


class Host:
    def __init__(self, stack, url):
        self._url, command = url, [sys.executable, "-m", "tests.live.cron_host"]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        self._cron = stack.enter_context(subprocess.Popen(command, text=True, **pipes))

    def start(self, period, *arguments):
        """Fire exactly at the boundary of a period, by this host's clock."""
        line = json.dumps([BEGIN + period * PERIOD_S, ["-u", self._url, "--once-per", "1m", *arguments]])
        print(line, file=self._cron.stdin, flush=True)

    def result(self):
        output = ""
        for line in self._cron.stdout:
            if line.strip().isdecimal():
                return int(line), output
            output += line
        raise AssertionError(output)

    def run(self, period, *arguments):
        self.start(period, *arguments)
        return self.result()


@pytest.fixture(scope="module")
def cluster():
    with DaemonCluster() as started:
        yield started


@pytest.fixture(scope="module")
def hosts(cluster):
    with ExitStack() as stack:
        yield [Host(stack, cluster.url(node)) for node in cluster.nodes]


def command(*words):
    return subprocess.run([sys.executable, "-m", *words], capture_output=True, text=True, timeout=120)


def restart(cluster, nodes):
    for node in nodes:
        cluster.stop(node)
        cluster.restart(node)
        cluster.settle()


@pytest.mark.timeout(1800)  # each run and each restart has its own deadline
def test_three_hosts_run_a_job_exactly_once_in_each_of_100_periods(cluster, hosts, tmp_path):
    """Starts are played in the order of true time. Those less than a third of a period apart race each other."""
    log, rng, running, restarts = tmp_path / "log", Random(1), {}, []
    starts = [(n * PERIOD_S + rng.choice([0, 1, 30, SKEW_S]), n, host) for n in range(100) for host in range(3)]
    with ThreadPoolExecutor(1) as operator:
        for count, (now, period, host) in enumerate(sorted(starts)):
            for each, (since, its_period) in list(running.items()):
                if each == host or its_period < period or now - since > PERIOD_S / 3:
                    assert hosts[each].result() == (0, "")
                    del running[each]
            hosts[host].start(period, "--wait", "2m", "report", "-c", f"echo {period} >> {log}")
            running[host] = now, period
            if count % 45 == 10:
                until(lambda: all(each.done() for each in restarts), "the previous restart", 120)
                restarts.append(operator.submit(restart, cluster, "abc"[len(restarts) % 3]))
        assert {hosts[each].result() for each in running} == {(0, "")}
    assert [each.result() for each in restarts] == [None] * 7
    assert log.read_text().split() == [str(period) for period in range(100)]

    restart(cluster, "abc")  # with no client connected
    assert [host.run(99, "report", "echo", "again") for host in hosts] == [(0, "")] * 3
    with cluster.connect() as locks:
        until(lambda: [each.pinned for each in locks.holders("report")] == [True], "only the pin")
    findings = json.loads(command("vsync", "check", "--json").stdout)["findings"]
    assert not [each for each in findings if each["check"] == "locks" and each["level"] != "ok"]


def test_only_exit_code_0_completes_a_period(hosts):
    a, b, c = hosts
    assert a.run(0, "fails", "-c", "exit 3") == (3, "")
    assert a.run(0, "fails", "-c", "kill -9 $$") == (137, "")
    assert b.run(0, "fails", "/no/such/program")[0] == 127
    assert c.run(0, "--kill-after", "1s", "fails", "echo", "ran") == (0, "ran\n")
    assert a.run(0, "-E", "9", "fails", "echo", "ran") == (0, "")
    assert (
        "skipped: 'fails' already ran 2030-01-01T00:00:00.000000Z at node c" in a.run(0, "-v", "fails", "true")[1]
    )
    assert a.run(0, "--space", "other", "fails", "echo", "ran") == (0, "ran\n")
    assert a.run(0.5, "--period-offset", "30s", "fails", "echo", "ran") == (0, "ran\n")


def test_while_the_job_runs_elsewhere_a_host_waits_or_skips_silently(cluster, hosts):
    a, b, _ = hosts
    assert a.run(-1, "slow", "true") == (0, "")  # only a pinned name can have a run in progress
    with cluster.connect("c") as locks, locks.lock("slow"):
        b.start(0, "slow", "echo", "ran")
        for option in (["-n"], ["--wait", "500ms"]):
            assert a.run(0, *option, "slow", "echo", "ran") == (0, "")
        code, output = a.run(0, "-n", "-E", "9", "slow", "true")
        assert (code, "is not free" in output) == (9, True)
    assert b.result() == (0, "ran\n")


def test_a_run_that_outlasts_its_period_is_reported(cluster, hosts):
    with cluster.connect("c") as locks, locks.lock("hung"):
        code, output = hosts[0].run(0, "--once-per", "500ms", "hung", "echo", "ran")
    assert (code, "outlasted its period" in output) == (75, True)


def test_the_command_deletes_a_counter(cluster):
    with cluster.connect() as locks:
        assert locks.counter("pages").add(5) == 5
        assert [command("dlm", "delete-counter", "pages").returncode for _ in range(2)] == [0, 1]
        assert locks.counter("pages").add() == 1


def test_at_most_once_repeats_only_a_command_that_could_not_start(hosts):
    a, b, c = hosts
    assert a.run(0, "--at-most-once", "mail", "/no/such/program")[0] == 127
    assert b.run(0, "--at-most-once", "mail", "-c", "exit 3") == (3, "")
    code, output = c.run(0, "--at-most-once", "mail", "-c", "exit 4")
    assert (code, "(unfinished) at node b" in output) == (0, True)
    assert [host.run(1, "--at-most-once", "mail", "echo", "ran") for host in (a, b)] == [(0, "ran\n"), (0, "")]


def test_an_operator_sees_and_resets_a_record_from_the_future(hosts):
    a, b, _ = hosts
    assert b.run(24 * 60, "early", "true") == (0, "")
    code, output = a.run(0, "early", "true")
    assert (code, "dlm reset-once" in output) == (125, True)
    shown = command("dlm", "show", "early").stdout
    assert "ran 2030-01-02T00:00:00.000000Z at node b" in shown
    assert "periodic job early:" in shown
    assert [command("dlm", "reset-once", "early").returncode for _ in range(2)] == [0, 1]
    assert a.run(0, "early", "echo", "ran") == (0, "ran\n")


def test_the_record_outlives_the_removal_of_the_host_that_ran_the_job(cluster, hosts):
    """This test comes last, because the others need all three nodes."""
    assert hosts[2].run(0, "removed", "true") == (0, "")
    cluster.stop("c")
    cluster.settle()
    removal = command("vsync", "nodes", "remove", "c", "--yes")
    assert removal.returncode == 0, removal.stderr
    assert hosts[0].run(0, "removed", "echo", "again") == (0, "")
