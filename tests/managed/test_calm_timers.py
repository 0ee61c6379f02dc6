"""The preset of calm timers on real daemons."""

import json
import time

import pytest

import dlm
from tests.managed.seeded import SeededHosts

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timing]

CALM = [3000, 5000, 25_000]
DEFAULTS = [1000, 2000, 10_000]


@pytest.fixture
def hosts():
    with SeededHosts() as hosts:
        yield hosts


def timers(hosts, name):
    settings = hosts.ask(name, "config", "show")["settings"]
    return [settings[f"timing.{timer}_ms"] for timer in ("token", "lease", "keep")]


def findings(hosts, name):
    reply = json.loads(hosts.attempt(name, "check", "--json", "-t", "30").stdout)
    assert reply["level"] in ("ok", "warning"), reply
    return {row["code"]: row for row in reply["findings"]}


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
        assert time.monotonic() - began >= 30  # a lost cluster with these timers may still have kept locks


def test_init_and_up_do_not_change_the_timers_of_an_existing_cluster(hosts):
    hosts.init()
    for words in (["init"], ["up", "--seeds", hosts.address("a")]):
        done = hosts.attempt("a", *words, "--timers", "calm")
        assert (done.returncode, "vsync config set --timers calm" in done.stderr) == (0, True), done
    assert timers(hosts, "a") == DEFAULTS
