"""The view of one lock: its address, and the daemon's replies to ``show``, ``why`` and ``history`` in words."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping
from datetime import UTC, datetime
from typing import Any, NamedTuple
from urllib.parse import quote, unquote_to_bytes

from dlm.types.recipe_names import JOB, is_pin, last_run, pinned_for
from dlm.types.status import Explained, LockRow, NameRow
from vsync.helpers.clock import boot_us
from vsync.helpers.text import duration
from vsync.monitoring.extension import Row
from vsync.types.status.node import WaitReason

MAX_QUEUE = 100  #: holders that are shown, and as many waiting requests
MAX_EVENTS = 50

Nodes = Mapping[int, str]  #: names by id

#: Events of the name itself. They explain the gaps in a history.
_PLACES = {
    "private": "the name becomes private to {}",
    "handover": "{} hands the name over to all nodes",
    "shared": "the name becomes replicated",
    "free": "the name leaves the lock table",
}


class LockAddress(NamedTuple):
    """A name in a lockspace."""

    space: str
    name: bytes

    @classmethod
    def parse(cls, path: str) -> LockAddress:
        """The reverse of ``path``. Raises ``ValueError``."""
        space, _, name = path.partition("/")
        if not space or not name:
            raise ValueError(path)
        return cls(unquote_to_bytes(space).decode(), unquote_to_bytes(name))

    @property
    def path(self) -> str:
        """Its part of the page's address: ``default/db/orders``."""
        return f"{quote(self.space, safe='')}/{quote(self.name)}"

    def subject(self) -> Row:
        """The page shows name and lockspace even without an answer."""
        return self._asdict()


def node_name(nodes: Nodes, node: int) -> str:
    """A node that was removed has only its number."""
    return nodes.get(node, f"node {node}" if node else "no node (parked)")


def who(nodes: Nodes, lock: Mapping[str, Any], program: str) -> Row:
    """Return the owner of a lock."""
    label = (program or "?") + (" (exited)" if lock.get("orphan") else "")
    return {"program": label, "pid": lock["pid"], "node": node_name(nodes, lock["node"])}


def permit(lock: Mapping[str, Any]) -> Row:
    """Return the field with the number of the permit, if this is the holder of one."""
    return {"permit": lock["permit"]} if "permit" in lock else {}


def job(row: NameRow | None) -> Row:
    """Return the field that describes a periodic job, if one uses this name."""
    if row is None or pinned_for(row) != JOB:
        return {}
    if (run := last_run(row)) is None:
        return {"job": {"succeeded": False, "started": None, "text": "no success is recorded"}}
    ago = duration(max(0, round((datetime.now(UTC) - run.started).total_seconds() * 1e6)))
    text = f"last success started {ago} ago" if run.has_succeeded else f"last run started {ago} ago, unfinished"
    return {
        "job": {"succeeded": run.has_succeeded, "started": f"{run.started:%Y-%m-%d %H:%M:%S} UTC", "text": text}
    }


def queue(nodes: Nodes, row: NameRow | None) -> Row:
    """Return holders and waiting requests, in their order. A holder that waits for another mode is among both."""
    if row is None:
        return {"known": True, "holders": [], "waiters": [], "held": 0, "waiting": 0}
    converting = row["converting"] or []
    holders = [each for each in (*(row["holders"] or ()), *converting) if not is_pin(each)]
    waiters = [*converting, *(row["waiters"] or ())]
    return {
        "known": row["holders"] is not None,
        "owner": row["owner"] and node_name(nodes, row["owner"]),
        "holders": [_lock(nodes, each, each in converting) for each in holders[:MAX_QUEUE]],
        "waiters": [_lock(nodes, each, False) for each in waiters[:MAX_QUEUE]],
        "held": len(holders),
        "waiting": len(waiters),
    }


def suspended(nodes: Nodes, summary: Mapping[str, Any]) -> list[Row]:
    """Return the locks that hinder nobody, and that their programs can still resume."""
    return [
        {**_lock(nodes, each, False), "remark": "suspended"} for each in summary.get("suspended", ())[:MAX_QUEUE]
    ]


def _lock(nodes: Nodes, lock: LockRow, converting: bool) -> Row:
    """A lock that converts has only the time of its wait."""
    remarks = {
        "waiting to convert": converting,
        "cached": lock["cached"],
        "kept": lock.get("kept"),
        f"one of {len(lock['together'])} names in a multi-lock": lock["together"],
    }
    return {
        **who(nodes, lock, lock["name"]),
        **permit(lock),
        "mode": lock["mode"],
        "asked": lock["asked"],
        "since": None if converting else duration(max(0, boot_us() - lock["since_us"])),
        "fence": str(lock["fence"] or ""),  # JavaScript would round the number
        "remark": ", ".join(text for text, applies in remarks.items() if applies),
    }


