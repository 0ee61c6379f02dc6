"""The HTTP server of ``vsync metrics``, and what it collects for each scrape."""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from typing import Any, TypeVar

from prometheus_client import CollectorRegistry, core
from prometheus_client.exposition import choose_encoder
from prometheus_client.registry import Collector

from vsync.client.probe import Probe
from vsync.client.readiness import TROUBLES, why_not_live, why_not_ready
from vsync.ipc.bounded_server import BoundedServer
from vsync.monitoring.extension import Scrape, load_extension
from vsync.monitoring.health import CHECKS, Finding, Level, findings, level, unreachable
from vsync.monitoring.metrics.metric import NODE, Metric, one_of
from vsync.monitoring.metrics.status_reader import Reader

MAX_CONNECTIONS = 64
PROBES = {"/livez": why_not_live, "/readyz": why_not_ready}


class Exporter(BoundedServer):
    """Serves the metrics and probes of the daemon at ``url``. Raises ``OSError`` if it cannot listen."""

    request_queue_size = most_connections = MAX_CONNECTIONS

    def __init__(
        self, host: str, port: int, url: str | None, space: str = "default", jobs: Sequence[str] = ()
    ) -> None:
        self.reader = Reader(url)
        self.scrape = load_extension().scraper(url, space, jobs)
        super().__init__((host, port), _Handler)


class _Handler(BaseHTTPRequestHandler):
    server: Exporter
    server_version, sys_version = "vsync", ""
    timeout = 10

    def handle(self) -> None:
        with contextlib.suppress(ConnectionError):  # the client has given up
            super().handle()

    def do_GET(self) -> None:
        path = self.path.partition("?")[0]
        if path == "/metrics":
            registry = CollectorRegistry()
            registry.register(StatusCollector(self.server.reader.read(), self.server.scrape))
            encode, content_type = choose_encoder(self.headers.get("Accept", ""))
            self._reply(HTTPStatus.OK, encode(registry), content_type)
        elif path in PROBES:
            why = PROBES[path](self.server.reader.read())
            self._reply(HTTPStatus.SERVICE_UNAVAILABLE if why else HTTPStatus.OK, f"{why or 'ok'}\n".encode())
        else:
            self._reply(HTTPStatus.NOT_FOUND, b"vsync metrics serves /metrics, /livez and /readyz\n")

    do_HEAD = do_GET

    def _reply(self, code: HTTPStatus, body: bytes, content_type: str = "text/plain; charset=utf-8") -> None:
        self.send_response(code)
        self.send_header("Content-Type", content_type)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    def log_message(self, *_: Any, **__: Any) -> None:
        """Probes come every few seconds and would fill the log."""


# -- collector -------------------------------------------------------------------------------------------------
# All metrics of one look at a daemon, for ``prometheus_client``.

Source = TypeVar("Source")


def _count(found: Sequence[Finding]) -> dict[tuple[str, str], int]:
    counts = Counter((each.check, each.level) for each in found)
    levels = (Level.WARNING, Level.CRITICAL)
    return {(check, each.name.lower()): counts[check, each] for check in CHECKS for each in levels}


# fmt: off
DAEMON: tuple[Metric[Probe], ...] = (
    Metric("vsync_up", "1 if the daemon returned its status to the exporter.",
           lambda seen: seen.status is not None),
    Metric("vsync_unreachable", "1 if the exporter could not get the daemon's status for this reason.",
           lambda seen: one_of(TROUBLES, seen.trouble.kind if seen.trouble else None), ("reason",)),
    Metric("vsync_ready", "1 if the node is ready to grant locks, which means that /readyz succeeds.",
           lambda seen: why_not_ready(seen) is None),
)
CHECK: tuple[Metric[Sequence[Finding]], ...] = (
    Metric("vsync_check_level", "Exit code of vsync check: 0 OK, 1 warning, 2 critical, 3 unknown.", level),
    Metric("vsync_check_findings", "Number of problems that vsync check reports.", _count, ("check", "level")),
)
# fmt: on


class StatusCollector(Collector):
    """Has no memory: a daemon that gives no status has no old values either."""

    def __init__(self, seen: Probe, scrape: Scrape) -> None:
        self._seen = seen
        self._scrape = scrape

    def collect(self) -> Iterator[core.Metric]:
        """Yield the metrics that have a value."""
        status, trouble = self._seen.status, self._seen.trouble
        yield from _families(DAEMON, self._seen)
        if trouble is not None:
            yield from _families(CHECK, [unreachable(trouble)])
        if status is not None:
            yield from _families(CHECK, findings(status))
            yield from _families(NODE, status)
            for metrics, source in self._scrape(status):
                yield from _families(metrics, source)


def _families(metrics: Iterable[Metric[Source]], source: Source) -> Iterator[core.Metric]:
    for metric in metrics:
        kind = core.CounterMetricFamily if metric.name.endswith("_total") else core.GaugeMetricFamily
        family = kind(metric.name, metric.meaning, labels=metric.labels)
        for labels, value in metric.samples(source):
            family.add_metric(labels, value)
        if family.samples:
            yield family
