"""``vsync metrics`` beside one daemon."""

from __future__ import annotations

import contextlib
import re
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import dlm
import vsync
from dlm.protocol.arguments import MAX_NAME
from tests.live.helpers import start
from tests.monitoring.stage import becomes, exporter, get, samples
from tests.timers import LiveCluster
from vsync import cli
from vsync.client.probe import Probe, Trouble
from vsync.client.readiness import why_not_live, why_not_ready
from vsync.monitoring.metrics import status_reader
from vsync.monitoring.metrics.exporter import MAX_CONNECTIONS
from vsync.service import Service

pytestmark = [pytest.mark.live, pytest.mark.long]
OK = (200, "ok\n")


@pytest.fixture(scope="module")
def cluster():
    with LiveCluster(1) as cluster:
        yield cluster


@pytest.fixture
def port(cluster, monkeypatch):
    monkeypatch.setattr(status_reader, "KEEP_S", 0)
    with exporter(cluster["a"].url) as port:
        becomes(lambda: get(port, "/readyz"), OK)
        yield port


@pytest.mark.smoke
def test_formats_and_paths(port):
    assert get(port, "/metrics", Accept="application/openmetrics-text; version=1.0.0")[1].endswith("# EOF\n")
    assert get(port, "/livez?verbose") == OK
    assert get(port, "/readyz", "HEAD") == (200, "")
    assert get(port, "/")[0] == 404
    assert get(port, "/metrics", "POST")[0] == 501


def test_locks_are_counted_and_users_names_make_no_series(cluster, port):
    before, url = samples(port), cluster["a"].url
    with (
        dlm.connect(url, space="secret", name="secret") as locks,
        vsync.connect(url) as client,
        client.join("secret"),
        client.join("waiting"),
        locks.lock("secret1"),
        locks.lock("secret2"),
    ):
        after = samples(port)
    assert after.keys() == before.keys()
    assert after["dlm_grants_total"] - before["dlm_grants_total"] == after["dlm_locks"] == 2


def test_only_named_jobs_have_a_metric_of_their_last_success(cluster, port):
    def successes(port):
        return {re.search(r'name="(\w+)"', key)[1]: at for key, at in samples(port).items() if "_job_" in key}

    url, started = cluster["a"].url, int(time.time()) - 5
    with dlm.connect(url, space="cron") as locks:
        for name in ("bill", "unnamed"):
            assert locks.once_per(name, 3600, lambda held: None, clock=lambda: started)
        with pytest.raises(ZeroDivisionError):
            locks.once_per("failed", 3600, lambda held: 1 / 0, at_most_once=True)
        with exporter(url, space="cron", jobs=["bill", "failed", "never"]) as watching:
            becomes(lambda: successes(watching), {"bill": started, "failed": 0, "never": 0})
    assert successes(port) == {}


def test_many_scrapes_are_one_request_to_the_daemon(cluster, port, monkeypatch):
    monkeypatch.setattr(status_reader, "KEEP_S", 3600)
    with vsync.connect(cluster["a"].url) as client, ThreadPoolExecutor(8) as pool:
        before = client.status()["io"]["sessions_opened"]
        assert set(pool.map(lambda path: get(port, path)[0], ["/metrics", "/livez", "/readyz"] * 10)) == {200}
        assert client.status()["io"]["sessions_opened"] == before + 1


def test_silent_connections_keep_no_probe_out(port, monkeypatch):
    monkeypatch.setattr("vsync.monitoring.metrics.exporter._Handler.timeout", None)
    with contextlib.ExitStack() as stack:
        silent = [
            stack.enter_context(socket.create_connection(("127.0.0.1", port), 30)) for _ in range(MAX_CONNECTIONS)
        ]
        assert get(port, "/livez") == OK
        assert silent[0].recv(1) == b""


@pytest.mark.parametrize(
    ("change", "why"),
    [
        ({"state": "joining"}, "the node is still receiving the lock table"),
        ({"lease_left_ms": 0}, "the node has no lease"),
        ({"waiting": [{"for": "leaving"}]}, "the node is leaving"),
        ({"waiting": [{"for": "recovery"}, {"for": "fencing"}]}, None),
    ],
)
def test_what_ready_means(change, why):
    locks = {"state": "running", "lease_left_ms": 1, "waiting": [], **change}
    seen = Probe({"view": {"primary": True}, "services": {"dlm": locks}}, None)
    assert (why_not_live(seen), why_not_ready(seen)) == (None, why)


