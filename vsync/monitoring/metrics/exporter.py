"""The HTTP server of ``vsync metrics``."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from typing import Any

from prometheus_client import CollectorRegistry
from prometheus_client.exposition import choose_encoder

from vsync.client.readiness import why_not_live, why_not_ready
from vsync.ipc.bounded_server import BoundedServer
from vsync.monitoring.extension import load_extension
from vsync.monitoring.metrics.collector import StatusCollector
from vsync.monitoring.metrics.reader import Reader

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
