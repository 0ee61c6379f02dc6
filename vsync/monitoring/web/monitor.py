"""One session with the daemon, which is opened again whenever it has failed, and the snapshots that it gives."""

from __future__ import annotations

import contextlib
from typing import Any

from vsync.client.probe import probe
from vsync.errors import VsyncError
from vsync.helpers.clock import boot_us
from vsync.helpers.text import one_line
from vsync.helpers.url import parse
from vsync.ipc.channel import Channel
from vsync.ipc.socket_channel import connect, url_of
from vsync.monitoring.extension import PageReader, Question, Row, load_extension
from vsync.monitoring.health import findings, level, unreachable
from vsync.monitoring.web.cluster import describe
from vsync.types.status.node import Status

STATUS_S = 1.0
RATE_US = 90_000_000  #: counters that are further apart say nothing about the present
NO_ANSWER = "The daemon does not answer."
NO_SERVICE = "This daemon has no lock service."


class Monitor:
    """One thread at a time may take snapshots, and another one may search. All text in the results is escaped."""

    def __init__(self, url: str | None, name: str, public: bool = False) -> None:
        """Raises ``NotConnected`` if ``url`` cannot be that of a daemon.

        ``public``: show only lockspaces that every user may open.
        """
        self._url, self._name, self._public = url_of(url), name, public
        parse(self._url)
        self._extension = load_extension()
        self._channel: Channel | None = None
        self._reader: PageReader | None = None
        self._last: Row = {"cluster": None, "locks": None, "taken_us": None}
        self._grants = (0, 0, 0)  #: incarnation, time, counter

    def snapshot(self) -> Row:
        """Ask the daemon. If it is ``gone``, the result has its last answer, and the finding says why."""
        status = self._status()
        if status is None:
            answer = probe(self._url, name=self._name, patience=STATUS_S)  # unlike ``connect`` it names the cause
            if answer.trouble is not None:
                finding = _escaped(unreachable(answer.trouble).as_dict())
                return {**self._last, "gone": True, "level": finding["level"], "findings": [finding]}
            status = answer.status
            with contextlib.suppress(VsyncError, OSError):
                self._channel = connect(self._url, self._name)
        assert status is not None
        found, now = findings(status), boot_us()
        names, grants = self._extension.figures(status)
        self._last = _escaped({
            "gone": False,
            "taken_us": now,
            "public": self._public,
            "level": level(found).name.lower(),
            "findings": [each.as_dict() for each in found],
            "cluster": {**describe(status), "names": names, "grants_per_s": self._rate(status, now, grants)},
            "locks": self._locks(status),
        })  # fmt: skip
        return dict(self._last)

    def answer(self, question: Question) -> Row:
        """Return a page of names or the view of one lock, or the ``problem``."""
        reader = self._reader
        try:
            found = reader.answer(question) if reader else {"problem": NO_ANSWER}
        except (VsyncError, OSError) as error:
            found = _problem(error)
        return dict(_escaped({**question.subject(), **found}))

    def close(self) -> None:
        """End the session."""
        channel, self._channel, self._reader = self._channel, None, None
        if channel is not None:
            channel.close()

    def _status(self) -> Status | None:
        if self._channel is not None:
            try:
                status: Status = self._channel.call("node", "status", {"brief": True}, STATUS_S)
                return status
            except (VsyncError, OSError):
                self.close()
        return None

    def _locks(self, status: Status) -> Row:
        if self._channel is None:
            return {"problem": NO_ANSWER}
        self._reader = self._extension.page_reader(self._channel, status, self._public)
        try:
            return self._reader.overview() if self._reader else {"problem": NO_SERVICE}
        except (VsyncError, OSError) as error:
            return _problem(error)

    def _rate(self, status: Status, now: int, grants: int | None) -> int | None:
        if grants is None:
            return None
        (incarnation, then, before), self._grants = self._grants, (status["node"]["incarnation"], now, grants)
        comparable = incarnation == self._grants[0] and 0 < now - then < RATE_US
        return round((grants - before) * 1e6 / (now - then)) if comparable else None


def _problem(error: Exception) -> Row:
    return {"problem": one_line(f"Cannot read the locks: {error}.")}


def _escaped(value: Any) -> Any:
    """Browsers, too, obey characters that turn the direction of writing."""
    if isinstance(value, dict):
        return {key: _escaped(each) for key, each in value.items()}
    if isinstance(value, list):
        return [_escaped(each) for each in value]
    if isinstance(value, bytes):
        value = value.decode(errors="backslashreplace")
    return one_line(value) if isinstance(value, str) else value
