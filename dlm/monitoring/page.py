"""Waits and names for ``vsync web`` and ``vsync top``. Value blocks and labels are never passed on."""

from __future__ import annotations

from collections.abc import Mapping
from importlib.resources import files
from importlib.resources.abc import Traversable
from typing import NamedTuple, TypeVar

from dlm.monitoring.one_lock import (
    MAX_EVENTS,
    LockAddress,
    events,
    job,
    permit,
    queue,
    reasons,
    suspended,
    who,
)
from dlm.monitoring.wait_graph import wait_graph
from dlm.protocol.permits import MAX_PERMITS, permits_of
from dlm.types.recipe_names import (
    SHARDS,
    SUFFIXES,
    gate_of,
    in_recipe_terms,
    is_pin,
    is_standby,
    labelled_recipe,
    permit_number,
    pinned_for,
    recipe_of,
)
from dlm.types.status import LockRow, NameRow, SpaceRow, Wait, Waits, lock_status
from vsync.errors import RequestFailed
from vsync.helpers.clock import boot_us
from vsync.helpers.text import duration
from vsync.ipc.channel import Channel
from vsync.monitoring.extension import Row
from vsync.types.status.node import Status

MAX_WAITS = 200
MAX_WITH_STANDBYS = 1000  #: the most that a daemon lists
PAGE_NAMES = 25
PAGE_SPACES = 32  #: lockspaces that are searched for one page
MAX_HOLDERS = 3  #: that are shown of one name
ANSWER_S = 2.0
SEARCH_S = 6.0  #: the daemon itself waits 5 s for other nodes
OPEN_TO_ALL = 0o666
NO_SPACE = "There is no such lockspace, or this page has no permission to read it."
WORKERS = "workers"  #: the kind of the name on which the workers of shards register

InSpace = TypeVar("InSpace", Wait, NameRow)


class Query(NamedTuple):
    """One page of a search."""

    text: str = ""  #: a part of the name
    space: str = ""  #: empty: all lockspaces
    after: tuple[str, bytes] = ("", b"")  #: lockspace and name at which the previous page ended
    node: int = 0  #: only names on which this node has a lock

    @classmethod
    def parse(cls, fields: Mapping[str, str]) -> Query:
        """Read what a page sends. Names travel in hex, as they may be any bytes. Raises ``ValueError``."""
        space, _, name = fields.get("after", "").partition(".")
        after = bytes.fromhex(space).decode(), bytes.fromhex(name)
        if not 0 <= (node := int(fields.get("node", "0"))) < 2**32:
            raise ValueError(node)
        return cls(fields.get("text", ""), bytes.fromhex(fields.get("space", "")).decode(), after, node)

    def subject(self) -> Row:
        """The page remembers what it has searched for."""
        return {}


def page_files() -> Traversable:
    """Return the folder of the scripts that draw locks and waits."""
    return files("dlm.monitoring") / "static"


def figures(status: Status) -> tuple[int | None, int | None]:
    """Return the numbers of table entries and of this node's grants."""
    locks = lock_status(status)
    return (locks.get("names"), locks.get("grants")) if locks else (None, None)


def question(path: str, fields: Mapping[str, str]) -> Query | LockAddress:
    """Read the URL of a request by the page. Raises ``ValueError``."""
    return LockAddress.parse(fields.get("path", "")) if path == "/lock" else Query.parse(fields)


def page_reader(channel: Channel, status: Status, public: bool) -> LockReader | None:
    """Return ``None`` if the node runs no lock service."""
    nodes = {row["id"]: row["name"] for row in status["nodes"]}
    return None if lock_status(status) is None else LockReader(channel, nodes, public)


