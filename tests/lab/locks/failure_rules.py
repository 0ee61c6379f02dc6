"""The rule for lockspaces that demand something after a node failure.

FAILURE   If a node fails while its client holds a lock, no client gets an incompatible one before the node is
          fenced, an application has recovered and the lock delay is over, as far as the lockspace demands these.

The rule keeps its own record. It sees requests, replies, views, fence agents and whether a node keeps its table.
It never sees the failures or the options in a table: a failure that the product forgets must not be forgotten here.
In doubt it demands nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from dlm.protocol.modes import COMPATIBLE, NL
from dlm.table.lockspace_options import DELAY, FENCING, RECOVERY, Options, words
from tests.lab.locks.table_watch import Entered
from vsync.testing.evs_views import Violation
from vsync.types.views import RingId, View

if TYPE_CHECKING:
    from dlm.node.service import DlmService
    from tests.lab.ring.simulator.cluster import SimCluster


_BITS = {"fencing": FENCING, "recovery": RECOVERY, "lock_delay_ms": DELAY}
_ALL = FENCING | RECOVERY | DELAY
_ANSWERED = frozenset({"lock", "lock_all", "convert", "space_create", "space_open", "space_set", "space_release"})
_DRIFT = 0.97  # of a delay that has certainly passed in true time


@dataclass(slots=True, eq=False)
class _Lock:
    """A lock that its client was granted and has not touched since."""

    node: int
    space: str
    name: bytes
    mode: int
    needs: int  #: what must still happen if its node fails
    delay: int  #: µs
    failed_at: int | None = None  #: true time of the first primary view that has dropped it
    forgotten: bool = False  #: a table has begun empty since, so only a lockspace that demands fencing protects it
    back: bool = False  #: its node has started over
    in_doubt_since: int | None = None  #: its node is in a primary view, and has not shown yet if it keeps its table


@dataclass(frozen=True, slots=True)
class _Request:
    verb: str
    args: Mapping[str, Any]
    space: str
    sent: int
    loosens: int  #: the demands that it may end
    demanded: int  #: what the lockspace certainly demanded when it was sent


class FailureRules:
    """FAILURE. ``default``: the options of that lockspace in all files."""

    def __init__(self, cluster: SimCluster, default: Options) -> None:
        self._cluster = cluster
        self._default = default.needs, default.lock_delay_ms
        self._known: dict[tuple[int, str], tuple[int, int]] = {}  # by node and lockspace: demands and delay in ms
        self._loosened: dict[tuple[str, int], int] = {}  # by lockspace and demand: when that was last answered
        self._loosening: list[_Request] = []  # without a reply
        self._requests: dict[tuple[int, int, int], _Request] = {}  # by node, session and number
        self._names: dict[tuple[int, int, int], tuple[str, bytes]] = {}  # by node, session and handle
        self._held: dict[tuple[int, int, int], _Lock] = {}  # likewise
        self._failed: list[_Lock] = []
        self._views: dict[RingId, int] = {}  # by primary view: true time of its first installation
        self._dropped: dict[int, int] = {}  # by node: true time of the first primary view that it has missed
        self._empty_starts: set[RingId] = set()

    # -- nodes

    def watch(self, node: int, locker: DlmService) -> None:
        """See the views and the orderly stop of a lock manager that starts."""
        view, leaving = locker.view, locker.leaving
        self._starts_over(node)

        def see_view(installed: View, now: int) -> None:
            if installed.primary and not installed.transitional and installed.id not in self._views:
                self._primary(installed)
            view(installed, now)

        def see_leaving(now: int) -> None:
            self._forget(lambda lock: lock.node == node)
            leaving(now)

        locker.view, locker.leaving = see_view, see_leaving  # type: ignore[method-assign,assignment]

    def _primary(self, view: View) -> None:
        """The first node has installed this view. Absent nodes have failed; whether the others have is in doubt."""
        now = self._views[view.id] = self._cluster.scheduler.now
        for node in self._cluster.nodes.keys() - set(view.nodes):
            self._dropped.setdefault(node, now)
        for key, lock in list(self._held.items()):
            if lock.node not in view.nodes or lock.back:
                self._fail(key, now)
            elif lock.in_doubt_since is None:
                lock.in_doubt_since = now
        for lock in self._failed:
            present = lock.node in view.nodes
            lock.in_doubt_since = now if present and not lock.back else None
            if present:
                lock.needs &= ~FENCING

    def entered(self, seen: Entered) -> None:
        """A node has shown whether its locks go on."""
        node = seen.node
        self._dropped.pop(node, None)
        if seen.kept is not None:  # so a view that has dropped it never came into force
            self._failed = [lock for lock in self._failed if lock.back or lock.node != node]
        else:
            self._known = {key: known for key, known in self._known.items() if key[0] != node}
            for key in [key for key in self._held if key[0] == node]:
                self._fail(key, self._views[seen.view])
            self._starts_over(node)
            self._done(FENCING, lambda lock: lock.node == node)
        first = seen.empty and seen.view not in self._empty_starts
        for lock in (*self._held.values(), *self._failed):
            if lock.node == node:
                lock.in_doubt_since = None
            if first or (seen.empty and lock.node == node):
                lock.needs, lock.forgotten = lock.needs & FENCING, True
        if first:
            self._empty_starts.add(seen.view)

    def _fail(self, key: tuple[int, int, int], now: int) -> None:
        lock = self._held.pop(key)
        self._failed.append(lock)
        lock.failed_at = now
        if lock.in_doubt_since is not None:  # it may have failed then, and been back in the same view
            lock.failed_at, lock.needs, lock.in_doubt_since = lock.in_doubt_since, lock.needs & ~FENCING, None

    def _starts_over(self, node: int) -> None:
        for lock in (*self._held.values(), *self._failed):
            lock.back = lock.back or lock.node == node

    def agent_succeeds(self, stdin: bytes) -> None:
        """A fence agent with this input will report success."""
        lines = stdin.decode().splitlines()
        if "action=status" not in lines:
            self._done(FENCING, lambda lock: f"nodename=n{lock.node}" in lines)

    # -- clients

    def asked(self, node: int, session: int, rid: int, verb: str, args: Mapping[str, Any]) -> None:
        """A client has sent a request, whose arguments may be wrong in any way."""
        space, h, loosens = str(args.get("space", "default")), args.get("h"), 0
        if verb in ("unlock", "convert", "cancel") and isinstance(h, int):
            self._held.pop((node, session, h), None)
        elif verb in ("unlock_all", "space_close", "purge"):
            self.closed(node, session)
        elif verb == "break":
            self._forget(lambda lock: lock.name == args.get("name"))
        elif verb == "fence_ack":
            self._done(FENCING, lambda lock: lock.node == args.get("node"))
        elif verb == "recovered":
            self._done(RECOVERY, lambda lock: (lock.space, lock.node) == (space, args.get("node")))
        elif verb == "space_release":
            loosens = _ALL if args.get("force") else DELAY
        elif verb == "space_set":
            loosens = sum(bit for word, bit in _BITS.items() if word in args and args[word] is not True)
        if verb not in _ANSWERED:
            return
        request = _Request(verb, args, space, self._cluster.scheduler.now, loosens, self._demands(node, space)[0])
        self._requests[node, session, rid] = request
        if loosens:
            self._loosen(request)

    def closed(self, node: int, session: int) -> None:
        """A client has gone, or gives up locks without naming them."""
        self._held = {key: lock for key, lock in self._held.items() if key[:2] != (node, session)}
        for key, request in list(self._requests.items()):
            if key[:2] == (node, session) and not request.loosens:
                del self._requests[key]

    def answered(self, node: int, session: int, rid: int, ok: bool, data: Any) -> None:
        """A node has sent a reply. Raises ``Violation``."""
        request = self._requests.pop((node, session, rid), None)
        if request is None:
            return
        if request.loosens and (ok or data["code"] != "lost"):
            self._loosening.remove(request)
            self._note_loosened(request)
        if ok and request.verb == "space_release":  # the next lockspace of that name may demand less
            self._known = {key: known for key, known in self._known.items() if key[1] != request.space}
        if not ok or request.verb == "space_release":
            return
        if request.verb.startswith("space_"):
            self._learn(node, request, data)
        elif request.verb == "lock_all":
            names = sorted(_as_bytes(name) for name, _ in request.args["locks"])
            for name, row in zip(names, data["locks"], strict=True):
                self._check(node, request, request.space, name, row["mode"])
        elif request.verb == "convert":
            if named := self._names.get((node, session, request.args["h"])):
                self._check(node, request, *named, data["mode"])
        else:
            self._granted(node, session, request, data["mode"])

    # -- what lockspaces demand

    def _demands(self, node: int, space: str) -> tuple[int, int]:
        """Return what a lockspace certainly demands in the table of this node, and its delay in ms."""
        if (node, space) in self._known or space != "default":
            return self._known.get((node, space), (0, 0))
        needs, delay = self._default
        return sum(bit for bit in _BITS.values() if needs & bit and (space, bit) not in self._loosened), delay

    def _loosen(self, request: _Request) -> None:
        self._loosening.append(request)
        self._note_loosened(request)
        self._done(request.loosens, lambda lock: lock.space == request.space)
        for key, (needs, delay) in self._known.items():
            if key[1] == request.space:
                self._known[key] = needs & ~request.loosens, delay

    def _note_loosened(self, request: _Request) -> None:
        for bit in _BITS.values():
            if request.loosens & bit:
                self._loosened[request.space, bit] = self._cluster.scheduler.now

    def _learn(self, node: int, request: _Request, row: Mapping[str, Any]) -> None:
        """A reply states the options. Only a change is certainly ordered behind one that was answered before."""
        needs = 0
        for word, bit in _BITS.items():
            last = self._loosened.get((request.space, bit))
            under_way = any(each.space == request.space and each.loosens & bit for each in self._loosening)
            current = last is None or (request.verb == "space_set" and last < request.sent)
            if row[word] and current and not under_way:
                needs |= bit
        self._known[node, request.space] = needs, row["lock_delay_ms"]

    # -- locks

    def withheld(self) -> list[tuple[str, bytes]]:
        """Return lockspace and name of the locks of failed nodes that wait for fencing or recovery."""
        return [(lock.space, lock.name) for lock in self._failed if lock.needs & ~DELAY]

    def _granted(self, node: int, session: int, request: _Request, mode: int) -> None:
        space, name, key = request.space, _as_bytes(request.args["name"]), (node, session, request.args["h"])
        self._check(node, request, space, name, mode)
        self._names[key] = space, name
        needs, delay = self._demands(node, space)
        may_end_by_itself = request.args.get("cache") or request.args.get("max_hold_us")
        if needs and mode > NL and not may_end_by_itself:
            lock = self._held[key] = _Lock(node, space, name, mode, needs, delay * 1000)
            if node in self._dropped:  # a private name, within its lease: the others count from its failure
                lock.in_doubt_since, lock.needs = self._dropped[node], needs & ~RECOVERY

    def _check(self, node: int, request: _Request, space: str, name: bytes, mode: int) -> None:
        for lock in self._failed:
            if lock.name != name or lock.space != space or COMPATIBLE[lock.mode][mode]:
                continue
            if lock.in_doubt_since is not None and not lock.back:
                continue
            if lock.node == node and not lock.back:
                continue  # it has not heard of its failure, and decides about its private names within its lease
            assert lock.failed_at is not None
            needs = lock.needs & request.demanded & self._demands(node, space)[0] if lock.forgotten else lock.needs
            if self._cluster.scheduler.now >= lock.failed_at + lock.delay * _DRIFT:
                needs &= ~DELAY
            if needs:
                text = f"node {node} grants {name!r} in {space!r}, which node {lock.node} held when it failed"
                raise Violation("FAILURE", f"{text}, without waiting for {words(needs)}")

    def _done(self, bits: int, which: Callable[[_Lock], bool]) -> None:
        for lock in filter(which, (*self._held.values(), *self._failed)):
            lock.needs &= ~bits

    def _forget(self, which: Callable[[_Lock], bool]) -> None:
        self._done(_ALL, which)


def _as_bytes(name: str | bytes) -> bytes:
    return name.encode() if isinstance(name, str) else name