def test_a_node_is_not_ready_until_the_votes_have_settled():
    def why(**autopilot):
        status = {"view": {"primary": True}, "services": {}, "key_store": {"autopilot": autopilot}}
        return why_not_ready(Probe(status, None))

    assert [why(awaits_votes=True), why(awaits_votes=False), why()] == ["the votes are still changing", None, None]


@pytest.mark.parametrize("kind", ["denied", "refused", "no_descriptors", "runtime_full"])
def test_a_daemon_that_does_not_admit_the_exporter_is_not_restarted(kind):
    seen = Probe(None, Trouble(kind, "", "", None))
    assert why_not_live(seen) is None
    assert why_not_ready(seen)


def test_a_node_without_view_facts_and_lock_service(cluster, port, monkeypatch):
    status = cluster.status("a") | {"view": None}
    del status["facts"], status["services"]["dlm"]
    monkeypatch.setattr(status_reader, "probe", lambda *_, **__: Probe(status, None))
    found = samples(port)
    assert (found["vsync_up"], found["vsync_primary"], found["vsync_ready"]) == (1, 0, 0)
    assert not [series for series in found if series.startswith(("dlm_", "vsync_open_fds"))]


@pytest.mark.timing
def test_only_the_rings_thread_hangs():
    class Stuck(Service):
        name, tag = "stuck", 9

        def request(self, session, rid, verb, args, now):
            over.wait()
            self.host.reply(session, rid, {})

    over = threading.Event()
    with contextlib.closing(LiveCluster(1)) as files, exporter(files["a"].url) as port:
        a = files["a"]
        with vsync.Node(config=a.config, socket=a.socket, services=[Stuck()]), vsync.connect(a.url) as client:
            becomes(lambda: get(port, "/readyz"), OK)
            with ThreadPoolExecutor() as pool, contextlib.ExitStack() as at_end:
                at_end.callback(over.set)
                pool.submit(client.channel.call, "stuck", "hang", {})
                becomes(lambda: get(port, "/livez"), (503, "the ring's thread does not reply\n"))
                assert get(port, "/readyz")[0] == 503
                assert samples(port)['vsync_unreachable{reason="no_answer"}'] == 1
            becomes(lambda: get(port, "/livez"), OK)


def test_the_command_listens_on_loopback_and_needs_no_daemon(tmp_path):
    with start("vsync", "metrics", "--url", tmp_path / "none", "--listen", "0") as process:
        try:
            port = int(re.search(r"http://127\.0\.0\.1:(\d+)/metrics", process.stderr.readline())[1])
            assert get(port, "/livez") == (503, "vsyncd is not running\n")
            found = samples(port)
            assert (found["vsync_up"], found["vsync_check_level"]) == (0, 2)
        finally:
            process.terminate()
    assert process.returncode == 0


def test_no_other_command_loads_the_exporter():
    program = "import sys, vsync.cli, vsync.daemon, dlm.cli; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    assert not {"prometheus_client", "vsync.monitoring.metrics"} & set(loaded)


@pytest.mark.parametrize(
    "job", ["", "x" * (MAX_NAME + 1), "ä" * MAX_NAME, "a\udcff"], ids=["empty", "long", "wide", "no text"]
)
def test_a_name_that_no_job_can_have_is_refused(job, capsys):
    assert cli.run(["metrics", "--listen", "0", "--job", job]) == 2
    assert f"1..{MAX_NAME} bytes" in capsys.readouterr().err


@pytest.mark.parametrize("listen", ["", ":1", "65536", "-1", "::1:80", "127.0.0.1", "9" * 30])
def test_what_is_no_address(listen, capsys):
    assert cli.run(["metrics", "--listen", listen]) == 2
    assert "from 0 to 65535" in capsys.readouterr().err


def test_a_port_in_use_and_a_missing_extra_are_one_sentence(cluster, port, capsys, monkeypatch):
    words = ["metrics", "--url", cluster["a"].url, "--listen", str(port)]
    assert cli.run(words) == 1
    monkeypatch.setitem(sys.modules, "prometheus_client", None)
    assert cli.run(words) == 1
    in_use, missing = capsys.readouterr().err.splitlines()
    assert "Address already in use" in in_use
    assert "prometheus_client" in missing
