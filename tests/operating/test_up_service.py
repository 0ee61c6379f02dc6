"""``vsync up`` as a service under a real systemd. The tests share two hosts, and run in this order."""

import json

import pytest

from tests.lab.ring.network_namespaces import missing
from tests.operating.lan import lan
from tests.operating.units import unit
from tests.waiting import until

pytestmark = [pytest.mark.long, pytest.mark.timing, pytest.mark.live]

UP = "VSYNC_SECRET=0123456789abcdef0123456789abcdef vsync up --seeds 10.0.0.1,10.0.0.2 --expect 2 --json"


def up(host, options=""):
    return json.loads(host(f"{UP} {options}"))


@pytest.fixture(scope="module")
def hosts(tmp_path_factory):
    if why := missing():
        pytest.skip(why)
    with lan(tmp_path_factory.mktemp("hosts")) as new_host:
        yield new_host("alpha"), new_host("beta")


@pytest.fixture(scope="module")
def cluster(hosts):
    alpha, beta = hosts
    up(alpha, "--wait 0")
    assert up(beta)["ready"]
    assert up(alpha)["ready"]
    return hosts


def test_a_host_that_waits_for_its_seeds_feeds_the_watchdog_and_survives_reload_and_restart(hosts):
    alpha, _ = hosts
    assert not up(alpha, "--wait 0")["ready"]
    pid, feeds = unit(alpha, "MainPID"), set()

    def has_fed_again():
        feeds.add(int(unit(alpha, "WatchdogTimestampMonotonic")))
        return max(feeds) - min(feeds) > 5_000_000

    until(has_fed_again, "the watchdog")
    alpha("systemctl reload vsyncd")
    assert unit(alpha, "MainPID") == pid
    alpha("systemctl restart vsyncd")
    assert not up(alpha, "--wait 0")["changed"]
    assert alpha("find /var/lib/vsync ! -user vsync") == ""


def test_programs_can_connect_when_a_restart_returns(cluster):
    """Units that are ordered after the service rely on that."""
    cluster[0]("systemctl restart vsyncd; test -S /run/vsync/vsyncd.sock")


def test_enabling_the_service_counts_as_a_change(cluster):
    alpha, _ = cluster
    alpha("systemctl disable vsyncd")
    assert up(alpha)["changed"]
    assert alpha("systemctl is-enabled vsyncd") == "enabled"


def test_only_install_restarts_the_exporter(cluster):
    alpha, _ = cluster
    alpha.write("/etc/systemd/system/vsync-metrics.service", "[Service]\nExecStart=sleep infinity")
    alpha("systemctl daemon-reload; systemctl start vsync-metrics")
    show = "systemctl show --value -p InvocationID vsync-metrics"
    before = alpha(show)
    assert not up(alpha)["changed"]
    assert alpha(show) == before
    alpha("vsync install")
    assert alpha(show) != before


def test_a_host_leaves_and_joins_again(cluster):
    _, beta = cluster
    before = up(beta)["node"]["id"]
    beta("vsync leave --yes")
    assert beta.attempt("systemctl is-enabled vsyncd").stdout.strip() == "disabled"
    assert beta("ls -A /var/lib/vsync") == ""
    assert up(beta)["node"]["id"] > before
    assert beta("find /var/lib/vsync ! -user vsync") == ""
