"""Valid traffic to start from, made by real cores. So it follows every change of a format."""

from __future__ import annotations

from collections import Counter, deque
from functools import cache
from typing import Any

from msgpack import packb

from dlm.node.service import DlmService
from tests.fuzz.freezing import frozen
from vsync.core.core import Core, Push, Reply
from vsync.core.flight_recorder import Recorder
from vsync.ring import LogEvent, Persist, Send
from vsync.service import Credentials
from vsync.services.status import MANAGEMENT_VERBS
from vsync.types.node_list import ADOPTING, DIGEST_BYTES
from vsync.types.timing import Timing
from vsync.types.views import ClusterConfig, Peer

NAME = "fuzz"
PEERS = tuple(Peer(node, f"n{node}", (f"127.0.0.1:{7400 + 10 * node}",)) for node in (1, 2, 3))
ROOT, USER = 1, 2  #: sessions at each node
SECOND = 1_000_000

#: Each node asks for these first: then there are holders, waiters, a lockspace and a group.
PREPARED: list[tuple[str, str, dict[str, Any]]] = [
    ("dlm", "space_create", {"space": "wéb", "permissions": 0o666, "value_limit": 9, "exclusive": False}),
    ("dlm", "lock", {"h": 1, "name": b"a", "mode": 3, "blocking": True}),
    ("dlm", "lock", {"h": 2, "name": b"b", "mode": 5, "persistent": True, "valblk": True}),
    ("group", "join", {"group": "g"}),
]
_WHOSE = {"space": "default", "no_quorum": "wait", "timeout_us": 1000, "xid": 1, "owner": 1}
_LIST = {"space": "default", "prefix": b"", "after": b"", "limit": 5}
_NAME = {"space": "default", "name": b"b"}
_NODE = {"name": "d", "addresses": ["127.0.0.1:7440"], "votes": 1}
_OPTIONS = {"answer": "stable", "lock_delay_ms": 1, "fencing": False, "recovery": True}
REQUESTS = [
    *PREPARED,
    ("dlm", "lock", {"h": 3, "name": b"b", "mode": 5, "value": b"", "noqueue": False, "orphan": False, **_WHOSE}),
    ("dlm", "lock", {"h": 4, "name": b"c", "mode": 5, "cache": True, "blocking": True, "fences": 4}),
    ("dlm", "lock", {"h": 9, "name": b"\xff", "mode": 5, "space": "wéb"}),
    ("dlm", "lock_all", {"h": 5, "locks": [[b"a", 3], [b"d", 5]], **_WHOSE}),
    ("dlm", "convert", {"h": 1, "mode": 5, "value": b"", "timeout_us": 1000, "convdeadlk": True}),
    *(("dlm", verb, _LIST) for verb in ("ls", "ls_fresh")),
    *(("dlm", verb, {**_LIST, "contains": b"a", "node": 1, "pid": 1, "fresh": True}) for verb in ("find", "waits")),
    *(("dlm", verb, {**_NAME, "local": False}) for verb in ("show", "show_fresh", "why")),
    ("dlm", "summary", _NAME),
    *(("dlm", verb, {**_NAME, "limit": 5, "position": 3, "at": 3}) for verb in ("history", "held_at")),
    ("dlm", "pin", {"h": 1, "on": True}),
    ("dlm", "reads_marks", {"in_order": True}),
    *(("dlm", verb, {}) for verb in ("watch_keeping", "move_turn", "ready", "farewell")),
    ("dlm", "auto_keep", {"secret": bytes(16)}),
    ("dlm", "break", {"name": b"b", "space": "default", "node": 1, "session": 1, "h": 2, "fence": 1 << 62}),
    ("dlm", "confirm_break", {"h": 2}),
    ("dlm", "in_use", {"h": 4}),
    ("dlm", "cancel", {"h": 2}),
    ("dlm", "unlock", {"h": 2, "value": b"v", "valblk": True, "cancel": False}),
    ("dlm", "unlock_all", {"locks": [{"h": 1, "value": b"v", "valblk": True}, {"h": 5}]}),
    *(("dlm", "drain", {"on": on}) for on in (True, False)),
    ("dlm", "purge", {"node": 2, "pid": 0}),
    ("dlm", "space_create", {"space": "new", "no_quorum": "fail", **_OPTIONS}),
    ("dlm", "space_set", {"space": "wéb", **_OPTIONS}),
    *(("dlm", verb, {"space": "wéb"}) for verb in ("space_open", "waiting", "recoveries", "recover_watch")),
    ("dlm", "space_close", {"space": "new"}),
    ("dlm", "space_release", {"space": "wéb", "force": 0}),
    ("dlm", "recovered", {"space": "wéb", "node": 3, "position": 1}),
    *(("dlm", verb, {"node": 3}) for verb in ("fence_ack", "fence_check")),
    *(("dlm", verb, {}) for verb in ("space_ls", "failures", "fences", "stats")),
    ("group", "join_owned", {"group": "o", "data": b"d", "permissions": 0o600, "changes": True}),
    ("group", "ls", {"after": "g"}),
    ("group", "report", {"group": "g", "data": b"d"}),
    ("group", "replicas", {"after": ""}),
    ("node", "status", {"brief": True}),
    ("group", "join_with", {"group": "h", "data": b"d"}),
    *(("group", verb, {"group": "g", "watch": 1}) for verb in ("watch", "unwatch", "accepted")),
    ("group", "send", {"group": "g", "data": b"d", "order": "safe", "wait": True}),
    ("group", "sends", {"group": "g", "batch": packb([b"a", b"b"]), "order": "agreed"}),
    ("group", "claim", {"group": "g", "ring": "1.1", "epoch": [1, 1, 1], "force": False, "data": b"d"}),
    ("group", "sends", {"group": "g", "batch": packb([b"a"]), "to": [1, 1]}),
    ("group", "flush", {}),
    ("group", "leave", {"group": "g"}),
    *(("node", verb, {}) for verb in ("status", "members", "groups", "watch", "record")),
    ("nodes", "move", {"after": bytes(8), "addresses": ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7013"]}),
    *(("nodes", verb, {}) for verb in ("ls", "settings", "remove_link", "word")),
    ("nodes", "set_view", {"nodes": ["n1", 2], "off": ["3"], "after": 1, "wait_ms": 100}),
    ("nodes", "configure", {"settings": {"timing.lease_ms": 3000, "quorum.policy": "majority"}}),
]
#: Another user keeps a lock, moves it, steps back, and keeps it again. It expires when that session has ended.
_SECRET = {"secret": bytes(16)}
KEEPING = [
    ("dlm", "lock", {"h": 20, "name": b"k", "mode": 3, "one_of": 2}),
    ("dlm", "keep", {"h": 20, "keep_us": 1000, **_SECRET}),
    ("dlm", "resume", {"h": 21, "name": b"k", "space": "default", "move": 1, **_SECRET}),
    ("dlm", "unkeep", {"h": 21}),
    ("dlm", "keep", {"h": 21, "keep_us": 1000, **_SECRET}),
]
#: The cluster is adopted, and changes its key store: alone, and with a node.
PRESENT_LIST = "<node list>"  #: stands for the digest of the node list at the node that is asked
_STORED = {"after": PRESENT_LIST, "digest": bytes(DIGEST_BYTES), "stored_at": [1, 2, 3], "beside": None}
MANAGING = [
    ("nodes", "key_store", {**_STORED, "digest": ADOPTING}),
    ("nodes", "key_store", _STORED),
    ("nodes", "key_store", {**_STORED, "beside": ["add", 4, "d", ["127.0.0.1:7440"], 0]}),
]
#: These would disturb the requests after them.
LAST_REQUESTS = [
    *(("dlm", verb, {}) for verb in ("record", "record_read", "record_end")),
    ("nodes", "end_probation", {"node": 2}),
    ("node", "reload_keys", {"force": True}),
    ("node", "rows", {"store": "facts"}),
    ("node", "snapshot", {"store": "facts"}),
    ("node", "snapshot", {"store": "states", "own": True}),
    ("node", "block", {"key": bytes(32)}),
    *(("node", verb, {}) for verb in MANAGEMENT_VERBS),  # these cores have no management, and refuse them
    ("node", "bootstrap", {"override": True}),
    *(("nodes", verb, {"node": 3, **_NODE}) for verb in ("set", "replace")),
    ("nodes", "add", {"node": "4", **_NODE}),
    ("nodes", "remove", {"node": "n3"}),
    ("nodes", "add_link", {"addresses": {peer.name: f"127.0.0.2:{peer.node}000" for peer in PEERS}}),
]


def config(node: int) -> ClusterConfig:
    return ClusterConfig(NAME, node, PEERS, Timing(keep=0), packet_bytes=400, history=8, answer="delivery")


class Cluster:
    """Three cores on a perfect network. Unlike the simulator's cluster it is small, and can be pickled."""

    def __init__(self, locks: bool) -> None:
        self.locks = locks
        self.now = SECOND
        self.cores: dict[int, Core] = {}
        self.disk: dict[int, bytes] = {}
        self.under_way: deque[tuple[int, bytes]] = deque()
        self.events: Counter[str] = Counter()
        self.told: list[Reply | Push] = []

    def start(self, node: int, recorder: Recorder | None = None) -> None:
        services = [DlmService(config(node))] if self.locks else []
        core = self.cores[node] = Core(config(node), self.now, services, self.disk.get(node), 0, recorder)
        core.start(self.now)
        for session, uid in (ROOT, 0), (USER, 1000):
            core.open_session(session, Credentials(100 + session, uid, uid, "program"), self.now)
        self.carry_out(node)

    def request(self, node: int, service: str, verb: str, args: dict[str, Any], session: int = ROOT) -> None:
        if args.get("after") == PRESENT_LIST:
            args = {**args, "after": self.cores[node].node_list.digest}
        self.cores[node].request(session, 1, service, verb, args, self.now)
        self.carry_out(node)

    def receive(self, node: int, frame: bytes) -> None:
        self.now += 100
        if node in self.cores:
            self.cores[node].receive(frame, self.now)
            self.carry_out(node)

    def fire(self) -> None:
        """Go on to the next timer."""
        due, node = min((core.next_deadline() or self.now + SECOND, node) for node, core in self.cores.items())
        self.now = max(self.now + 1, due)
        self.cores[node].fire(self.now)
        self.carry_out(node)

    def step(self) -> None:
        if self.under_way:
            self.receive(*self.under_way.popleft())
        else:
            self.fire()

    def run(self, us: int) -> None:
        end = self.now + us
        while self.now < end:
            self.step()

    def carry_out(self, node: int) -> None:
        for output in self.cores[node].take_outputs():
            kind = type(output)
            if kind is Send:
                self.under_way += [(to, output.frame) for to in output.to]
            elif kind is Persist:
                self.disk[node] = output.record
            elif kind is LogEvent:
                self.events[output.name] += 1
            elif kind in (Reply, Push):
                self.told.append(output)


class Story:
    """A cluster starts, works, loses a node with messages under way, and gets it back."""

    def __init__(self, locks: bool) -> None:
        self.frames: list[bytes] = []
        self.records: dict[bytes, None] = {}
        self.moments: list[bytes] = []  #: without locks: the pickled cluster, whenever a node has another state
        self.cluster = cluster = Cluster(locks)
        for node in 1, 2, 3:
            cluster.start(node)
        self._run(3 * SECOND)
        self._ask(PREPARED)
        cluster.told.clear()
        self.complete = frozen(cluster)  #: all nodes are members, so it can be adopted
        self._lose_a_node()
        cluster.told.clear()
        self.prepared = frozen(cluster)
        cluster.start(3)
        self._run(SECOND)
        cluster.request(1, "dlm", "record", {})
        cluster.request(1, "dlm", "record_read", {})
        self._run(1000)
        self._ask(REQUESTS)
        self._run(SECOND)
        self._keep_a_lock()
        self._manage()
        cluster.cores[2].close_session(ROOT, cluster.now)
        cluster.cores[3].leave(cluster.now)
        self._run(3 * SECOND)

    def _keep_a_lock(self) -> None:
        cluster = self.cluster
        cluster.request(1, "nodes", "configure", {"settings": {"timing.keep_ms": 10000}})
        self._run(4 * SECOND)
        for request in KEEPING:
            cluster.request(1, *request, USER)
            self._run(100_000)
        cluster.cores[1].close_session(USER, cluster.now)
        self._run(4 * SECOND)

    def _manage(self) -> None:
        for request in MANAGING:
            self.cluster.request(1, *request)
            self._run(SECOND // 2)

    def _lose_a_node(self) -> None:
        cluster = self.cluster
        for node, order in (1, "agreed"), (2, "safe"), (3, "agreed"):
            cluster.request(node, "group", "send", {"group": "g", "data": bytes(500), "order": order})
        self._keep_moment()
        while len(cluster.under_way) < 5:
            cluster.step()
        self._keep_moment()
        cluster.under_way.clear()
        del cluster.cores[3]
        self._run(4 * SECOND)

    def _ask(self, requests: list[tuple[str, str, dict[str, Any]]]) -> None:
        for request in requests:
            for node in self.cluster.cores:
                self.cluster.request(node, *request)
            self._run(10_000)

    def _run(self, us: int) -> None:
        cluster, end = self.cluster, self.cluster.now + us
        while cluster.now < end:
            before = self._states()
            if cluster.under_way:
                self.frames.append(cluster.under_way[0][1])
            cluster.step()
            self.records |= dict.fromkeys(cluster.disk.values())
            if self._states() != before:
                self._keep_moment()

    def _states(self) -> list[Any]:
        return [core.engine.state for core in self.cluster.cores.values()]

    def _keep_moment(self) -> None:
        if not self.cluster.locks:
            self.cluster.told.clear()
            self.moments.append(frozen(self.cluster))


@cache
def story(locks: bool = True) -> Story:
    return Story(locks)
