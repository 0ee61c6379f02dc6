"""``dlm bench`` and ``vsync bench`` measure what they say, where they are told to, and leave nothing behind."""

import json
import signal
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

import dlm
import vsync
from dlm.cli import bench as lock_bench
from dlm.cli import main as dlm_main
from tests.lab.ring.remote_access import RemoteAccess
from tests.live.helpers import counters, status, until
from tests.live.strangers import as_nobody
from tests.timers import LiveCluster
from vsync.cli import run as vsync_main
from vsync.testing import benchmark
from vsync.testing.local_cluster import die_with_parent

pytestmark = [pytest.mark.live, pytest.mark.long]

MAINS = {"dlm": dlm_main, "vsync": vsync_main}
CASES = ["on the master", "off the master"]
both = pytest.mark.parametrize("program", MAINS)


@pytest.fixture(scope="module")
def users():
    """A user's cluster, and the local and the remote URL of its node a."""
    cluster = LiveCluster()
    access = RemoteAccess(cluster)
    with cluster:
        yield cluster, {"local": cluster["a"].url, "remote": access.url("a")}


@pytest.fixture
def temporary(tmp_path_factory, monkeypatch):
    """The directory for temporary files of the commands. Its path is short enough for sockets."""
    folder = tmp_path_factory.mktemp("t")
    monkeypatch.setenv("TMPDIR", str(folder))
    monkeypatch.setattr("tempfile.tempdir", str(folder))
    return folder


def results(capsys, program, *options):
    code = MAINS[program](["bench", "--seconds", "50ms", "--json", *options])
    shown = capsys.readouterr()
    assert code == 0, shown.err
    answer = json.loads(shown.out)
    assert (answer["v"], answer["temporary_nodes"]) == (2, "--url" not in options)
    assert all(row["operations"] > 0 and row["per_second"] > 0 for row in answer["results"])
    return answer["results"]


def failure(capsys, program, url):
    code = MAINS[program](["bench", "--seconds", "50ms", "--url", url])
    shown = capsys.readouterr()
    assert not shown.out
    return code, shown.err


@contextmanager
def running(program, *options):
    command = [sys.executable, "-m", program, "bench", "--seconds", "10m", *options]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True, preexec_fn=die_with_parent()) as process:
        try:
            yield process
        finally:
            process.kill()


def locks(cluster, name="a"):
    return status(cluster, name)["services"]["dlm"]


def work_done(cluster, program):
    return locks(cluster)["grants"] if program == "dlm" else counters(cluster, "a")["messages_tx"]


def wait_for_load(cluster, program, before):
    until(lambda: work_done(cluster, program) > before + 2 * benchmark.WARM_UP, "the load")


def is_clean(cluster):
    """Names without locks have a test of their own."""
    for node in cluster.nodes:
        with vsync.connect(node.url) as client:
            answer, groups = client.status(), client.groups()
        table = answer["services"]["dlm"]
        found = [table[key] for key in ("handles", "kept", "parked", "waiters", "spaces")]
        if groups or found != [0, 0, 0, 0, 1] or answer["io"]["sessions"] != 1:
            return False
    return True


def daemons_in(folder):
    def uses_it(file):
        try:
            return str(folder).encode() in file.read_bytes()
        except OSError:
            return False

    return [file.parent.name for file in Path("/proc").glob("[0-9]*/cmdline") if uses_it(file)]


@pytest.mark.timing
@pytest.mark.parametrize(
    ("program", "key", "expected"),
    [
        ("dlm", "case", [(nodes, case) for nodes in (2, 3) for case in CASES]),
        ("vsync", "order", [(3, "agreed"), (3, "safe"), (3, "agreed")]),
    ],
    ids=MAINS,
)
def test_own_nodes_are_measured_despite_vsync_url(capsys, monkeypatch, temporary, program, key, expected):
    with LiveCluster(1) as cluster:
        before = status(cluster, "a")["io"]["sessions_opened"]
        monkeypatch.setenv("VSYNC_URL", cluster["a"].url)
        assert [(row["nodes"], row[key]) for row in results(capsys, program)] == expected
        for empty in ("", " "):
            code, error = failure(capsys, program, empty)
            assert (code, "--url" in error) == (2, True)
        assert status(cluster, "a")["io"]["sessions_opened"] == before + 1  # this question
    assert not [*temporary.glob("*/*.sock"), *daemons_in(temporary)]


@pytest.mark.parametrize("way", ["two nodes", "local", "remote"])
def test_the_counters_of_the_node_confirm_the_rows(users, monkeypatch, way):
    def measure(step, seconds):
        before = locks(cluster)
        figures = real(step, seconds)
        after = locks(cluster)
        counted.append([after[key] - before[key] for key in ("grants", "sent")])
        return figures

    (cluster, urls), real, counted = users, benchmark.measure, []
    monkeypatch.setattr(benchmark, "measure", measure)
    other = cluster["b"].url if way == "two nodes" else None
    on, off = lock_bench.measure_cluster(urls.get(way, urls["local"]), other, 0.5)
    assert [on["case"], off["case"]] == CASES
    for row, (grants, _) in zip((on, off), counted, strict=True):
        assert row["operations"] < grants <= row["operations"] + benchmark.WARM_UP  # none came from a cache
    assert counted[0][1] < counted[0][0] / 5
    assert counted[1][1] >= 2 * counted[1][0] - 1  # the last release may still be on its way


def test_a_row_whose_name_has_the_wrong_state_is_refused(users):
    url = users[1]["local"]
    with pytest.raises(dlm.DLMError, match="off the master is not valid"):
        lock_bench.measure_cluster(url, url, 0.2)


