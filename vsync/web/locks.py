"""Waits and names, from the verbs of the lock service. Value blocks are never passed on."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple, TypeVar

from vsync.errors import RequestFailed
from vsync.helpers.clock import boot_us
from vsync.helpers.text import duration
from vsync.ipc.channel import Channel
from vsync.status.rows import LockRow, NameRow, Party, SpaceRow, Wait, Waits
from vsync.web.cluster import Row

__all__ = ["LockReader", "Query"]

MAX_WAITS = 200
PAGE_NAMES = 25
PAGE_SPACES = 32  #: lockspaces that are searched for one page
MAX_HOLDERS = 3  #: that are shown of one name
ANSWER_S = 2.0
SEARCH_S = 6.0  #: the daemon itself waits 5 s for other nodes
OPEN_TO_ALL = 0o666

InSpace = TypeVar("InSpace", Wait, NameRow)


class Query(NamedTuple):
    """One page of a search."""

    text: str = ""  #: a part of the name
    space: str = ""  #: empty: all lockspaces
    after: tuple[str, bytes] = ("", b"")  #: lockspace and name at which the previous page ended

    @classmethod
    def parse(cls, fields: Mapping[str, str]) -> Query:
        """Read what a page sends. Names travel in hex, as they may be any bytes. Raises ``ValueError``."""
        space, _, name = fields.get("after", "").partition(".")
        after = bytes.fromhex(space).decode(), bytes.fromhex(name)
        return cls(fields.get("text", ""), bytes.fromhex(fields.get("space", "")).decode(), after)


class LockReader:
    """Asks one session. Its methods raise what ``Channel.call`` raises."""

    def __init__(self, channel: Channel, nodes: Mapping[int, str], public: bool) -> None:
        """``public``: show only lockspaces that every user may open, whatever the session itself may see."""
        self._channel = channel
        self._nodes = nodes
        self._public = public

    def waits(self) -> Row:
        """Return the longest waits, the number of all, and the lockspaces."""
        spaces = self._spaces()
        answer: Waits = self._channel.call("dlm", "waits", {"limit": MAX_WAITS}, ANSWER_S)
        shown = self._permitted(answer["waits"], spaces)
        return {
            "waits": [self._wait(row) for row in shown],
            "total": answer["total"] + answer["hidden"],
            "hidden": answer["hidden"] + len(answer["waits"]) - len(shown),
            "spaces": [{"name": name, "key": name.encode().hex()} for name in sorted(spaces)],
        }

    def find(self, query: Query) -> Row:
        """Return one page of names. ``next`` is the ``after`` of the next page, if there may be one."""
        spaces, (first, after) = self._spaces(), query.after
        used = sorted(name for name, row in spaces.items() if row["names"] and name >= first)
        wanted = [name for name in used if query.space in ("", name)]
        following = _position(wanted[PAGE_SPACES], b"") if len(wanted) > PAGE_SPACES else None
        rows: list[NameRow] = []
        closed = 0
        for space in wanted[:PAGE_SPACES]:
            try:
                rows += self._find_in(
                    space, query.text, after if space == first else b"", PAGE_NAMES + 1 - len(rows)
                )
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
        return {"names": [self._name(row) for row in rows], "next": following, "closed": closed}

    def _find_in(self, space: str, text: str, after: bytes, limit: int) -> list[NameRow]:
        rows: list[NameRow] = []
        while len(rows) < limit:
            args = {"space": space, "contains": text.encode(), "after": after, "limit": limit - len(rows)}
            if not (part := self._channel.call("dlm", "find", args, SEARCH_S)):
                break
            rows += part
            after = part[-1]["name"]
        return rows

    def _spaces(self) -> dict[str, SpaceRow]:
        needed = OPEN_TO_ALL if self._public else 0
        rows: list[SpaceRow] = self._channel.call("dlm", "space_ls", {}, ANSWER_S)
        return {row["name"]: row for row in rows if row["permissions"] & needed == needed}

    def _permitted(self, rows: list[InSpace], before: Mapping[str, SpaceRow]) -> list[InSpace]:
        """Return the rows that viewers may see. A closed lockspace may just have taken the name of an open one."""
        if not self._public or not rows:
            return rows
        now = self._spaces()
        same = {name for name in now.keys() & before.keys() if now[name]["created"] == before[name]["created"]}
        return [row for row in rows if row["space"] in same]

    def _wait(self, row: Wait) -> Row:
        return {
            **self._program(row, row["program"]),
            "space": row["space"],
            "name": row["name"],
            "asked": row["asked"],
            "others": row["others"],
            "waited": duration(row["waited_us"]),
            "by": [{**self._program(each, each["program"]), "how": each["how"]} for each in row["by"]],
        }

    def _name(self, row: NameRow) -> Row:
        holders = [*(row["holders"] or ()), *(row["converting"] or ())]
        since = min((each["since_us"] for each in row["holders"] or ()), default=None)
        return {
            "space": row["space"],
            "name": row["name"],
            "mode": row["mode"],
            "known": row["holders"] is not None,
            "holders": [self._program(each, each["name"]) for each in holders[:MAX_HOLDERS]],
            "others": len(holders[MAX_HOLDERS:]),
            "held": None if since is None else duration(max(0, boot_us() - since)),
            "waiters": len(row["waiters"] or ()) + len(row["converting"] or ()),
            "fence": str(row["fence"] or ""),  # JavaScript would round the number
        }

    def _program(self, lock: Party | LockRow, program: str) -> Row:
        node = self._nodes.get(lock["node"], f"node {lock['node']}" if lock["node"] else "no node (parked)")
        label = (program or "?") + (" (ended)" if lock["orphan"] else "")
        return {"program": label, "pid": lock["pid"], "node": node}


def _position(space: str, name: bytes) -> str:
    return f"{space.encode().hex()}.{name.hex()}"
