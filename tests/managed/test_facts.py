"""Job records, counters and lockspaces outlast what the manual has operators do."""

import json
import shutil
import signal
from dataclasses import replace

import pytest

import dlm
from dlm.node.facts import QUOTA
from dlm.table.facts import LEAST_BYTES, LINEAGE
from tests.managed.hosts import Hosts
from tests.vsync.backup.files import read_backup

pytestmark = [pytest.mark.live, pytest.mark.long]

WAIT = 60


@pytest.fixture
def hosts():
    with Hosts() as hosts:
        yield hosts


def init(hosts):
    """Without a keep time, the first grant after a crash comes sooner."""
    invitations = hosts.init()
    hosts("a", "config", "set", "timing.keep_ms=0")
    return invitations


def add(url, name="ids"):
    with dlm.connect(url) as locks:
        return locks.counter(name).add(timeout=WAIT)


def runs(url):
    with dlm.connect(url) as locks:
        return locks.once_per("job", 3600, lambda held: None, timeout=WAIT, clock=lambda: 1e9)


def lose_disk(hosts, name):
    hosts.stop(name, signal.SIGKILL)
    shutil.rmtree(hosts.folder / name / "state")


def restore_and_accept(hosts):
    """Until the operator accepts the loss, locks work and facts do not."""
    url = hosts.url("a")
    lose_disk(hosts, "a")
    done = hosts.attempt("a", "restore", "saved", "--yes")
    assert done.returncode == 0, done.stderr
    assert "vsync recover" in done.stderr
    with dlm.connect(url) as locks:
        locks.acquire("ordinary", timeout=WAIT).release()
    for use in (add, runs):
        with pytest.raises(dlm.InvalidRequest) as refused:
            use(url)
        assert refused.value.code == "outdated"
    assert "facts_outdated" in [
        row["code"] for row in json.loads(hosts.attempt("a", "check", "--json").stdout)["findings"]
    ]
    hosts("a", "recover", "--yes")


def test_a_restore_has_the_facts_of_the_backup_once_they_are_accepted(hosts):
    init(hosts)
    url = hosts.url("a")
    with dlm.connect(url) as locks:
        locks.create_space("private", permissions=0o600, lock_delay=1.5)
    assert [add(url), add(url), runs(url)] == [1, 2, True]
    hosts("a", "backup", "saved")
    assert add(url) == 3
    restore_and_accept(hosts)
    assert [add(url), runs(url)] == [3, False]
    with dlm.connect(url) as locks:
        (space,) = (each for each in locks.spaces() if each.name == "private")
    assert (space.permissions, space.lock_delay_ms) == (0o600, 1500)


def test_outdated_facts_do_not_overwrite_an_earlier_backup(hosts):
    init(hosts)
    add(hosts.url("a"))
    hosts("a", "backup", "saved")
    earlier = (hosts.folder / "saved").read_text()
    hosts.stop("a", signal.SIGKILL)
    (hosts.folder / "a/state/facts.db").unlink()
    hosts("a", "start")
    assert "own copy" in hosts.refusal("a", "backup", "saved")
    assert (hosts.folder / "saved").read_text() == earlier
    hosts("a", "backup", "other")


def test_a_backup_of_format_1_does_not_pass_for_a_cluster_without_facts(hosts):
    init(hosts)
    assert add(hosts.url("a")) == 1
    hosts("a", "backup", "saved")
    (hosts.folder / "saved").write_text(replace(read_backup(hosts.folder / "saved"), stores={}).text())
    restore_and_accept(hosts)
    assert add(hosts.url("a")) == 1


def test_a_backup_has_a_full_quota_of_counters(hosts):
    init(hosts)
    add(hosts.url("a"))
    hosts("a", "backup", "saved")
    saved = read_backup(hosts.folder / "saved")
    rows = saved.stores["facts"]
    counter = rows[b"\0ids/counter"]
    rows |= {b"\0%d/counter" % number: counter for number in range(QUOTA // LEAST_BYTES - 2)}
    (hosts.folder / "saved").write_text(saved.text())
    restore_and_accept(hosts)
    hosts("b", "join", hosts.invite("a"))
    hosts("b", "backup", "again")
    again = read_backup(hosts.folder / "again").stores
    assert again["facts"].pop(LINEAGE)  # the record of the restore
    assert again == saved.stores
    assert add(hosts.url("b"), "77777") == 2


def test_replacing_all_disks_in_turn_loses_no_fact(hosts):
    for name, invitation in zip("bc", init(hosts), strict=True):
        hosts(name, "join", invitation)
    assert [add(hosts.url("a")), runs(hosts.url("a"))] == [1, True]
    for name, member in ("ab", "bc", "ca"):
        lose_disk(hosts, name)
        hosts.together(sorted({*"abc"} - {name}))
        hosts(name, "join", hosts.invite(member, "--replace", name))
        assert hosts.status(name)["stores"]["facts"]["has_copy"]
    for name in "abc":
        hosts.stop(name, signal.SIGKILL)
    for name in "bc":
        hosts.start(name)
    hosts("c", "status", "--ready", "--wait", str(WAIT))
    assert [add(hosts.url("c")), runs(hosts.url("c"))] == [2, False]


def test_a_replaced_client_key_keeps_its_facts(hosts):
    def url(key):
        return f"vsync://{hosts.address('a')}?key={hosts.folder}/{key}.key"

    init(hosts)
    hosts("a", "clients", "add", "web", "--user", "54321")
    assert [add(url("web")), runs(url("web"))] == [1, True]
    (listed,) = json.loads(hosts("a", "clients", "ls", "--json"))["clients"]
    hosts("a", "clients", "add", "web-2", "--user", str(listed["uid"]))
    hosts("a", "clients", "revoke", "web")
    assert [add(url("web-2")), runs(url("web-2"))] == [2, False]
    # No key gets a user by default, so a revoked key's name passes nothing on.
    assert hosts.attempt("a", "clients", "add", "web", "-o", "other.key").returncode == 2
    hosts("a", "clients", "add", "web", "--user", "54322", "-o", "other.key")
    for use in (add, runs):
        with pytest.raises(dlm.PermissionDenied):
            use(url("other"))
