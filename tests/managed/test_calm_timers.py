"""The preset of calm timers on real daemons: a new cluster starts with it, and a running one switches to it."""

import contextlib
import json
import shlex
import signal
import time

import pytest

import dlm
from tests.managed.seeded import SeededHosts
from tests.transcripts import assert_well_formed
from tests.waiting import until
from vsync.monitoring.health.hosts import VIEW_CHANGE_US

pytestmark = [pytest.mark.live, pytest.mark.long]

CALM = [3000, 6000, 30_000]
DEFAULTS = [1000, 2000, 10_000]


@pytest.fixture
def hosts():
    with SeededHosts() as hosts:
        hosts.timer_options = ()  # each test chooses
        yield hosts


def timers(hosts, name):
    settings = hosts.ask(name, "config", "show")["settings"]
    return [settings[f"timing.{timer}_ms"] for timer in ("token", "lease", "keep")]


def findings(hosts, name):
    reply = json.loads(hosts.attempt(name, "check", "--json", "-t", "30").stdout)
    assert reply["level"] in ("ok", "warning"), reply
    return {row["code"]: row for row in reply["findings"]}


def stall(hosts, name, seconds):
    hosts.signal(name, signal.SIGSTOP)
    time.sleep(seconds)
    hosts.signal(name, signal.SIGCONT)


@contextlib.contextmanager
def no_lock_is_lost(hosts, names):
    """Hold an ordinary and a kept lock at each node."""
    with contextlib.ExitStack() as stack:
        held = []
        for name in names:
            locks = stack.enter_context(contextlib.closing(dlm.connect(hosts.url(name))))
            held += [locks.acquire(f"{name}-{keep}", keep=keep, timeout=90) for keep in (False, True)]
        yield held
        hosts.together(names)
        assert [each.wait_valid(90) for each in held] == [True] * len(held)


@pytest.mark.timing
def test_a_pause_of_two_seconds_costs_no_lock_in_a_new_cluster(hosts):
    hosts.three("--timers", "calm")
    hosts.settled("abc")
    assert timers(hosts, "c") == CALM
    with no_lock_is_lost(hosts, "abc") as held:
        view = hosts.answer("a")["view"]["id"]
        hosts.signal("c", signal.SIGSTOP)
        time.sleep(2)
        were_valid = [each.valid for each in held]
        hosts.signal("c", signal.SIGCONT)
        pauses = hosts.answer("c")["facts"][2]["pauses"]  # a busy machine prolongs the pause
        assert all(were_valid), pauses  # so leaders and dlm run go on
        assert hosts.answer("a")["view"]["id"] == view, pauses
    assert findings(hosts, "a").keys().isdisjoint({"short_stalls", "keep_too_short", "setting_differs"})


@pytest.mark.timing
def test_the_suggested_command_switches_a_running_cluster(hosts):
    hosts.three()
    hosts.settled("abc")
    until(lambda: hosts.answer("c")["facts"][2]["uptime_us"] > VIEW_CHANGE_US, "the end of c's start")
    stall(hosts, "c", 2)
    hosts.together("abc")
    note = until(lambda: findings(hosts, "a").get("short_stalls"), "the suggestion")
    assert note["level"] == "ok"
    report = hosts.attempt("c", "check", "-t", "30")
    prose = report.stdout.partition("VSYNC_URL=")[0]  # a command with a long path is not wrapped
    assert_well_formed(prose, report.returncode)
    assert "--timers calm" in report.stdout

    (step,) = note["steps"]
    _url, _program, *words = shlex.split(step["command"])
    with no_lock_is_lost(hosts, "abc"):
        hosts(step["host"], *words)
    assert timers(hosts, "c") == CALM
    assert findings(hosts, "a").keys().isdisjoint({"short_stalls", "keep_too_short", "setting_differs"})


@pytest.mark.timing
def test_a_crash_is_no_reason_for_calm_timers(hosts):
    hosts.three()
    hosts.settled("abc")
    hosts.kill("c")
    hosts.start("c")
    hosts.together("abc")
    found = findings(hosts, "a")
    assert "dropped_out" in found
    assert "c stalled" not in found.get("short_stalls", {}).get("cause", "")  # a busy machine may stall another


def test_up_founds_a_cluster_with_calm_timers_and_a_later_host_needs_no_option(hosts):
    began = time.monotonic()
    hosts.up("a", seeds="ab", expect=2)  # it waits, and its configuration is replaced
    hosts.found("--timers", "calm", names="ab", expect=2)
    hosts.up("c", seeds="ab", expect=0, wait="90s")
    hosts.settled("abc")
    assert timers(hosts, "c") == CALM
    assert hosts.ask("a", "config", "diff")["differ"] == []
    assert not hosts.up("a", "--timers", "calm", seeds="ab", expect=2)[1]["changed"]
    with dlm.connect(hosts.url("a")) as locks, locks.lock("first", timeout=90):
        assert time.monotonic() - began >= 36  # a lost cluster with these timers may still have kept locks


@pytest.mark.timing
def test_init_and_up_do_not_change_the_timers_of_an_existing_cluster(hosts):
    hosts.init()
    for words in (["init"], ["up", "--seeds", hosts.address("a")]):
        done = hosts.attempt("a", *words, "--timers", "calm")
        assert (done.returncode, "vsync config set --timers calm" in done.stderr) == (0, True), done
    assert timers(hosts, "a") == DEFAULTS