class LockReader:
    """Asks one session. Its methods raise what ``Channel.call`` raises."""

    def __init__(self, channel: Channel, nodes: Mapping[int, str], public: bool) -> None:
        """``public``: show only lockspaces that every user may open, whatever the session itself may see."""
        self._channel = channel
        self._nodes = nodes
        self._public = public

    def overview(self) -> Row:
        """Return the longest waits, their graph and the lockspaces. Standby candidates are only counted."""
        spaces = self._spaces()
        answer: Waits = self._channel.call("dlm", "waits", {"limit": MAX_WAITS}, ANSWER_S)
        if answer["total"] > MAX_WAITS and any(map(is_standby, answer["waits"])):  # they displace shorter waits
            answer = self._channel.call("dlm", "waits", {"limit": MAX_WITH_STANDBYS}, ANSWER_S)
        blocked = [row for row in answer["waits"] if not is_standby(row)]
        standbys = len(answer["waits"]) - len(blocked)
        shown = self._permitted(blocked, spaces)
        rows = in_recipe_terms(shown)
        waits = _merged([self._wait(row) for row in rows[:MAX_WAITS]])
        return {
            "waits": waits,
            "total": answer["total"] + answer["hidden"] - standbys - (len(shown) - len(rows)),
            "hidden": answer["hidden"] + len(blocked) - len(shown),
            "standbys": standbys,
            "spaces": [{"name": name, "key": name.encode().hex()} for name in sorted(spaces)],
            "graph": wait_graph(waits),
        }

    def answer(self, question: Query | LockAddress) -> Row:
        """Return a page of names, or the view of one lock."""
        return self._find(question) if isinstance(question, Query) else self._lock(question)

    def _find(self, query: Query) -> Row:
        """Return one page of names. ``next`` is the ``after`` of the next page, if there may be one."""
        spaces, (first, after) = self._spaces(), query.after
        used = sorted(name for name, row in spaces.items() if row["names"] and name >= first)
        wanted = [name for name in used if query.space in ("", name)]
        following = _position(wanted[PAGE_SPACES], b"") if len(wanted) > PAGE_SPACES else None
        rows: list[NameRow] = []
        closed = 0
        for space in wanted[:PAGE_SPACES]:
            try:
                rows += self._find_in(space, query, after if space == first else b"", PAGE_NAMES + 1 - len(rows))
            except RequestFailed as error:
                if error.code not in ("permission", "no_space"):
                    raise
                closed += error.code == "permission"
            if len(rows) > PAGE_NAMES:
                break
        rows = self._permitted(rows, spaces)
        if len(rows) > PAGE_NAMES:
            del rows[PAGE_NAMES:]
            following = _position(rows[-1]["space"], rows[-1]["name"])
        gates = {(row["space"], row["name"]) for row in rows if _is_gate(row)}
        rows = [row for row in rows if (row["space"], gate_of(row["name"])) not in gates]
        names = self._permitted([self._with_permits(row) for row in rows], spaces) if gates else rows
        return {"names": [self._name(row, query.node) for row in names], "next": following, "closed": closed}

    def _lock(self, address: LockAddress) -> Row:
        """Return queue, reasons and history of one name; or why it is ``missing``."""
        before, args = self._spaces(), address._asdict()
        if address.space not in before:
            return {"missing": NO_SPACE}
        try:
            row = self._show(address)
            row = row and self._with_permits(row)
            why = self._channel.call("dlm", "why", args, SEARCH_S)
            summary = self._channel.call("dlm", "summary", args, ANSWER_S)
            history = self._channel.call("dlm", "history", {**args, "limit": MAX_EVENTS}, ANSWER_S)
        except RequestFailed as error:
            if error.code in ("permission", "no_space"):
                return {"missing": NO_SPACE}
            if error.code == "invalid":
                return {"missing": f"No lock can have this name: {error}."}
            raise
        spaces = self._unchanged(before) if self._public else before.keys()
        if address.space not in spaces:
            return {"missing": NO_SPACE}
        first = before[address.space]["created"] if self._public else 0  # a closed lockspace may have had its name
        recipe = row and _recipe_in(row)
        return {
            **queue(self._nodes, row),
            **reasons(self._nodes, why, spaces),
            "suspended": suspended(self._nodes, summary),
            "events": events(self._nodes, history, first),
            **({"recipe": {"kind": recipe[0], "name": recipe[1]}} if recipe else {}),
            **_permits(row),
            **job(row),
        }

    def _with_permits(self, row: NameRow) -> NameRow:
        """Give the gate of a semaphore the holders of its permits. Other rows are returned unchanged."""
        if not _is_gate(row):
            return row
        args = {"space": row["space"], "prefix": row["name"] + b"/", "limit": MAX_PERMITS}
        below: list[NameRow] = self._channel.call("dlm", "ls", args, SEARCH_S)
        permits = [each for each in below if gate_of(each["name"]) == row["name"]]
        holders: list[LockRow] = [
            {**lock, "permit": int(each["name"].rpartition(b"/")[2])}
            for each in permits
            for lock in each["holders"] or ()
            if lock["mode"] == "EX"
        ]
        first = [lock for each in permits for lock in each["waiters"] or ()][:1]  # it requests every permit
        return {
            **row,
            "holders": sorted(holders, key=lambda lock: lock["permit"]),
            "converting": [],
            "waiters": [*first, *(row["waiters"] or ())],
            "fence": 0,
        }

    def _show(self, address: LockAddress) -> NameRow | None:
        try:
            row: NameRow = self._channel.call("dlm", "show", address._asdict(), SEARCH_S)
        except RequestFailed as error:
            if error.code != "unknown":
                raise
            return None
        return row

    def _find_in(self, space: str, query: Query, after: bytes, limit: int) -> list[NameRow]:
        rows: list[NameRow] = []
        while len(rows) < limit:
            args = {"space": space, "contains": query.text.encode(), "after": after, "limit": limit - len(rows)}
            if not (part := self._channel.call("dlm", "find", {**args, "node": query.node}, SEARCH_S)):
                break
            rows += part
            after = part[-1]["name"]
        return rows

    def _spaces(self) -> dict[str, SpaceRow]:
        needed = OPEN_TO_ALL if self._public else 0
        rows: list[SpaceRow] = self._channel.call("dlm", "space_ls", {}, ANSWER_S)
        return {row["name"]: row for row in rows if row["permissions"] & needed == needed}

    def _permitted(self, rows: list[InSpace], before: Mapping[str, SpaceRow]) -> list[InSpace]:
        """Return the rows that viewers may see."""
        if not self._public or not rows:
            return rows
        same = self._unchanged(before)
        return [row for row in rows if row["space"] in same]

    def _unchanged(self, before: Mapping[str, SpaceRow]) -> set[str]:
        """A closed lockspace may just have taken the name of an open one."""
        now = self._spaces()
        return {name for name in now.keys() & before.keys() if now[name]["created"] == before[name]["created"]}

    def _wait(self, row: Wait) -> Row:
        kind = row["recipe"]["kind"] if "recipe" in row else ""
        return {
            **who(self._nodes, row, row["program"]),
            "space": row["space"],
            "name": row["name"],
            "path": LockAddress(row["space"], row["name"] + SUFFIXES.get(kind, b"")).path,
            **({"recipe": kind} if kind else {}),
            "asked": row["asked"],
            "others": row["others"],
            "waited": duration(row["waited_us"]),
            "by": [{**who(self._nodes, each, each["program"]), "how": each["how"]} for each in row["by"]],
        }

    def _name(self, row: NameRow, node: int) -> Row:
        """The holders at ``node`` come first."""
        granted = [each for each in row["holders"] or () if not is_pin(each)]
        holders = [*granted, *(row["converting"] or ())]
        holders.sort(key=lambda lock: lock["node"] != node)
        since = min((each["since_us"] for each in granted), default=None)
        mode, name = _recipe_in(row) or (pinned_for(row) or row["mode"], row["name"])
        return {
            "space": row["space"],
            "name": name,
            "path": LockAddress(row["space"], row["name"]).path,
            "mode": mode,
            "known": row["holders"] is not None,
            "holders": [who(self._nodes, each, each["name"]) | permit(each) for each in holders[:MAX_HOLDERS]],
            "others": len(holders[MAX_HOLDERS:]),
            "held": None if since is None else duration(max(0, boot_us() - since)),
            "waiters": len(row["waiters"] or ()) + len(row["converting"] or ()),
            "fence": str(row["fence"] or ""),  # JavaScript would round the number
            **_permits(row),
            **job(row),
        }