def test_every_counted_message_was_sent_to_the_ring(users, capsys):
    cluster, urls = users
    before = status(cluster, "b")["io"]["bytes_received"]
    agreed, safe, many = rows = results(capsys, "vsync", "--url", urls["local"], "--size", "64000")
    sent = sum(row["operations"] * row["size"] for row in rows)
    until(lambda: status(cluster, "b")["io"]["bytes_received"] - before > sent, "the messages at another node")
    assert all(0 < row["p50_us"] <= row["p99_us"] for row in (agreed, safe))
    assert (many["in_flight"], many["p50_us"]) == (8, None)


@both
@pytest.mark.parametrize("way", ["local", "remote"])
def test_a_users_cluster_is_left_as_it_was(users, capsys, program, way):
    cluster, urls = users
    before = locks(cluster)["names"]
    assert {row["nodes"] for row in results(capsys, program, "--url", urls[way])} == {3}
    assert locks(cluster)["names"] <= before + (program == "dlm")
    until(lambda: is_clean(cluster), "a clean cluster")


@both
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL], ids=lambda each: each.name)
def test_a_signal_leaves_nothing_in_a_users_cluster(users, capsys, program, number):
    cluster, urls = users
    before = work_done(cluster, program)
    with running(program, "--url", urls["local"]) as process:
        wait_for_load(cluster, program, before)
        results(capsys, program, "--url", urls["local"])  # two runs do not collide
        process.send_signal(number)
        assert not process.communicate()[1].strip()
    assert process.returncode == (-number if number == signal.SIGKILL else 128 + number)
    until(lambda: is_clean(cluster), "a clean cluster")


@pytest.mark.parametrize("way", ["local", "remote"])
def test_the_kept_lock_of_a_killed_run_disappears(users, way):
    cluster, urls = users
    with running("dlm", "--url", urls[way], "--seconds", "1"):
        until(lambda: locks(cluster)["kept"], "the kept lock")
    until(lambda: is_clean(cluster), "a clean cluster")


def test_the_name_leaves_the_table_after_a_run_and_after_ctrl_c(cluster, capsys):
    results(capsys, "dlm", "--url", cluster["a"].url)
    with running("dlm", "--url", cluster["a"].url, "--seconds", "2") as process:
        until(lambda: locks(cluster)["kept"], "the kept lock")
        process.send_signal(signal.SIGINT)
        assert not process.communicate()[1].strip()
    assert process.returncode == 130
    until(lambda: not any(locks(cluster, name)["names"] for name in cluster.names), "an empty table", 40)


@pytest.mark.parametrize(("program", "number"), [("dlm", signal.SIGINT), ("vsync", signal.SIGTERM)])
def test_signals_end_the_own_nodes(temporary, program, number):
    with running(program) as process:
        until(lambda: [*temporary.glob("*/b.sock")] and daemons_in(temporary), "the nodes")
        process.send_signal(number)
        process.send_signal(number)
        assert "Traceback" not in process.communicate()[1]
    assert process.returncode == 128 + number
    assert not [*temporary.iterdir(), *daemons_in(temporary)]


@both
def test_nodes_that_cannot_start_are_an_error(capsys, monkeypatch, temporary, program):
    too_long = temporary / ("x" * 120)
    too_long.mkdir()
    monkeypatch.setattr("tempfile.tempdir", str(too_long))
    assert MAINS[program](["bench"]) == 1
    assert "has ended on its own" in capsys.readouterr().err
    assert not [*too_long.iterdir(), *daemons_in(temporary)]


def test_without_a_keep_time_the_table_says_what_is_missing(capsys):
    with LiveCluster(1, timing={"keep_ms": 0}) as cluster:
        assert dlm_main(["bench", "--seconds", "50ms", "--url", cluster["a"].url]) == 0
    titles, row, *notes = capsys.readouterr().out.splitlines()
    assert titles.split()[:3] == ["NODES", "CASE", "LOCKS/S"]
    assert row.split()[:4] == ["1", "on", "the", "master"]
    assert notes == [lock_bench.LEGEND, lock_bench.NOT_KEPT]


@both
def test_a_lost_quorum_and_a_dead_daemon_have_their_exit_codes(cluster, capsys, program):
    url, reason = cluster["a"].url, "in a primary view" if program == "dlm" else "no quorum"
    with running(program, "--url", url) as process:
        wait_for_load(cluster, program, work_done(cluster, program))
        cluster.leave_together(["b", "c"])
        assert reason in process.communicate()[1]
    assert process.returncode == 3
    code, error = failure(capsys, program, url)
    assert (code, reason in error) == (3, True)
    cluster.kill("a")
    code, error = failure(capsys, program, url)
    assert (code, str(cluster["a"].socket) in error) == (4, True)


@both
@pytest.mark.parametrize("fault", ["kill", "stop"])
def test_a_daemon_that_fails_during_a_run_is_an_error(program, fault):
    with LiveCluster(1) as cluster, running(program, "--url", cluster["a"].url) as process:
        wait_for_load(cluster, program, work_done(cluster, program))
        getattr(cluster, fault)("a")
        (line,) = process.communicate()[1].splitlines()
    assert (process.returncode, line.startswith(f"{program}: ")) == (4, True)


@both
def test_a_socket_that_the_user_may_not_open_is_an_error(users, capsys, program):
    url = users[1]["local"]
    results(capsys, program, "--url", url)  # imports what another user may be unable to read
    with as_nobody():
        code, error = failure(capsys, program, url)
    assert (code, "is not accessible to this user" in error) == (4, True), error


@both
def test_a_key_of_another_cluster_is_an_error(users, capsys, program):
    stranger = LiveCluster(1)
    try:
        address = users[1]["remote"].partition("?")[0]
        code, error = failure(capsys, program, f"{address}?key={RemoteAccess(stranger).key}")
    finally:
        stranger.close()
    assert (code, "key" in error) == (4, True)
