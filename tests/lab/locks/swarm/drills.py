"""What operators seldom do, played at the end of some seeds: on their tables, and with their tiny budgets.

The cluster is calm by then, so each request has only one right result.

DRILL   A user who loses access to a lockspace is told before a rival gets its lock, and other users lose nothing.
        A change of options neither drops a kept lock nor breaks one with a ticket. A forced release tells the
        holder of a kept lock before it succeeds, and frees all names. A malformed request is refused, and has no
        effect. ``why`` names the holder of a permit, and nothing in a closed lockspace. The status warns of too
        many locks for a restart. Reads and watches show the identities and the labels of the holders.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from random import Random
from typing import Any

from dlm.node.service import DlmService
from dlm.protocol import fact_rows
from dlm.protocol.fact_rows import PinRow, SpaceRow
from dlm.protocol.modes import CR, EX
from dlm.table.lockspace_options import Options
from tests.lab.locks.swarm.budgets import shrunk
from tests.lab.locks.swarm.drill_sessions import OK, Condition, NoRoom, Session, Steps
from tests.lab.locks.swarm.odd_requests import MALFORMED
from tests.lab.locks.swarm.plan import TOKEN, Plan
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SimNode
from tests.lab.ring.simulator.plugin import Plugin
from vsync.service import Credentials
from vsync.testing.evs_views import Violation

DRILLS = ("replace_permissions", "force_release", "send_malformed", "ask_why", "read_warnings", "observe")
FIRST_SESSION = 450_000
SPACE = "drill"
_SHARE, _SHARE_WITH_KEEP_TIME = 0.08, 0.3  #: of the seeds in which a drill is possible
_MEMBER, _STRANGER = 2001, 2002  #: users, each with a group of the same number
_OPEN = SpaceRow(0, _MEMBER, 0o666, 64, Options(stable=True))
_CLOSED = _OPEN._replace(permissions=0o660)
_LIMITS = "dlm.protocol.restart_limits."
_AMPLE = dict.fromkeys(
    ("MAX_KEPT_PER_NODE", "RESUMED_PER_S", "PRIVATE_PER_S", "REPLICATED_PER_S", "VALUE_BYTES_PER_S"), 10**9
)


def draw_drills(plan: Plan) -> list[str]:
    """Return the drills of a run. They have a generator of their own, so they change nothing that precedes them."""
    rng = Random(f"swarm/drills/{plan.seed}")
    is_possible = not (plan.mixed or plan.overload or plan.memory_limit)
    share = _SHARE_WITH_KEEP_TIME if plan.ring.timing.keep else _SHARE
    return rng.sample(DRILLS, 3) if is_possible and rng.random() < share else []


def _require(is_true: object, text: str) -> None:
    if not is_true:
        raise Violation("DRILL", text)


class Drills(Plugin):
    """Plays drills one after the other. Each has the name of a method: ``"ask_why"`` is ``_ask_why``."""

    def __init__(self, plan: Plan, lockers: Mapping[int, DlmService], names: list[str]) -> None:
        self._plan, self._lockers, self._names = plan, lockers, names
        self._rng = Random(f"swarm/drills/choices/{plan.seed}")
        self._sessions: dict[int, Session] = {}
        self._number = FIRST_SESSION
        self._playing = "the start"

    # -- hooks of the simulator

    def begin(self, cluster: SimCluster) -> None:
        """Start the first drill."""
        self._cluster, self._nodes = cluster, list(cluster.nodes.values())
        cluster.scheduler.after(1, self._step, self._play(), lambda: True)

    def reply(self, node: SimNode, session: int, rid: int, ok: bool, data: Any) -> None:
        """Note a reply."""
        if (client := self._sessions.get(session)) is not None:
            _require(rid not in client.replies, f"{client.asked[rid - 1]} is answered twice")
            client.replies[rid] = OK if ok else data["code"], data

    def push(self, node: SimNode, session: int, service: str, kind: str, data: Any) -> None:
        """Note news and losses. Some holders confirm a loss, and the node waits for the leases of the others."""
        if session in self._sessions and kind == "watched":
            self._sessions[session].take_page(data)
        if (client := self._sessions.get(session)) is not None and kind == "lost":
            client.lost.add(data["h"])
            if self._rng.random() < 0.7:
                self._cluster.scheduler.after(1, self._confirm, client, data["h"])

    def settled(self, cluster: SimCluster) -> str:
        """Return which drill is not over."""
        return self._playing and f"the drill waits in {self._playing}"

    # -- steps

    def _confirm(self, client: Session, h: int) -> None:
        if client.number in self._sessions:
            client.node.request(client.number, 0, "dlm", "confirm_break", {"h": h})

    def _step(self, steps: Steps, condition: Condition | None) -> None:
        while condition is not None and condition():
            condition = next(steps, None)
        if condition is not None:
            self._cluster.scheduler.after(TOKEN // 50, self._step, steps, condition)

    def _play(self) -> Steps:
        for name in self._names:
            self._playing, self._root = name, self._connect(0)
            try:
                yield from self._root.call("accept_loss")
                yield from self._expect_install(SPACE.encode(), _OPEN)
                yield from getattr(self, "_" + name)()
                self._cluster.counted[f"drill: {name}"] += 1
            except NoRoom:
                _require(self._plan.budgets, "a request was refused with too_many, and no budget explains that")
            rid = self._root.ask("space_release", space=SPACE, force=2)
            yield lambda: rid in self._root.replies  # noqa: B023
            while self._sessions:
                number, client = self._sessions.popitem()
                client.node.close_session(number)
        self._playing = ""

    def _after(self, duration: int) -> Condition:
        until = self._cluster.scheduler.now + duration
        return lambda: self._cluster.scheduler.now >= until

    def _connect(self, uid: int, node: SimNode | None = None) -> Session:
        self._number += 1
        client = self._sessions[self._number] = Session(node or self._rng.choice(self._nodes), self._number)
        client.node.admit(client.number, Credentials(client.number, uid, uid, "drill"))
        return client

    def _user(self, uid: int, node: SimNode | None = None) -> Steps:
        client = self._connect(uid, node)
        yield from client.call("space_open", space=SPACE)
        return client

    def _install(self, key: bytes, row: SpaceRow | PinRow | None) -> Steps:
        """Return why the row was refused, if it was."""
        while "retry" in (
            reply := (yield from self._root.call("install_facts", rows=[(key, row and fact_rows.packed(row))]))
        ):
            yield self._after(TOKEN // 4)
        if (code := dict(reply["refused"]).get(key, "")) == fact_rows.TOO_MANY:
            raise NoRoom
        return code

    def _expect_install(self, key: bytes, row: SpaceRow | PinRow | None, expected: str = "") -> Steps:
        code = yield from self._install(key, row)
        _require(code == expected, f"the install of {key!r} has the result {code!r}, and not {expected!r}")

    def _queue(self, client: Session, h: int, name: bytes, space: str = SPACE, **more: Any) -> Steps:
        """Request a lock that is held, and return the request's number when all nodes have it in the queue."""

        def is_queued(locker: DlmService) -> bool:
            queues = (resource.waiting for resource in locker.table.waits.contended())
            return any(lock.key[1:] == (client.number, h) for queue in queues for lock in queue)

        rid = client.ask("lock", space=space, h=h, name=name, mode=EX, **more)
        yield lambda: rid in client.replies or all(map(is_queued, self._lockers.values()))
        if rid in client.replies:
            yield from client.result(rid, "a wait")
        return rid

    def _elsewhere(self, client: Session) -> SimNode:
        """Return another node, if the cluster has one."""
        return self._rng.choice([node for node in self._nodes if node is not client.node] or self._nodes)

    def _keep_time(self) -> int:
        return self._lockers[self._root.node.id].replica.keep.setting

    # -- drills

    def _replace_permissions(self) -> Steps:
        stranger = yield from self._user(_STRANGER)
        member = yield from self._user(_MEMBER, self._elsewhere(stranger))
        yield from _lock(stranger, 1, b"theirs")
        yield from _lock(member, 1, b"ours")
        if self._keep_time() and self._rng.random() < 0.5:
            yield from stranger.call("keep", h=1, secret=self._rng.randbytes(16))
        yield from stranger.call("lock", h=3, name=b"drill/elsewhere", mode=EX)
        refused = yield from self._queue(stranger, 2, b"ours", xid=1)  # its own transaction, or it is a deadlock
        granted = yield from self._queue(member, 2, b"theirs")
        yield from self._expect_install(SPACE.encode(), _CLOSED)
        yield from member.result(granted)
        _require(stranger.lost == {1}, f"a rival has the lock, and its holder has heard of {stranger.lost}")
        yield from stranger.result(refused, "canceled")
        yield from stranger.call("lock", "no_space", space=SPACE, h=4, name=b"new", mode=EX)
        yield from stranger.call("space_open", "permission", space=SPACE)
        yield from stranger.call("unlock", h=3)
        yield from member.call("unlock", h=1)
        _require(not member.lost, "a user with access has lost a lock")

    def _force_release(self) -> Steps:
        holder = yield from self._user(_MEMBER)
        if is_kept := bool(self._keep_time()):
            yield from self._keep_through_changes(holder)
        yield from _lock(holder, 3, b"orphan", persistent=True)
        yield from holder.call("unlock", h=3, keep=True)
        yield from self._root.call("space_release", space=SPACE, force=2)
        _require(2 in holder.lost or not is_kept, "a forced release has not told the holder of a kept lock")
        yield from self._root.call("space_open", "no_space", space=SPACE)
        yield from self._expect_install(SPACE.encode(), _OPEN)
        rival = yield from self._user(_STRANGER)
        for h, name in enumerate((b"ticket", b"kept", b"orphan"), 1):
            yield from _lock(rival, h, name)

    def _keep_through_changes(self, holder: Session) -> Steps:
        """Leave the holder with a ticket for handle 1, and a keep time for handle 2."""
        strict = _OPEN._replace(options=Options(stable=True, recovery=True))
        yield self._after(self._plan.ring.timing.lease + TOKEN)  # an earlier drill may have barred tickets
        yield from _lock(holder, 1, b"ticket")
        yield from holder.call("keep", h=1, secret=self._rng.randbytes(16), ticket_only=True)
        yield from self._root.call("space_set", space=SPACE, recovery=True)
        _require(not holder.lost, "a change of options has broken a lock with a ticket")
        yield from self._expect_install(SPACE.encode(), _OPEN)
        yield self._after(self._plan.ring.timing.lease + TOKEN)  # for a lease, the node gives no ticket there
        yield from holder.call("keep", h=1, secret=self._rng.randbytes(16), ticket_only=True)
        yield from _lock(holder, 2, b"kept")
        yield from holder.call("keep", h=2, secret=self._rng.randbytes(16))
        yield from self._expect_install(SPACE.encode(), strict, fact_rows.KEPT)
        _require(not holder.lost, "a refused install has broken a lock")

    def _send_malformed(self) -> Steps:
        root, table = self._root, self._lockers[self._root.node.id].table
        yield from root.call("space_open", space=SPACE)
        yield from _lock(root, 1, b"held")
        before = dict(table.facts.rows)
        for verb, args, code in self._rng.sample(MALFORMED, len(MALFORMED)):
            yield from root.call(verb, code, **{"space": SPACE, "h": 2, **args})
        pin = SPACE.encode() + b"\0job"
        yield from self._expect_install(b"absent\0job", PinRow(0, b""), fact_rows.NO_SPACE)
        yield from self._expect_install(pin, PinRow(0, bytes(_OPEN.value_limit + 1)), fact_rows.TOO_LONG)
        for row in (PinRow(0, b"value"), PinRow(0, b"value"), None):
            yield from self._expect_install(pin, row)
        _require(table.facts.rows == before, "a refused request has changed the facts")
        yield from root.call("unlock", h=1)
        for h, name in enumerate((b"held", b"q/permits", b"q/barrier"), 1):
            yield from root.call("lock", space=SPACE, h=h, name=name, mode=EX, noqueue=True)

    def _ask_why(self) -> Steps:
        holder = yield from self._user(_MEMBER)
        waiter = yield from self._user(_MEMBER, self._elsewhere(holder))
        yield from _lock(holder, 1, b"q/permits", permits=1)
        yield from waiter.call("lock", h=1, name=b"drill/public", mode=EX)
        yield from self._queue(waiter, 2, b"q/permits", permits=1)
        yield from self._queue((yield from self._user(0)), 1, b"q/permits/0")
        for name in (b"q/permits", b"q/permits/0"):
            (wait,) = (yield from waiter.call("why", space=SPACE, name=name))["waits"]
            named = [each["session"] for each in wait.get("permit_holders", ())]
            _require(named == [holder.number], f"why names {named} as the holders of a permit")
        rows = (yield from waiter.call("waits", space=SPACE))["waits"]
        named = [each["session"] for row in rows for each in row["recipe"]["holders"]]
        _require(named == [holder.number] * 2, f"the list of waiters names {named} as the holders of a permit")

        yield from self._expect_install(SPACE.encode(), _CLOSED)
        stranger = self._connect(_STRANGER, self._elsewhere(waiter))
        yield from self._queue(stranger, 1, b"drill/public", "default")
        (wait,) = (yield from stranger.call("why", name=b"drill/public"))["waits"]
        shown = [(each["space"], each["name"]) for blocker in wait["by"] for each in blocker["then"]]
        _require(shown == [("", b"")], f"why shows {shown} for a wait in a closed lockspace")
        for client in (stranger, waiter):
            is_shown = self._lockers[client.node.id].shows_group(client.number, f"dlm:{SPACE}:election:a:b")
            _require(is_shown == (client is waiter), "a recipe's group must be shown to the lockspace's users only")

    def _observe(self) -> Steps:
        worker = yield from self._user(_MEMBER)
        observer = yield from self._user(_MEMBER, self._elsewhere(worker))
        yield from self._read_leaders(worker, observer)
        yield from observer.call("watch", space=SPACE, w=1, name=b"s/shards", permits=True)
        yield from observer.call("watch", "exists", space=SPACE, w=1, name=b"s/shards")
        yield from worker.call("lock", space=SPACE, h=3, name=b"s/shards", mode=CR, label="worker")
        yield from _lock(worker, 4, b"s/shards/permits", permits=1, label="shard")
        if self._keep_time():
            yield from worker.call("keep", h=3, secret=(secret := self._rng.randbytes(16)))
            moved = yield from self._user(_MEMBER, self._elsewhere(worker))
            yield from moved.call(
                "resume", space=SPACE, h=1, name=b"s/shards", secret=secret, move=1, label="worker"
            )
        yield from observer.call("watch", space=SPACE, w=2, name=b"s/shards", permits=True)
        _require(observer.labels(2) == ["shard", "worker"], f"a new watch shows {observer.labels(2)}")
        yield from observer.call("unwatch", w=2)
        yield from worker.call("unlock", h=4)
        yield lambda: observer.labels(1) == ["worker"]
        yield from observer.call("space_close", space=SPACE)
        yield lambda: 1 not in observer.watches
        _require(observer.labels(2) == ["shard", "worker"], "a watch has got news after its end")

    def _read_leaders(self, worker: Session, observer: Session) -> Steps:
        yield from _lock(worker, 1, b"e/leader", identity="first", valblk=True)
        yield from _lock(worker, 2, b"plain/leader")
        for name, expected in ((b"e/leader", "first"), (b"plain/leader", None)):
            leader = (yield from observer.call("read", space=SPACE, name=name))["leader"]
            _require((leader and leader["label"]) == expected, f"a read of {name!r} shows {leader}")
        yield from worker.call("unlock", h=1)
        yield from worker.call("unlock", h=2)
        leader = (yield from observer.call("read", space=SPACE, name=b"e/leader"))["leader"]
        _require(leader is None, f"a read shows {leader} after its release")

    def _read_warnings(self) -> Steps:
        here = self._root.node
        for node in (here, here, self._elsewhere(self._root)):
            holder = yield from self._user(0, node)
            for h in (1, 2):
                yield from _lock(holder, h, b"%d/%d" % (holder.number, h))
        yield from self._root.call("confirm_facts")
        keep = self._keep_time()
        for limits, is_exceeded in (
            ({}, False),
            ({"MAX_KEPT_PER_SESSION": 2}, False),
            ({"MAX_KEPT_PER_SESSION": 1}, True),
            ({"RESUMED_PER_S": math.ceil(4e6 / (keep or 1))}, True),  # enough for this node, but not for all
        ):
            with shrunk({_LIMITS + name: value for name, value in (_AMPLE | limits).items()}):
                codes = [each["code"] for each in self._lockers[here.id].status()["findings"]]
            is_right = ("restart_too_large" in codes) == bool(is_exceeded and keep)
            _require(is_right, f"the status has the findings {codes} with {limits} and a keep time of {keep} µs")


def _lock(client: Session, h: int, name: bytes, **more: Any) -> Steps:
    return client.call("lock", space=SPACE, h=h, name=name, mode=EX, **more)
