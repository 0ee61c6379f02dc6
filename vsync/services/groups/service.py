"""The service ``group``: it turns ordered messages, views and requests (``docs/ipc.md``) into jobs for groups."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from itertools import chain
from typing import Any

from vsync.errors import Backpressure, MessageTooLarge, RequestFailed
from vsync.service import Credentials, Host, Service
from vsync.services.groups.access import READ, USE, Access, Rules
from vsync.services.groups.backlog import Backlog
from vsync.services.groups.clients import Client, Clients, Membership, Watch
from vsync.services.groups.group import Group, Process
from vsync.services.groups.listing import OnListed, collect
from vsync.services.groups.messages import (
    ACCESS,
    BATCH,
    DATA,
    DOWN,
    JOIN,
    LEAVE,
    LIST,
    SEND,
    TAG,
    decode,
    encode,
    is_batch,
)
from vsync.services.groups.table import Ring, Table
from vsync.types import MAX_MESSAGE, Member, View

__all__ = ["DATA_LIMIT", "GROUP_DATA_LIMIT", "GroupService"]

NAME_LIMIT = 128  #: bytes of a group's name, as in CPG
DATA_LIMIT = 1024  #: bytes of one member's data
GROUP_DATA_LIMIT = 1 << 18  #: of all members of a group: a view must fit into one push, also after a merge
BEHIND = 64  #: jobs that wait for one group, from which on batches of local members wait, too
MAX_LISTINGS = 256  #: that wait, of one user

Args = Mapping[str, Any]


@dataclass(slots=True)
class _Node:
    """What a member of the ring has said, as of the last delivered message."""

    sessions: dict[int, dict[str, None]] = field(default_factory=dict)  #: the groups of each
    #: The rows of its last DATA and ACCESS, by session and group. The whole is replaced, as jobs keep it.
    announced: Mapping[int, Mapping[Any, Any]] = field(default_factory=lambda: {DATA: {}, ACCESS: {}})

    def groups(self) -> Iterable[str]:
        return chain.from_iterable(self.sessions.values())

    def leave(self, session: int, group: str) -> None:
        groups = self.sessions.get(session, {})
        groups.pop(group, None)
        if not groups:
            self.sessions.pop(session, None)


class GroupService(Service):
    """The replicated group lists, and the local sessions that are members.

    ``configured``: the tables ``[group.NAME]``. ``owner``: the user that may do all, beside root. ``services``: the
    other services; a group called ``SERVICE:…`` gets no permissions from programs, and its service may hide it.
    """

    name = "group"
    tag = TAG
    releasing = frozenset({"leave", "unwatch"})

    def __init__(self, configured: Args | None = None, owner: int = 0, services: Iterable[Service] = ()) -> None:
        self.backlog = Backlog()
        self._owner = owner
        self._rules = Rules(configured or {}, owner)
        self._services = {f"{service.name}:": service for service in services}
        self._nodes: dict[Member, _Node] = {}
        self._ring: Ring = {}
        self._now = 0  #: of the request that is being handled
        self._sends: dict[int, tuple[int, int]] = {}  #: sends that wait for their delivery: (session, rid)
        self._next_send = 0
        self._parked: dict[tuple[int, str], tuple[int, bytes, bool]] = {}  #: batches that wait for room: rid, safe
        self._verbs: dict[str, Callable[[Client, int, str, Args], None]] = {
            "join": self._request_join, "join_with": self._request_join, "join_owned": self._request_join,
            "leave": self._request_leave, "send": self._request_send, "sends": self._request_sends,
            "accepted": self._request_accepted, "watch": self._request_watch, "unwatch": self._request_unwatch,
        }  # fmt: skip

    def attach(self, host: Host, now: int) -> None:
        """Begin without groups."""
        self.host = host
        self.clients = Clients(host, self._owner)
        self.table = Table(host, self.clients, self._rules)

    # ------------------------------------------------------------ the ordered stream

    def deliver(self, origin: Member, position: int, payload: bytes, installing: bool, now: int) -> None:
        """Apply one ordered message."""
        message = decode(payload)
        if message is None:  # it makes no sense at any member, and all skip it
            self.host.event("group.garbage", origin=origin.node)
            return
        kind, group, session, more = message
        if kind not in (BATCH, SEND):
            self._change_members(origin, message, now)
            return
        body = {"group": group, "seq": f"{self._ring.get('id')}:{position}"}
        if kind == BATCH:
            push, number, body["batch"] = "messages", 0, more
        else:
            push, (number, body["data"]) = "message", more
        waits = self._sends.pop(number, None) if number and origin == self.host.me else None
        job = partial(self.table.hand_out, (origin.node, session), push, body, len(payload), waits)
        self.backlog.add(group, job, now, len(payload))

    def _change_members(self, origin: Member, message: tuple[int, str, int, Any], now: int) -> None:
        kind, group, session, more = message
        node, own, key = self._nodes.setdefault(origin, _Node()), origin == self.host.me, (origin.node, session)
        if kind == JOIN:
            node.sessions.setdefault(session, {})[group] = None
            if local := self.clients.membership(session, group) if own else None:
                local.listed = True
            process = _process(origin, node.announced, group, session, *more)
            self.backlog.add(group, partial(self.table.join, self._ring, process, local), now)
        elif kind == LEAVE:
            node.leave(session, group)
            local = self.clients.left(session, group) if own else None
            self.backlog.add(group, partial(self.table.leave, self._ring, key, "leave", local), now)
        elif kind == DOWN:
            if own:
                self.clients.down(session)
            job = partial(self.table.leave, self._ring, key, "procdown", None)
            self.backlog.sweep(node.sessions.pop(session, ()), job, now)
        elif kind == LIST:
            self._apply_list(origin, node, more, now)
        else:
            node.announced = {**node.announced, kind: {row[:2]: row for row in more}}

    def _apply_list(self, origin: Member, node: _Node, rows: Iterable[Any], now: int) -> None:
        ring, announced, before = self._ring, node.announced, node.groups()
        listed: dict[str, list[Any]] = {}
        node.sessions = {}
        for row in rows:
            listed.setdefault(row[0], []).append(row)
            node.sessions.setdefault(row[1], {})[row[0]] = None

        def job(group: str) -> Iterator[int]:
            processes = [_process(origin, announced, *row) for row in listed.pop(group, ())]
            return self.table.replace(ring, origin.node, processes, group)

        self.backlog.sweep(dict.fromkeys(chain(listed, before)), job, now)

    def view(self, view: View, now: int) -> None:
        """Remove the processes of members that are gone, and list the local ones for members from other rings."""
        if view.transitional:
            return
        if len({entry.old_ring for entry in view.entries.values()}) > 1:
            self.clients.send_list()
        self._ring = {"id": str(view.id), "primary": view.primary}
        gone = {member.node: self._nodes.pop(member) for member in list(self._nodes) if member not in view.members}
        # Clients with few groups come first: they shall not wait for one with many.
        local = sorted((of for c in self.clients.by_session.values() for of in (c.memberships, c.watches)), key=len)
        groups = dict.fromkeys(chain(*local, *(node.groups() for node in gone.values())))
        self.backlog.sweep(groups, partial(self.table.new_ring, self._ring, set(gone)), now)

    def rename(self, me: Member) -> None:
        """This node is alone and has taken another incarnation. Its processes stay in their groups."""
        self._nodes = {me if old.node == me.node else old: node for old, node in self._nodes.items()}

    # ------------------------------------------------------------ local sessions

    def open(self, session: int, who: Credentials, now: int) -> None:
        """A client connected."""
        self.clients.by_session[session] = Client(session, who)

    def close(self, session: int, now: int) -> None:
        """A client has gone: its processes leave once, in order."""
        client = self.clients.by_session[session]
        for group in client.memberships if self._parked else ():
            self._parked.pop((session, group), None)
        watches = client.watches
        self.clients.close(client)
        if watches:
            self.backlog.sweep(watches, partial(self.table.unwatch, session, watches, 0), now)

    def request(self, session: int, rid: int, verb: str, args: Args, now: int) -> None:
        """Carry out ``ls`` or one of ``_verbs``."""
        self._now = now
        if verb == "ls":
            self._request_ls(session, rid, args)
            return
        group = args.get("group")
        if not isinstance(group, str) or not 0 < len(group.encode()) <= NAME_LIMIT:
            raise RequestFailed("invalid", f"a group name is 1..{NAME_LIMIT} bytes of text")
        handler = self._verbs.get(verb)
        if handler is None:
            raise RequestFailed("unknown_verb", f"groups know ls, {', '.join(self._verbs)}, not {verb!r}")
        if client := self.clients.by_session.get(session):
            handler(client, rid, group, args)

    def _request_join(self, client: Client, rid: int, group: str, args: Args) -> None:
        if group in client.memberships:
            raise RequestFailed("exists", f"this session is a member of {group!r} already")
        access = self._checked_access(client.who, group, args.get("permissions"))
        data = self._checked_data(group, args.get("data"))
        self.clients.join(
            group, Membership(client.session, client.who, bool(args.get("changes")), rid), data, access
        )

    def _checked_access(self, who: Credentials, name: str, permissions: object) -> Access | None:
        """Check that this user may join, and return the permissions that the new member carries."""
        group, asked = self.table.get(name), None
        if permissions is not None:
            if type(permissions) is not int or not 0o600 <= permissions <= 0o777:
                raise RequestFailed("invalid", "permissions are a number from 0o600 to 0o777, such as 0o660")
            if self._service_of(name):
                raise RequestFailed("denied", f"{name!r} belongs to a service: only the configuration can close it")
            asked = None if self._rules.configured(name) else Access(who.uid, who.gid, permissions)
        if why := self._rules.refusal(who, USE, name, group.carried) or group.conflict(asked):
            raise RequestFailed("denied", why)
        return min((access for access in group.carried if asked is None or access.serves(asked)), default=asked)

    def _checked_data(self, group: str, data: object) -> bytes | None:
        if data is None:
            return None
        if not isinstance(data, bytes) or len(data) > DATA_LIMIT:
            raise RequestFailed("invalid", f"a member's data is at most {DATA_LIMIT} bytes")
        if self.table.get(group).data_size + self.clients.joining_data.get(group, 0) + len(data) > GROUP_DATA_LIMIT:
            raise RequestFailed("too_many", f"the members of a group have at most {GROUP_DATA_LIMIT} bytes of data")
        return data

    def _request_watch(self, client: Client, rid: int, group: str, args: Args) -> None:
        number = args.get("watch")
        if not isinstance(number, int) or number in client.watches.get(group, ()):
            raise RequestFailed("invalid", "watch must be a new number")
        if self._hidden(client, group):
            raise RequestFailed("denied", f"user {client.who.uid} may not watch the group {group!r}")
        self.clients.watch(client, group, number)
        watch = Watch(client.session, client.who, bool(args.get("changes")), number)
        self.backlog.add(group, partial(self.table.watch, self._ring, watch, rid), self._now)

    def _request_unwatch(self, client: Client, rid: int, group: str, args: Args) -> None:
        number = args.get("watch")
        if isinstance(number, int) and number in client.watches.get(group, ()):
            self.clients.unwatch(client.session, group, number)
            self.backlog.add(group, partial(self.table.unwatch, client.session, {group: [number]}, rid), self._now)
        else:
            self.host.reply(client.session, rid, {})

    def _request_leave(self, client: Client, rid: int, group: str, args: Args) -> None:
        membership = _admitted(client, group)
        if membership.leave is not None:  # the first request must get its reply
            raise RequestFailed("not_member", f"this session is leaving {group!r} already")
        self.host.submit(encode(LEAVE, group, client.session, None))
        membership.leave = rid

    def _request_send(self, client: Client, rid: int, group: str, args: Args) -> None:
        session, data = client.session, args.get("data")
        if not isinstance(data, bytes):
            raise RequestFailed("invalid", "data must be bytes")
        safe = _safe(client, group, args)
        if (session, group) in self._parked:
            raise Backpressure("earlier messages of this session wait for the token")
        wait = bool(args.get("wait"))
        self._next_send += 1
        self.host.submit(encode(SEND, group, session, (self._next_send if wait else 0, data)), safe=safe)
        if wait:
            self._sends[self._next_send] = (session, rid)
        else:
            self.host.reply(session, rid, {})

    def _request_sends(self, client: Client, rid: int, group: str, args: Args) -> None:
        """Many messages at once. If there is no room the request is not refused: the reply comes when there was
        some.
        """
        session, batch = client.session, args.get("batch")
        if not isinstance(batch, bytes) or not is_batch(batch):
            raise RequestFailed("invalid", "batch must be a list of bytes, packed with msgpack")
        safe = _safe(client, group, args)
        if (session, group) in self._parked:
            raise Backpressure("send the next batch when the last one is accepted")
        payload = encode(BATCH, group, session, batch)
        if len(payload) > MAX_MESSAGE:
            raise MessageTooLarge(f"message of {len(payload)} bytes; the limit is {MAX_MESSAGE}")
        if self._behind(group) or not self._submit(session, rid, payload, safe):
            self._parked[session, group] = rid, payload, safe

    def _request_accepted(self, client: Client, rid: int, group: str, args: Args) -> None:
        """For a client that was interrupted, and does not know whether it has sent a batch."""
        if (client.session, group) in self._parked:
            raise Backpressure("a batch of this session waits for the token")
        self.host.reply(client.session, rid, {})

    # ------------------------------------------------------------ listings

    def _request_ls(self, session: int, rid: int, args: Args) -> None:
        def done(groups: dict[str, Any], more: bool) -> None:
            self.host.reply(session, rid, {"groups": groups, "more": more})

        if not isinstance(after := args.get("after", ""), str):
            raise RequestFailed("invalid", "after must be the name of a group")
        self.list_for(session, done, self._now, after)

    def list_for(self, session: int, done: OnListed, now: int, after: str = "", most: int | None = None) -> None:
        """Call ``done`` with the groups that this session may see, now or later. Raises ``Backpressure``."""
        client = self.clients.by_session[session]
        who = client.who

        def visible(group: Group) -> bool:
            return not (
                self._rules.refusal(who, READ, group.name, group.carried) or self._hidden(client, group.name)
            )

        queue = f"listings of user {who.uid}".ljust(NAME_LIMIT + 1)  # no group has so long a name
        if len(self.backlog.queues.get(queue, ())) >= MAX_LISTINGS:
            raise Backpressure(f"{MAX_LISTINGS} listings of this user wait already")
        self.backlog.add(queue, lambda _: collect(self.table, visible, after, most, done), now)

    def _service_of(self, group: str) -> Service | None:
        return self._services.get(group[: group.find(":") + 1])

    def _hidden(self, client: Client, group: str) -> bool:
        service = self._service_of(group)
        return service is not None and not (client.open and service.shows_group(client.session, group))

    def status(self) -> dict[str, Any]:
        """Return all groups and their members, in one piece. Sessions get theirs from ``list_for``."""
        return {name: group.listed() for name, group in sorted(self.table.groups.items()) if group.members}

    # ------------------------------------------------------------ what was deferred

    def next_deadline(self) -> int | None:
        """Return when the next portion is due."""
        return self.backlog.due

    def fire(self, now: int) -> None:
        """Do the next portion."""
        if self.backlog.due is not None and self.backlog.due <= now:
            self.backlog.fire(now)
            self._send_parked()

    def may_leave(self) -> bool:
        """The members get all that has been delivered."""
        return not self.backlog.queues

    def token(self, now: int) -> None:
        """There may be room in the send queue."""
        if self.clients.unsent:
            self.clients.send_unsent()
        if self._parked:
            self._send_parked()

    def _behind(self, group: str) -> bool:
        return len(self.backlog.queues.get(group, ())) >= BEHIND

    def _send_parked(self) -> None:
        for (session, group), batch in list(self._parked.items()):
            if not self._behind(group):
                if not self._submit(session, *batch):
                    return
                del self._parked[session, group]

    def _submit(self, session: int, rid: int, payload: bytes, safe: bool) -> bool:
        """Submit a batch and reply. False if there is no room."""
        try:
            self.host.submit(payload, safe=safe)
        except Backpressure:
            return False
        self.host.reply(session, rid, {})
        return True


def _process(
    origin: Member, announced: Mapping[int, Any], group: str, session: int, name: str, pid: int
) -> Process:
    data, access = announced[DATA].get((session, group)), announced[ACCESS].get((session, group))
    return Process(origin.node, session, name, pid, data and data[2], access and Access(*access[2:]))


def _admitted(client: Client, group: str) -> Membership:
    membership = client.memberships.get(group)
    if membership is None or not membership.admitted:
        raise RequestFailed("not_member", f"this session is not a member of {group!r}")
    return membership


def _safe(client: Client, group: str, args: Args) -> bool:
    """Check who sends, and return whether the messages are to be safe."""
    _admitted(client, group)
    order = args.get("order", "agreed")
    if order not in ("agreed", "safe"):
        raise RequestFailed("invalid", "order is 'agreed' or 'safe'")
    return bool(order == "safe")
