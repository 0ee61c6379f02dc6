"""``dlm ctdb-mutex`` as CTDB starts it, on real daemons. tests/frameworks/test_ctdb.py has the real CTDB."""

import select
import subprocess
import sys
from contextlib import closing

import pytest

import dlm
from dlm.cli import main
from tests.lab.ring.remote_access import RemoteAccess
from tests.timers import LiveCluster
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long]

PATIENCE_S = 90
#: A parent that ends when its input does.
PARENT = ("sh", "-c", '"$@" & read line', "sh")


@pytest.fixture(scope="module")
def cluster():
    with LiveCluster(3) as cluster:
        yield cluster


@pytest.fixture
def locks(cluster):
    cluster.wait_view(cluster.names)
    with closing(dlm.connect(cluster["c"].url, patience=PATIENCE_S)) as locks:
        locks.acquire("ready", timeout=PATIENCE_S).release()
        yield locks


@pytest.fixture
def start(cluster, locks, name):
    """Start a helper at node a. Return its process and its answer."""
    started = []

    def start(*options, parent=()):
        command = [*parent, sys.executable, "-m", "dlm", "ctdb-mutex", name, "--url", cluster["a"].url, *options]
        helper = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        started.append(helper)
        assert select.select([helper.stdout], [], [], PATIENCE_S)[0]
        return helper, helper.stdout.read(1)

    yield start
    for helper in started:
        with helper:
            helper.kill()


def last_words(helper):
    assert helper.wait(PATIENCE_S) == 1
    assert helper.stdout.read() == b""
    return helper.stderr.read().decode()


def test_one_helper_holds_until_sigterm_and_contention_is_silent(start, locks, name):
    (first, held), (second, refused) = start(), start()
    assert (held, refused, last_words(second)) == (b"0", b"1", "")
    assert start("--space", "other")[1] == b"0"
    first.terminate()
    locks.acquire(name, timeout=PATIENCE_S)
    assert first.communicate(timeout=PATIENCE_S) == (b"", b"")


@pytest.mark.parametrize("gone", ["parent", "reader"])
def test_it_releases_when_ctdb_has_gone(gone, start, locks, name):
    process, answer = start(parent=PARENT if gone == "parent" else ())
    assert answer == b"0"
    (process.stdin if gone == "parent" else process.stdout).close()
    locks.acquire(name, timeout=PATIENCE_S)
    assert process.stderr.read() == b""


def test_a_break_ends_the_helper(start, locks, name):
    helper, answer = start()
    assert answer == b"0"
    assert locks.break_lock(name)
    assert "is lost (broken)" in last_words(helper)


def test_it_holds_across_a_planned_restart_and_ends_with_its_lease(start, cluster, locks, name):
    helper, answer = start()
    (before,) = locks.show(name, fresh=True).holders
    assert (answer, before.kept) == (b"0", False)
    cluster.leave("a")
    cluster.restart("a")
    until(lambda: not (now := locks.show(name).holders[0]).kept and now.fence == before.fence, "the resumed lock")
    assert helper.poll() is None
    cluster.stop("a")
    try:
        assert "is lost (lease)" in last_words(helper)
        late, answer = start()
        assert answer == b"1"
        assert last_words(late).startswith("dlm ctdb-mutex: ")
    finally:
        cluster.cont("a")


@pytest.mark.parametrize("space", ["default", "missing"])
def test_no_quorum_is_contention_with_a_cause(space, start):
    with LiveCluster(2) as two:
        two.kill("b")
        until(lambda: not (two.status("a")["view"] or {"primary": True})["primary"], "the loss of the quorum")
        helper, answer = start("--url", two["a"].url, "--space", space)
        assert answer == b"1"
        assert "not in a primary view" in last_words(helper)


def test_sigterm_leaves_no_parked_lock_of_a_remote_helper(start, name):
    remote = RemoteAccess(far := LiveCluster(2))
    with far, dlm.connect(far["b"].url) as locks:
        locks.acquire("ready", timeout=PATIENCE_S).release()
        helper, answer = start("--url", f"vsync://127.0.0.1:{remote.ports['a']}?key={remote.key}")
        assert answer == b"0"
        until(lambda: locks.show(name).holders[0].kept, "a kept lock")
        helper.terminate()
        assert helper.wait(PATIENCE_S) == 0

        def free():
            holders = info.holders if (info := locks.show(name)) else ()
            assert not [each for each in holders if each.parked]
            return not holders

        until(free, "the release")


def test_no_daemon_is_contention_with_a_cause(tmp_path, capfd):
    assert main(["ctdb-mutex", "x", "--url", str(tmp_path / "none.sock")]) == 1
    answer, cause = capfd.readouterr()
    assert (answer, cause.count("\n")) == ("1", 1)
    assert "none.sock" in cause


def test_a_wrong_name_is_an_error(cluster, capfd):
    assert main(["ctdb-mutex", "x" * 10_000, "--url", cluster["a"].url]) == 1
    answer, cause = capfd.readouterr()
    assert answer == "3"
    assert "name" in cause


def test_an_orphan_takes_no_lock(tmp_path, monkeypatch, capfd):
    monkeypatch.setattr("os.getppid", lambda: 1)
    assert main(["ctdb-mutex", "x", "--url", str(tmp_path / "none.sock")]) == 1
    assert capfd.readouterr().out == "3"


def test_it_starts_without_the_other_commands():
    code = "import sys, dlm.cli; dlm.cli.main(['ctdb-mutex', '-h']); print(*sys.modules)"
    modules = subprocess.check_output([sys.executable, "-c", code], text=True).splitlines()[-1].split()
    assert "dlm.cli.ctdb_mutex" in modules
    assert not {"dlm.cli.commands", "rich"} & {*modules}
