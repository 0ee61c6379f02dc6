"""The HTTP server of ``vsync web``: a few files and three kinds of JSON. No request changes anything."""

from __future__ import annotations

import hmac
import ipaddress
import json
import socket
import sys
import threading
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler
from importlib.resources import files
from typing import Any
from urllib.parse import parse_qsl, urlsplit

from vsync.helpers.clock import boot_us
from vsync.ipc.bounded_server import BoundedServer
from vsync.monitoring.extension import Question, Row, load_extension
from vsync.monitoring.web.monitor import Monitor

MAX_CONNECTIONS = 128
MAX_PATH = 4096
TYPES = {"html": "text/html", "css": "text/css", "js": "text/javascript", "svg": "image/svg+xml"}
HEADERS = {
    "Content-Security-Policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
        "base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"
    ),
    "Cache-Control": "no-store",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
}

Response = tuple[int, str, bytes]  #: code, media type, body


class PageServer(BoundedServer):
    """Listens from its creation on, which raises ``OSError``."""

    request_queue_size = most_connections = MAX_CONNECTIONS

    def __init__(self, address: tuple[str, int], answers: SharedAnswers, secret: str, hosts: Iterable[str]) -> None:
        """Data are for those who know ``secret``, or for all if it is empty. ``hosts``: more names of this host."""
        self._answers, self._secret, self._extension = answers, secret, load_extension()
        self._hosts = {name.lower() for name in ("localhost", socket.gethostname(), address[0], *hosts)}
        self._files = {
            f"/{file.name}".removesuffix("index.html"): (200, kind, file.read_bytes())
            for folder in (files("vsync.monitoring.web") / "static", self._extension.page_files())
            for file in folder.iterdir()
            if (kind := TYPES.get(file.name.rpartition(".")[2]))
        }
        super().__init__(address, _Handler)

    def respond(self, target: str, host: str, secret: str) -> Response:
        """Answer a GET."""
        path, _, fields = target.partition("?")
        if not self._is_own(host):
            return _refusal(421, "vsync web does not know this host name. Start it with --allow-host NAME.")
        if len(target) > MAX_PATH:
            return _refusal(414, "The URL is too long.")
        if path not in ("/state", "/names", "/lock"):
            return self._files.get(path) or _refusal(404, "There is no such page.")
        if self._secret and not hmac.compare_digest(secret.encode(), self._secret.encode()):
            return _refusal(403, "Open the full URL that vsync web printed.")
        try:
            query = self._extension.question(path, dict(parse_qsl(fields)))
        except ValueError:
            return _refusal(400, "The query parameters are invalid.")
        answer = self._answers.state() if path == "/state" else self._answers.names(query)
        return 200, "application/json", json.dumps(answer, separators=(",", ":")).encode()

    def _is_own(self, host: str) -> bool:
        """Another site can point its name at this host (DNS rebinding). It cannot do that with a number."""
        try:
            name = urlsplit(f"//{host}").hostname or ""
            return name in self._hosts or bool(ipaddress.ip_address(name))
        except ValueError:
            return False

    def handle_error(self, request: Any, client_address: Any) -> None:
        if not isinstance(sys.exception(), ConnectionError):  # a viewer may leave at any time
            super().handle_error(request, client_address)


class _Handler(BaseHTTPRequestHandler):
    server: PageServer
    server_version, sys_version = "vsync", ""
    timeout = 10

    def do_GET(self) -> None:
        host, secret = self.headers.get("Host", ""), self.headers.get("Vsync-Secret", "")
        code, kind, body = self.server.respond(self.path, host, secret)
        self.send_response(code)
        for name, value in {
            "Content-Type": f"{kind}; charset=utf-8",
            "Content-Length": len(body),
            **HEADERS,
        }.items():
            self.send_header(name, str(value))
        self.end_headers()
        if self.command == "GET":
            self.wfile.write(body)

    do_HEAD = do_GET

    def log_message(self, *_: Any, **__: Any) -> None:
        """Each viewer would add two lines a second."""


def _refusal(code: int, text: str) -> Response:
    return code, "text/plain", f"{text}\n".encode()


# -- shared answers --------------------------------------------------------------------------------------------
# The daemon's answers, shared by all viewers. Their number does not matter to it; without any it is not asked.

SNAPSHOT_US = 1_000_000  #: between two snapshots
SEARCH_US = 250_000  #: between any search and a new one
REPEAT_US = 2_000_000  #: between any search and a repeated one
UNWATCHED_US = 2_500_000  #: then a search is forgotten


@dataclass(slots=True)
class _Search:
    wanted: int  #: when a viewer last asked for it
    taken: int = 0
    page: Row | None = None


class SharedAnswers:
    """For any number of threads. Each result has its age."""

    def __init__(self, monitor: Monitor, clock: Callable[[], int] = boot_us) -> None:
        self._monitor, self._clock = monitor, clock
        self._asking, self._searching = threading.Lock(), threading.Lock()
        self._snapshot: Row = {}
        self._asked = self._searched = -REPEAT_US
        self._searches: dict[Question, _Search] = {}

    def state(self) -> Row:
        """Return the latest snapshot."""
        with self._asking:
            if self._clock() - self._asked >= SNAPSHOT_US:
                self._snapshot = self._monitor.snapshot()
                self._asked = self._clock()
            taken = self._snapshot["taken_us"]
            return {**self._snapshot, "age_ms": None if taken is None else (self._clock() - taken) // 1000}

    def names(self, query: Question) -> Row:
        """Return the latest result of a search or the view of one lock, or ``pending``.

        All of them take turns: new ones, then the oldest.
        """
        if not self._searching.acquire(timeout=SEARCH_US / 1e6):
            return {"pending": True}
        try:
            now = self._clock()
            self._searches = {key: each for key, each in self._searches.items() if now - each.wanted < UNWATCHED_US}
            own = self._searches.setdefault(query, _Search(now))
            due, search = min(self._searches.items(), key=lambda item: item[1].taken)
            if now - self._searched >= (SEARCH_US if search.page is None else REPEAT_US):
                search.page = self._monitor.answer(due)
                search.taken = self._searched = self._clock()
            own.wanted = self._clock()
            return (
                {"pending": True} if own.page is None else {**own.page, "age_ms": (own.wanted - own.taken) // 1000}
            )
        finally:
            self._searching.release()
