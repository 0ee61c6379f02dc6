"""Named process groups over one ring. Each group is one ordered stream of views and messages, equal at every
member.

A process joins and leaves by ordered messages, so all members see it at the same place of the stream. A process
whose connection breaks leaves exactly once, with its reason. When rings merge, the *first* message of each node in
the new ring lists its local processes; it goes ahead of all that waits. So a message never comes from a process
that its receivers do not know.

The data of members travel in a DATA message just before the JOIN or LIST that they belong to. A node of an older
release skips that message, and still sees the same members at the same places. Once a node has had a member with
data, it sends DATA before every JOIN and LIST, so that none of them meets an outdated one.

Reasons, in CPG's words: ``join``, ``leave``, ``procdown``, ``nodedown``, ``nodeup``.

Ordered messages are ``tag byte + msgpack``; requests and pushes are described in ``docs/ipc.md``.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

import msgpack

from vsync.errors import Backpressure, RequestFailed
from vsync.service import Credentials, Service
from vsync.types import MAX_MESSAGE, Member, View

__all__ = ["GroupService", "Process"]

TAG = 2
NAME_LIMIT = 128  #: bytes of a group's name, as in CPG
ROW = 36  #: the most bytes that a membership takes in LIST, besides the two names
DATA_LIMIT = 1024  #: bytes of one member's data
GROUP_DATA_LIMIT = 1 << 18  #: of all members of a group: a view must fit into one push, also after a merge

JOIN, LEAVE, SEND, DOWN, LIST, BATCH, DATA = range(7)


Key = tuple[Member, int]  #: a member of the ring, and a session of it


class Process(NamedTuple):
    """One member of a group: a session of a node. Ordered by node, so that every node lists the members alike."""

    node: int
    incarnation: int
    session: int
    name: str
    pid: int
    data: bytes | None = None

    @property
    def key(self) -> Key:
        """What tells it from the other members of a group."""
        return Member(self.node, self.incarnation), self.session

    def describe(self, **more: Any) -> dict[str, Any]:
        """Return the process as clients see it."""
        return {"node": self.node, "session": self.session, "name": self.name, "pid": self.pid, **more}

    def in_view(self, **more: Any) -> dict[str, Any]:
        """Return the same with its data."""
        return self.describe(**more) if self.data is None else self.describe(data=self.data, **more)


class GroupService(Service):
    """The replicated group lists, and the local sessions that are members."""

    name = "group"
    tag = TAG

    def __init__(self) -> None:
        self.groups: dict[str, dict[Key, Process]] = {}
        self._names: dict[int, tuple[str, int]] = {}  #: program name and pid by local session
        self._waiting: dict[tuple[int, str], int] = {}  #: rid of a join or leave under way
        self._sends: dict[int, tuple[int, int]] = {}  #: sends that wait for their delivery: (session, rid)
        self._next_send = 0
        self._sizes: dict[tuple[int, str], int] = {}  #: bytes of each local membership in LIST ..
        self._list_size = 0  #: .. and their sum
        self._had_any = False  #: others may know processes of this node, so it sends an empty list, too
        self._downs: list[int] = []  #: processes that ended, not reported yet because the send queue was full
        self._parked: dict[tuple[int, str], tuple[int, bytes, bool]] = {}  #: batches that wait for room: rid, safe
        self._own_data: dict[tuple[int, str], bytes] = {}  #: of local memberships, from the request on
        self._had_data = False
        self._announced: dict[Member, dict[tuple[int, str], bytes]] = {}  #: the last DATA of each node
        self._watches: dict[str, list[tuple[int, int]]] = {}  #: by group: local session, and its number for it

        self._verbs: dict[str, Callable[[int, int, str, Mapping[str, Any]], None]] = {
            "join": self._request_join, "leave": self._request_leave, "send": self._request_send,
            "sends": self._request_sends, "accepted": self._request_accepted, "join_with": self._request_join,
            "watch": self._request_watch, "unwatch": self._request_unwatch,
        }  # fmt: skip

    # ------------------------------------------------------------ the ordered stream

    def deliver(self, origin: Member, position: int, payload: bytes, installing: bool, now: int) -> None:
        """Apply one ordered message."""
        message = _decode(payload)
        if message is None:  # it makes no sense at any member, and all skip it
            self.host.event("group.garbage", origin=origin.node)
            return
        kind, group, session, more = message
        if kind == BATCH:
            self._hand_out(origin, position, group, session, "messages", ("batch", more))
        elif kind == SEND:
            self._deliver_message(origin, position, group, session, more)
        elif kind == JOIN:
            self._add(group, [self._process(origin, group, session, *more)], "join")
            self._settle(origin, session, group)
        elif kind == LEAVE:
            self._remove(group, [(origin, session)], "leave")
            self._settle(origin, session, group)
        elif kind == DOWN:
            for name in sorted(self.groups):
                self._remove(name, [(origin, session)], "procdown")
        elif kind == LIST:
            self._apply_list(origin, more)
        elif kind == DATA:
            self._announced[origin] = {(session, group): data for session, group, data in more}

    def view(self, view: View, now: int) -> None:
        """Remove the processes of members that are gone, and list those of this node for members from other rings.
        """
        if view.transitional:
            return
        present = set(view.members)
        self._announced = {member: data for member, data in self._announced.items() if member in present}
        for group in sorted({*self.groups, *self._watches}):
            gone = [key for key in self.groups.get(group, ()) if key[0] not in present]
            if not self._remove(group, gone, "nodedown"):
                self._push_view(group, (), ())
        if len({entry.old_ring for entry in view.entries.values()}) > 1 and self._had_any:
            self.host.submit(self._encode(LIST, "", 0, self._local()), urgent=True)
            self._announce_data(self._own_data, urgent=True)  # it goes ahead of the list

    def rename(self, me: Member) -> None:
        """This node is alone and has taken another incarnation. Its processes stay in their groups."""
        self._announced = {me if old.node == me.node else old: data for old, data in self._announced.items()}
        for group, members in self.groups.items():
            self.groups[group] = {(me, p.session): p._replace(incarnation=me.incarnation) for p in members.values()}

    # ------------------------------------------------------------ local sessions

    def open(self, session: int, who: Credentials, now: int) -> None:
        """A client connected."""
        self._names[session] = (who.name or f"pid {who.pid}", who.pid)

    def close(self, session: int, now: int) -> None:
        """A client has gone: its processes leave once, in order."""
        self._names.pop(session, None)
        self._sends = {k: v for k, v in self._sends.items() if v[0] != session}
        self._parked = {k: v for k, v in self._parked.items() if k[0] != session}
        for group in list(self._watches):
            self._keep_watches(group, lambda watch: watch[0] != session)
        joining = any(s == session for s, _ in self._waiting)
        self._waiting = {k: v for k, v in self._waiting.items() if k[0] != session}
        key = (self.host.me, session)
        if joining or any(key in members for members in self.groups.values()):
            self._downs.append(session)
            self._say_downs()

    def request(self, session: int, rid: int, verb: str, args: Mapping[str, Any], now: int) -> None:
        """Carry out one of ``_verbs``."""
        group = args.get("group")
        if not isinstance(group, str) or not 0 < len(group.encode()) <= NAME_LIMIT:
            raise RequestFailed("invalid", f"a group name is 1..{NAME_LIMIT} bytes of text")
        handler = self._verbs.get(verb)
        if handler is None:
            raise RequestFailed("unknown_verb", f"groups know {', '.join(self._verbs)}, not {verb!r}")
        handler(session, rid, group, args)

    def _request_join(self, session: int, rid: int, group: str, args: Mapping[str, Any]) -> None:
        if self._is_member(session, group) or (session, group) in self._waiting:
            raise RequestFailed("exists", f"this session is a member of {group!r} already")
        name, pid = self._names.get(session, ("", 0))
        data = self._checked_data(group, args.get("data"))
        size = len(group.encode()) + len(name.encode()) + len(data or b"") + ROW
        if self._list_size + size > MAX_MESSAGE:  # all of them must fit into one message when rings merge
            raise RequestFailed("too_many", "the processes of this node are in too many groups")
        own = {} if data is None else {(session, group): data}
        self._announce_data(own)
        self.host.submit(self._encode(JOIN, group, session, (name, pid)))
        self._own_data |= own
        self._sizes[session, group] = size
        self._list_size += size
        self._waiting[session, group] = rid
        self._had_any = True

    def _checked_data(self, group: str, data: object) -> bytes | None:
        if data is None:
            return None
        if not isinstance(data, bytes) or len(data) > DATA_LIMIT:
            raise RequestFailed("invalid", f"a member's data is at most {DATA_LIMIT} bytes")
        sizes = {key: len(p.data or b"") for key, p in self.groups.get(group, {}).items()}
        sizes |= {(self.host.me, s): len(self._own_data.get((s, g), b"")) for s, g in self._waiting if g == group}
        if sum(sizes.values()) + len(data) > GROUP_DATA_LIMIT:
            raise RequestFailed("too_many", f"the members of a group have at most {GROUP_DATA_LIMIT} bytes of data")
        return data

    def _request_watch(self, session: int, rid: int, group: str, args: Mapping[str, Any]) -> None:
        number = args.get("watch")
        if not isinstance(number, int) or (session, number) in self._watches.get(group, ()):
            raise RequestFailed("invalid", "watch must be a new number")
        self._watches.setdefault(group, []).append((session, number))
        self.host.push(session, "group", "watched", {**self._view(group, (), ()), "watch": number})
        self.host.reply(session, rid, {})

    def _request_unwatch(self, session: int, rid: int, group: str, args: Mapping[str, Any]) -> None:
        self._keep_watches(group, lambda watch: watch != (session, args.get("watch")))
        self.host.reply(session, rid, {})

    def _keep_watches(self, group: str, keep: Callable[[tuple[int, int]], bool]) -> None:
        if kept := list(filter(keep, self._watches.pop(group, ()))):
            self._watches[group] = kept

    def _request_leave(self, session: int, rid: int, group: str, args: Mapping[str, Any]) -> None:
        self._check_member(session, group)
        if (session, group) in self._waiting:  # the first request must get its reply
            raise RequestFailed("not_member", f"this session is leaving {group!r} already")
        self.host.submit(self._encode(LEAVE, group, session, None))
        self._waiting[session, group] = rid

    def _request_send(self, session: int, rid: int, group: str, args: Mapping[str, Any]) -> None:
        data = args.get("data")
        if not isinstance(data, bytes):
            raise RequestFailed("invalid", "data must be bytes")
        safe = self._safe(session, group, args)
        if (session, group) in self._parked:
            raise Backpressure("earlier messages of this session wait for the token")
        wait = bool(args.get("wait"))
        self._next_send += 1
        payload = self._encode(SEND, group, session, (self._next_send if wait else 0, data))
        self.host.submit(payload, safe=safe)
        if wait:
            self._sends[self._next_send] = (session, rid)
        else:
            self.host.reply(session, rid, {})

    def _request_sends(self, session: int, rid: int, group: str, args: Mapping[str, Any]) -> None:
        """Many messages at once. If there is no room the request is not refused: the reply comes when there was
        some.
        """
        batch = args.get("batch")
        if not isinstance(batch, bytes) or not _is_batch(batch):
            raise RequestFailed("invalid", "batch must be a list of bytes, packed with msgpack")
        safe = self._safe(session, group, args)
        if (session, group) in self._parked:
            raise Backpressure("send the next batch when the last one is accepted")
        payload = self._encode(BATCH, group, session, batch)
        try:
            self.host.submit(payload, safe=safe)
        except Backpressure:
            self._parked[session, group] = rid, payload, safe
        else:
            self.host.reply(session, rid, {})

    def _request_accepted(self, session: int, rid: int, group: str, args: Mapping[str, Any]) -> None:
        """For a client that was interrupted, and does not know whether it has sent a batch."""
        if (session, group) in self._parked:
            raise Backpressure("a batch of this session waits for the token")
        self.host.reply(session, rid, {})

    def _safe(self, session: int, group: str, args: Mapping[str, Any]) -> bool:
        """Check who sends, and return whether the messages are to be safe."""
        self._check_member(session, group)
        order = args.get("order", "agreed")
        if order not in ("agreed", "safe"):
            raise RequestFailed("invalid", "order is 'agreed' or 'safe'")
        return bool(order == "safe")

    def _check_member(self, session: int, group: str) -> None:
        if not self._is_member(session, group):
            raise RequestFailed("not_member", f"this session is not a member of {group!r}")

    # ------------------------------------------------------------ room in the send queue, and the status

    def token(self, now: int) -> None:
        """There may be room in the send queue."""
        if self._downs:
            self._say_downs()
        if self._parked:
            self._send_parked()

    def status(self) -> dict[str, Any]:
        """Return the groups and their members."""
        return {name: [p.describe() for p in self._members(name)] for name in sorted(self.groups)}

    # ------------------------------------------------------------ details

    def _say_downs(self) -> None:
        """Report processes that ended. That cannot be refused, as a request can: it waits for room."""
        while self._downs:
            try:
                self.host.submit(self._encode(DOWN, "", self._downs[0], None))
            except Backpressure:
                return
            self._downs.pop(0)

    def _send_parked(self) -> None:
        for (session, group), (rid, payload, safe) in list(self._parked.items()):
            try:
                self.host.submit(payload, safe=safe)
            except Backpressure:
                return
            del self._parked[session, group]
            self.host.reply(session, rid, {})

    def _announce_data(self, data: Mapping[tuple[int, str], bytes], urgent: bool = False) -> None:
        if data or self._had_data:
            self.host.submit(self._encode(DATA, "", 0, [(*key, each) for key, each in data.items()]), urgent=urgent)
            self._had_data = True

    def _process(self, origin: Member, group: str, session: int, name: str, pid: int) -> Process:
        return Process(*origin, session, name, pid, self._announced.get(origin, {}).get((session, group)))

    def _encode(self, kind: int, group: str, session: int, more: Any) -> bytes:
        packed: bytes = msgpack.packb((kind, group, session, more))
        return bytes((TAG,)) + packed

    def _deliver_message(self, origin: Member, position: int, group: str, session: int, more: list[Any]) -> None:
        number, data = more
        self._hand_out(origin, position, group, session, "message", ("data", data))
        if origin == self.host.me and number in self._sends:
            waiting, rid = self._sends.pop(number)
            self.host.reply(waiting, rid, {})

    def _hand_out(
        self, origin: Member, position: int, group: str, session: int, kind: str, what: tuple[str, bytes]
    ) -> None:
        """Push messages to the members at this node, if the sender is a member. The node does not look into them.
        """
        sender = self.groups.get(group, {}).get((origin, session))
        if sender is None:
            return
        assert self.host.view is not None
        key, data = what
        pushed = {"group": group, "sender": sender.describe(), key: data, "seq": f"{self.host.view.id}:{position}"}
        for local in self._local_members(group):
            self.host.push(local, "group", kind, pushed)

    def _apply_list(self, origin: Member, rows: list[list[Any]]) -> None:
        listed: dict[str, list[Process]] = {}
        for group, session, name, pid in rows:
            listed.setdefault(group, []).append(self._process(origin, group, session, name, pid))
        for group in sorted({*self.groups, *listed}):
            there = listed.get(group, [])
            known = {process.key for process in there}
            before = [key for key in self.groups.get(group, ()) if key[0] == origin]
            self._remove(group, [key for key in before if key not in known], "procdown")
            self._add(group, there, "nodeup")

    def _add(self, group: str, processes: list[Process], reason: str) -> None:
        members = self.groups.setdefault(group, {})
        new = [process for process in processes if process.key not in members]
        # A session may have left and joined with other data while only its own node knew of a division.
        changed = {process.key: process for process in processes if members.get(process.key) != process}
        members.update(changed)
        if changed:
            self._push_view(group, [p.in_view(reason=reason) for p in new], ())
        if not members:
            del self.groups[group]

    def _remove(self, group: str, keys: list[Key], reason: str) -> bool:
        """Remove those that are members. False if none is."""
        members = self.groups.get(group, {})
        gone = sorted(key for key in keys if key in members)
        if not gone:
            return False
        left = [members.pop(key).in_view(reason=reason) for key in gone]
        leavers = [session for member, session in gone if member == self.host.me]
        for session in leavers:
            self._list_size -= self._sizes.pop((session, group), 0)
            self._own_data.pop((session, group), None)
        self._push_view(group, (), left, also=leavers)
        if not members:
            self.groups.pop(group, None)
        return True

    def _view(self, group: str, joined: Any, left: Any) -> dict[str, Any]:
        ring = self.host.view
        return {
            "group": group,
            "view": {"id": str(ring.id), "primary": ring.primary} if ring else {},
            "members": [p.in_view() for p in self._members(group)],
            "joined": list(joined),
            "left": list(left),
        }

    def _push_view(self, group: str, joined: Any, left: Any, also: list[int] | None = None) -> None:
        body = self._view(group, joined, left)
        for session, number in self._watches.get(group, ()):
            self.host.push(session, "group", "watched", {**body, "watch": number})
        for session in [*self._local_members(group), *(also or ())]:
            if session in self._names:
                self.host.push(session, "group", "view", body)

    def _settle(self, origin: Member, session: int, group: str) -> None:
        if origin == self.host.me:
            rid = self._waiting.pop((session, group), None)
            if rid is not None:
                self.host.reply(session, rid, {})

    def _members(self, group: str) -> list[Process]:
        return sorted(self.groups.get(group, {}).values())

    def _local_members(self, group: str) -> list[int]:
        return [s for m, s in self.groups.get(group, {}) if m == self.host.me]

    def _local(self) -> list[tuple[str, int, str, int]]:
        me = self.host.me
        return [
            (group, p.session, p.name, p.pid)
            for group in sorted(self.groups)
            for p in self._members(group)
            if p[:2] == me
        ]

    def _is_member(self, session: int, group: str) -> bool:
        return (self.host.me, session) in self.groups.get(group, {})


_SHAPES = {JOIN: (str, int), SEND: (int, bytes), LIST: (str, int, str, int), DATA: (int, str, bytes)}


def _decode(payload: bytes) -> tuple[int, str, int, Any] | None:
    """Return (kind, group, session, more) of a message of another node, or ``None`` if the bytes make no sense."""
    try:
        kind, group, session, more = msgpack.unpackb(payload[1:])
        rows = more if kind in (LIST, DATA) else [more] if kind in _SHAPES else []
        fits = all(tuple(map(type, row)) == _SHAPES[kind] for row in rows)
    except Exception:  # noqa: BLE001 - whatever a peer's bytes do to the decoder
        return None
    if kind == BATCH:
        fits = type(more) is bytes
    known = kind in (JOIN, LEAVE, SEND, DOWN, LIST, BATCH, DATA)
    return (kind, group, session, more) if known and fits and (type(group), type(session)) == (str, int) else None


def _is_batch(batch: bytes) -> bool:
    try:
        found = msgpack.unpackb(batch)
    except Exception:  # noqa: BLE001 - whatever a client's bytes do to the decoder
        return False
    return isinstance(found, list) and bool(found) and set(map(type, found)) == {bytes}