def _merged(waits: list[Row]) -> list[Row]:
    """Return one row for the ``requests`` that differ only in their times. The first of them has waited longest."""
    rows: dict[str, Row] = {}
    for wait in waits:
        rows.setdefault(repr({**wait, "waited": None}), {**wait, "requests": 0})["requests"] += 1
    return list(rows.values())


def _permits(row: NameRow | None) -> Row:
    """Return the field with the size of a semaphore, if this is a gate that has the holders of its permits."""
    if row is None or not _is_gate(row):
        return {}
    return {"permits": {"used": len(row["holders"] or ()), "size": permits_of(row.get("value") or b"")}}


def _is_gate(row: NameRow) -> bool:
    return recipe_of(row["name"], row.get("value"), ()) is not None


def _recipe_in(row: NameRow) -> tuple[str, bytes] | None:
    """The gate of shards is recognized when it has the holders of its permits."""
    holding = (*(row["holders"] or ()), *(row["converting"] or ()))
    if recipe := labelled_recipe(row["name"], (lock.get("label", "") for lock in holding)):
        kind, name = recipe
        if kind == SHARDS and not _is_gate(row):
            kind = WORKERS if (number := permit_number(row["name"])) is None else f"shard {number}"
        return kind, name
    return recipe_of(row["name"], row.get("value"), (lock["fence"] for lock in holding))


def _position(space: str, name: bytes) -> str:
    return f"{space.encode().hex()}.{name.hex()}"
