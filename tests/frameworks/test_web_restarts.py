"""FastAPI and Django count under locks through a rolling restart.

Each of three hosts has a daemon and a server for each framework. A variant is one way to take a lock, with local or
with remote clients. All variants run simultaneously, each with its own counter and with callers on every host.
"""

import contextlib
import math
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.dlm.client.session.restarts.site import KEEP_MS, Site
from tests.effort import effort
from tests.frameworks.apps.pauses import is_paused, request_pause, resume
from tests.frameworks.pages import ROOT, lines, needs
from tests.frameworks.web_requests import post
from tests.timers import LiveCluster
from tests.waiting import until
from vsync.testing.local_cluster import free_ports
from vsync.types.settings import Settings

pytestmark = [pytest.mark.long, pytest.mark.live, pytest.mark.alone, pytest.mark.timeout(900)]

INCREMENTS = effort(300, 1000)
CALLERS_PER_HOST = 3
NODES = "abc"
STYLES = {
    "fastapi": ["def-handler", "def-dependency", "reentrant-dependency", "async-handler", "async-dependency"],
    "django": ["sync-view", "async-view"],
}
UVICORN = "uvicorn --host 127.0.0.1 --port {port} --no-access-log "
GUNICORN = "CONN_MAX_AGE=600 gunicorn --bind 127.0.0.1:{port} --threads 12 "
#: Under gunicorn each async view has its own event loop. Under uvicorn each sync view has its own thread.
SERVERS = {
    **{("fastapi", node): UVICORN + "tests.frameworks.apps.fastapi_counter:app" for node in NODES},
    ("django", "a"): GUNICORN + "tests.frameworks.apps.django_counter:wsgi",
    ("django", "b"): GUNICORN + "tests.frameworks.apps.django_counter:wsgi",
    ("django", "c"): UVICORN + "tests.frameworks.apps.django_counter:asgi",
}


class Variant:
    def __init__(self, framework, style, client):
        self.framework = framework
        self.name = f"{style}-{client}"
        self.path = f"/{style}/{client}/{self.name}"
        self.numbers = {node: [] for node in NODES}  #: the responses of each host

    @property
    def count(self):
        return sum(map(len, self.numbers.values()))


class Traffic:
    """Callers that send one request after another while their variant is below the goal."""

    def __init__(self, variants, ports):
        self._variants = variants
        self._goal = 0  # None stops the callers
        self._changed = threading.Condition()
        callers = [
            (each, node, ports[each.framework, node]) for each in variants for node in NODES * CALLERS_PER_HOST
        ]
        for caller in dict.fromkeys(callers):  # first requests import modules, which is too slow simultaneously
            self._request(*caller)
        self._pool = ThreadPoolExecutor(len(callers))
        self._callers = [self._pool.submit(self._call, *caller) for caller in callers]

    def _call(self, variant, node, port):
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._goal is None or variant.count < self._goal)
            if self._goal is None:
                return
            self._request(variant, node, port)

    def _request(self, variant, node, port):
        status, body = post(port, variant.path)
        assert status == 200, f"{variant.name} on {node}: {body}"
        variant.numbers[node].append(body)

    def _set_goal(self, goal):
        with self._changed:
            self._goal = goal
            self._changed.notify_all()

    def wait_for_each(self, condition, what):
        def reached():
            for caller in self._callers:
                if caller.done():
                    caller.result()
            return all(map(condition, self._variants))

        until(reached, what, seconds=300)  # a single request that hangs times out earlier

    def count_to(self, goal):
        self._set_goal(goal)
        self.wait_for_each(lambda each: each.count >= goal, f"{goal} increments")

    @contextlib.contextmanager
    def uninterrupted(self, node):
        """No caller rests during the block, and the host serves each variant just before and just after it."""
        self._set_goal(math.inf)
        self._wait_for_progress(node)
        yield
        self._wait_for_progress(node)

    def _wait_for_progress(self, node):
        begun = {each: len(each.numbers[node]) + CALLERS_PER_HOST for each in self._variants}
        self.wait_for_each(lambda each: len(each.numbers[node]) > begun[each], f"new requests on {node}")

    def finish(self):
        self.close()
        for caller in self._callers:
            caller.result()

    def close(self):
        self._set_goal(None)
        self._pool.shutdown(wait=False)


