"""One session with the daemon, which is opened again whenever it has failed, and the snapshots that it gives."""

from __future__ import annotations

import contextlib
from typing import Any

from vsync.client.probe import probe
from vsync.errors import VsyncError
from vsync.helpers.clock import boot_us
from vsync.helpers.text import duration, one_line
from vsync.helpers.url import parse
from vsync.ipc.channel import Channel
from vsync.ipc.socket_channel import connect, url_of
from vsync.monitoring.extension import PageReader, Question, Row, load_extension
from vsync.monitoring.health import findings, level, unreachable
from vsync.monitoring.health.finding import fresh_facts
from vsync.monitoring.health.sick_hosts import condition, diagnosed_nodes
from vsync.monitoring.health.votes import margin
from vsync.types.status.node import Link, NodeFacts, NodeRow, Status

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


# -- cluster ---------------------------------------------------------------------------------------------------
# What page and screen show of a status: nodes, paths and views.


def describe(status: Status) -> Row:
    """Return the cluster as the node of ``status`` sees it."""
    view, spare = status["view"], margin(status)
    return {
        "name": status["cluster"],
        "node": status["node"]["name"],
        "view": view and view["id"],
        "primary": bool(view and view["primary"]),
        "since": view and duration(status["since_us"] or 0),
        "votes": f"{status['votes']} of {status['expected_votes']} votes",
        "margin": spare and {"nodes": spare.at_once, "text": spare.text, "needed": spare.needed},
        "ring": status["ring"]["state"],
        "nodes": [_node(status, row) for row in sorted(status["nodes"], key=lambda row: row["id"])],
        "history": _history(status),
    }


def _node(status: Status, row: NodeRow) -> Row:
    facts = next((each for each in fresh_facts(status) if each["id"] == row["id"]), None)
    links = [each for each in status.get("transport", {}).get("links", ()) if each["name"] == row["name"]]
    absence = next((each["text"] for each in status.get("absent", ()) if each["id"] == row["id"]), "")
    sick = diagnosed_nodes(status).get(row["id"])
    return {
        "id": row["id"],
        "name": row["name"],
        "address": row["address"],
        "votes": row["votes"],
        "member": row["member"],
        "state": "sick" if sick else row["state"],
        "local": row["local"],
        "why": condition(sick) if sick else absence,
        "version": facts["version"] if facts else None,
        "uptime": duration(facts["uptime_us"]) if facts else None,
        "pauses": facts["pauses"]["count"] if facts else None,
        "host": _host(facts) if facts else [],
        "paths": {str(other["id"]): _path(facts, other["id"]) for other in status["nodes"] if other is not row},
        "links": [_link(each) for each in links],
    }


def _host(facts: NodeFacts) -> list[list[str]]:
    """Return what a node says of its host, as titles and texts."""
    pauses, disk, files = facts["pauses"], facts["disk"], facts["descriptors"]
    paused = f"{pauses['count']}, the longest {duration(pauses['longest_us'])}" if pauses["count"] else "none"
    free = "" if disk["free_bytes"] is None else f", {disk['free_bytes'] / 2**30:.1f} GiB free"
    return [
        ["Pauses", paused],
        ["Disk", disk["state"].replace("_", " ") + free],
        ["Open files", f"{files['open']:,} of {files['limit']:,}"],
        *([["Draining", "the node grants no new locks"]] if facts.get("drains") else []),
    ]


def _path(facts: NodeFacts | None, sender: int) -> str:
    """Return how the node of ``facts`` hears ``sender``."""
    if not facts:
        return "unknown"
    if sender not in facts["hears"]:
        return "broken"
    return "degraded" if any(node == sender for node, _ in facts["links_down"]) else "fine"


def _link(row: Link) -> Row:
    up = row["state"] == "up"
    text = f"{row['rtt_us'] / 1000:.1f} ms" if up and row["rtt_us"] is not None else row["state"]
    loss = f", {row['loss']:g} % lost" if up else ""
    return {"up": up, "text": text, "detail": f"link {row['link']}, {row['address']}{loss}"}


def _history(status: Status) -> list[Row]:
    """Return the views, the newest first."""
    return [
        {
            "id": row["id"],
            "primary": row["primary"],
            "text": row["text"],
            "ago": duration(row["ago_us"]),
            "members": len(row["members"]),
            "left": len(row["left"]),
            "changed": [*row["joined"], *row["left"]],
        }
        for row in reversed(status.get("history", ()))
    ]