def reasons(nodes: Nodes, why: Mapping[str, Any], spaces: Collection[str]) -> Row:
    """Return why requests wait. Chains of waits end where they leave ``spaces``.

    Each request has the same holders in its way as many others. So ``blockers`` has each holder once, and under it
    what it waits for in turn.
    """
    found = [each for wait in why["waits"] for each in wait["by"] if each["how"] == "holds"]
    return {
        "withheld": [{"text": _with_names(nodes, each), "remedy": each["remedy"]} for each in why["withheld"]],
        "blockers": _Chains(nodes, spaces, why["waits"]).blockers(found, frozenset()),
        "behind": any(all(each["how"] == "ahead" for each in wait["by"]) for wait in why["waits"] if wait["by"]),
    }


def _with_names(nodes: Nodes, reason: WaitReason) -> str:
    """The daemon may call nodes by their numbers."""
    numbers = ", ".join(map(str, reason["nodes"]))
    names = ", ".join(node_name(nodes, node) for node in reason["nodes"])
    return re.sub(rf"\bnodes? {numbers}\b", lambda _: names, reason["text"]) if numbers else reason["text"]


_Key = tuple[str, bytes, int, int, int]


def _key(lock: Explained) -> _Key:
    return lock["space"], lock["name"], lock["node"], lock["session"], lock["h"]


class _Chains:
    """The daemon explains each request once, wherever it meets it first. Here that is at its first place shown."""

    def __init__(self, nodes: Nodes, spaces: Collection[str], waits: list[Explained]) -> None:
        self._nodes, self._spaces = nodes, spaces
        self._explained = {_key(wait): wait for wait in self._walk(waits) if not wait["again"]}
        self._shown: set[_Key] = set()

    def _walk(self, waits: list[Explained]) -> Iterator[Explained]:
        for wait in waits:
            yield wait
            for each in wait["by"]:
                yield from self._walk(each["then"])

    def blockers(self, found: list[Explained], way: frozenset[_Key]) -> list[Row]:
        """``way``: the requests that lead here."""
        holders = [each for each in found if each["how"] == "holds"]
        return [
            {
                **who(self._nodes, each, each["program"]),
                "mode": each["mode"] if each["how"] == "holds" else None,
                "held": None if each["held_us"] is None else duration(each["held_us"]),
                "then": [self._wait(wait, way) for wait in each["then"]],
            }
            for each in {_key(each): each for each in holders or found}.values()
        ]

    def _wait(self, wait: Explained, way: frozenset[_Key]) -> Row:
        if wait["space"] not in self._spaces:
            return {"closed": True}
        key = _key(wait)
        wait, again = self._explained.get(key, wait), key in self._shown
        self._shown.add(key)
        path = LockAddress(wait["space"], wait["name"]).path
        if "semaphore" in wait:
            unit, name = ("shard", wait["shards"]) if "shards" in wait else ("permit", wait["semaphore"])
            holders: list[Explained] = [{**each, "mode": unit} for each in wait["permit_holders"]]
            wait = {**wait, "name": name, "asked": unit, "by": holders, "others": 0}
        return {
            "space": wait["space"],
            "name": wait["name"],
            "path": path,
            "asked": wait["asked"],
            "waited": duration(wait["waited_us"]),
            "cycle": key in way,
            "again": again,
            "by": [] if again else self.blockers(wait["by"], way | {key}),
            "others": 0 if again else wait["others"],
        }


def events(nodes: Nodes, history: Mapping[str, Any], first: int) -> list[Row]:
    """Return the events from position ``first`` on, the newest first."""
    rows = []
    for event in reversed(history["events"]):
        if event["position"] < first:
            continue
        what, row = event["what"], {"ago": duration(max(0, history["now_us"] - event["at_us"]))}
        if what in _PLACES:
            rows.append({**row, "place": _PLACES[what].format(node_name(nodes, event["node"]))})
            continue
        before = f"from {event['before']}" if what == "converted" and event["before"] else ""
        asks = what in ("waiting", "refused", "cancelled")
        rows.append({
            **row,
            **who(nodes, event, event["program"]),
            "what": "suspended" if event.get("suspended") else what,
            "mode": event["asked"] if asks else event["mode"] or event["before"],
            "fence": str(event["fence"] or event["before_fence"] or ""),
            "remark": ", ".join(filter(None, (before, event["code"]))),
        })  # fmt: skip
    return rows