class PrioritizedCluster(LiveCluster):
    """As root, its daemons get the priority of the systemd unit. A hundred busy threads could starve them."""

    def _command(self, node):
        return ["nice", "-n", "-10", *super()._command(node)]


@pytest.fixture(scope="module")
def site():
    needs("django", "psycopg", "fastapi", "gunicorn", "uvicorn")
    # On a busy machine, a daemon may need longer to start under this traffic than ``vsync init`` allows.
    site = Site(cluster_class=PrioritizedCluster, keep_ms=effort(KEEP_MS, Settings().timing.keep / 1000))
    with site.cluster:
        yield site
        for node in site.cluster.nodes:
            print(f"-- daemon {node.name}", *lines(node.log)[-40:], sep="\n")


@pytest.fixture(scope="module")
def cluster(site):
    return site.cluster


def start_server(site, programs, framework, node, port):
    remote_url = site.url(node, *NODES.replace(node, ""))
    urls = [f"LOCAL_URL={site.cluster[node].url}", f"REMOTE_URL={remote_url}"]
    command = SERVERS[framework, node].format(port=port).split()
    return programs.start("env", f"PYTHONPATH={ROOT}", f"NODE={node}", *urls, *command)


def restart_under_holders(site, traffic, variants, node):
    """Restart a daemon while a request of each variant on its host is between its read and its write."""
    for each in variants:
        request_pause(f"{node}-{each.name}")
    traffic.wait_for_each(lambda each: is_paused(f"{node}-{each.name}"), "a holder of each lock")
    site.restart(node)
    for each in variants:
        resume(f"{node}-{each.name}")


def test_concurrent_increments_through_a_rolling_restart_lose_no_update(site, database, programs):
    variants = [
        Variant(framework, style, client)
        for framework, styles in STYLES.items()
        for style in styles
        for client in ("local", "remote")
    ]
    database.execute("ALTER DATABASE bank SET synchronous_commit = off")
    database.execute("CREATE TABLE counters (name text PRIMARY KEY, number integer)")
    for each in variants:
        if each.framework == "django":
            database.execute("INSERT INTO counters VALUES (%s, 0)", [each.name])
        else:
            Path(each.name).write_text("0")
    ports = dict(zip(SERVERS, free_ports(len(SERVERS)), strict=True))
    servers = [start_server(site, programs, *place, port) for place, port in ports.items()]
    until(lambda: all(post(port, "/") for port in ports.values()), "the servers")

    with contextlib.closing(Traffic(variants, ports)) as traffic:
        for turn, node in enumerate(NODES, 1):
            traffic.count_to(turn * INCREMENTS // 5)
            with traffic.uninterrupted(node):
                if node == "b":
                    restart_under_holders(site, traffic, variants, node)
                else:
                    site.restart(node)
        traffic.count_to(INCREMENTS)
        traffic.finish()

    rows = dict(database.execute("SELECT name, number FROM counters").fetchall())
    for each in variants:
        stored = rows[each.name] if each.framework == "django" else int(Path(each.name).read_text())
        responses = sorted(number for numbers in each.numbers.values() for number in numbers)
        print(each.name, stored)
        assert responses == list(range(1, stored + 1)), each.name
    for server in servers:  # a dependency is left after the response, so its errors appear only in the log
        assert "Traceback" not in server.log.read_text()
    for node in site.cluster.nodes:  # a kept lock that nobody releases only delays the requests
        assert [line for line in lines(node.log) if "locks_lost" in line] == []
