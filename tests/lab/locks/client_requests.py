"""The requests that simulated clients send to lock managers; scripted tests use them, too."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from random import Random
from typing import Any

from dlm.node.service import DlmService
from dlm.protocol.modes import EX, NONE
from tests.lab.locks.rules import FenceRules, HolderRules, ValueRules
from tests.lab.locks.simulated_clients import Client, Handle, Operation, Page
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SimNode


class ClientRequests:
    """All clients of a cluster, and the requests that they can send to their nodes."""

    def __init__(self, rng: Random) -> None:
        self.cluster: SimCluster
        self.lockers: dict[int, DlmService] = {}  #: by node: the lock manager of its present process
        self.clients: list[Client] = []
        self.orphans: list[Handle] = []  #: persistent locks of clients that have ended
        self.left: list[Handle] = []  #: the same, also if they may be gone; until somebody tries to adopt one
        self.met: Counter[str] = Counter()  #: how often rare things happened, by name: tests see that they do
        self._rng = rng
        self._late = 0  #: µs until a slow client reads its socket, at most
        self._sessions = 100
        self._by_session: dict[tuple[int, int, int], Client] = {}  #: by node, its incarnation and session
        self._pages: dict[int, Page] = {}
        self._purged: set[int] = set()  #: nodes whose orphans may be removed at any time
        self._broken: set[tuple[int, int]] = set()  #: session and handle of locks that may be broken at any time
        self._taken: set[bytes] = set()  #: names whose orphans a program may adopt or break at any time
        self._unanswered: dict[tuple[int, int], Operation] = {}  #: multi-locks, by session and request
        self._holders = HolderRules()
        self._fences = FenceRules()
        self._values = ValueRules()

    # -- sessions

    def connect(self, node: SimNode) -> Client:
        """Start a client process with a session at the present daemon of this node."""
        self._sessions += 1
        lag = self._late if self._late and self._rng.random() < 0.5 else 0
        client = Client(node, self._sessions, self._pages[node.id], node.incarnation, lag)
        self.clients.append(client)
        self._by_session[(node.id, node.incarnation, client.session)] = client
        node.open_session(client.session, f"client{client.session}")
        return client

    def end(self, client: Client) -> None:
        """End the client process: its handles first, then its socket. Persistent locks become orphans."""
        client.alive = False
        for handle in client.handles.values():
            if handle.persistent and handle.held:
                self.left.append(handle)
            stays = client.node.id not in self._purged and (client.session, handle.h) not in self._broken
            if handle.persistent and handle.held and stays and handle.name not in self._taken:
                self.orphans.append(handle)
            else:
                handle.over = True
        client.pending.clear()
        self._forget_multilocks(client)
        self.clients.remove(client)
        client.node.close_session(client.session)

    def switch_on(self, node: SimNode) -> None:
        """Start the host again, unless it was removed from the cluster."""
        if self.cluster.nodes.get(node.id) is node:
            node.start()

    def switched_off(self, node: SimNode) -> None:
        """The host is off: its daemon and its clients are gone, with everything that they believed."""
        for client in [client for client in self.clients if client.node is node]:
            client.alive = False
        self.clients = [client for client in self.clients if client.alive]
        self._forget_orphans(lambda orphan: orphan.client.node is node)
        self._holders.switched_off(node)

    # -- requests

    def lock(self, client: Client, name: bytes, mode: int = EX, noqueue: bool = False, **more: Any) -> Operation:
        """Request a lock; the operation has its handle."""
        handle = client.new_handle(name)
        if more.get("orphan"):
            self._forget_orphans(lambda orphan: orphan.client.node is client.node and orphan.name == name)
        return self.ask("lock", handle, mode, noqueue, {"name": name, **more})

    def lock_all(
        self, client: Client, asked: Sequence[tuple[bytes, int]], noqueue: bool = False, **more: Any
    ) -> Operation:
        """Request a multi-lock; the operation has the first handle, and all of them in ``together``."""
        asked = sorted(asked)
        handles = tuple(client.new_handle(name) for name, _ in asked)
        for handle, (_, mode) in zip(handles, asked, strict=True):
            handle.asked = mode
        return self.ask("lock_all", handles[0], NONE, noqueue, {"locks": asked, **more}, handles)

    def unlock_all(self, client: Client, handles: Sequence[Handle]) -> Operation:
        """Release several locks with one request."""
        for handle in handles:
            client.drop(handle)
        locks = [{"h": handle.h} for handle in handles]
        return self.ask("unlock_all", Handle(client, 0, b""), NONE, False, {"locks": locks})

    def convert(self, handle: Handle, mode: int, noqueue: bool = False, **more: Any) -> Operation:
        """Request another mode. From now on the client relies only on what it keeps in any case."""
        if more.get("valblk"):
            more["value"] = _stamp(handle)
            self._values.asks(handle)
        handle.asks_for(mode, _flags(more))
        return self.ask("convert", handle, mode, noqueue, more)

    def unlock(self, handle: Handle, **more: Any) -> Operation:
        """Release a lock. The client stops relying on it now, not when the reply comes."""
        handle.client.drop(handle)
        if more.get("valblk") and "value" not in more:
            more["value"] = _stamp(handle)
            self._values.asks(handle)
        return self.ask("unlock", handle, NONE, False, more)

    def cancel(self, handle: Handle) -> Operation:
        """Cancel the request in progress."""
        together: tuple[Handle, ...] = ()
        if handle.operation is not None:
            together, handle.operation.given_up = handle.operation.together, True
        for each in together or (handle,):
            each.canceling = True
        return self.ask("cancel", handle, NONE, False, {}, together)

    def purge(self, client: Client, node: int) -> Operation:
        """Remove the orphans of a node. No client relies on them from now on."""
        if client.node.id != node:
            self._purged.add(node)  # the other node removes them later, and this client gets no notice of it
        self._forget_orphans(lambda orphan: orphan.client.node.id == node)
        return self.ask("purge", Handle(client, 0, b""), NONE, False, {"node": node})

    def break_lock(self, client: Client, handle: Handle) -> Operation:
        """Break the lock of any client. That one relies on it as long as it is valid; nobody does on an orphan."""
        holder = handle.client
        self._broken.add((holder.session, handle.h))
        self._forget_orphans(lambda orphan: orphan is handle)
        lock = {"node": holder.node.id, "session": holder.session, "h": handle.h, "fence": handle.fence}
        return self.ask("break", Handle(client, 0, handle.name), NONE, False, {"name": handle.name, **lock})

    def post(self, client: Client, verb: str, **args: Any) -> None:
        """Send a request that gets no reply."""
        if client.connected:
            client.node.request(client.session, 0, "dlm", verb, args)

    def ask(
        self,
        verb: str,
        handle: Handle,
        mode: int,
        noqueue: bool,
        more: dict[str, Any],
        together: tuple[Handle, ...] = (),
    ) -> Operation:
        """Send a request."""
        client = handle.client
        operation = client.begin(verb, handle, mode, self.cluster.scheduler.now, noqueue, _flags(more), together)
        args = {"h": handle.h, **more} if handle.h else more
        if verb == "lock_all":
            self._unanswered[client.session, operation.rid] = operation
            args["noqueue"] = noqueue
        elif mode != NONE:
            args.update(mode=mode, noqueue=noqueue)
        client.node.request(client.session, operation.rid, "dlm", verb, args)
        return operation

    # -- what the clients believe

    def believes(self, handle: Handle, new_fence: bool) -> None:
        """A client holds this lock from now on, or holds it in another mode. Raises ``Violation``."""
        self._holders.granted(handle)
        if new_fence:
            self._fences.granted(handle)

    def with_orphans(self) -> list[SimNode]:
        """Return the running nodes that hold locks of processes which have ended."""
        return [self.cluster[node] for node, locker in self._running() if locker.sessions.orphans]

    def _running(self) -> list[tuple[int, DlmService]]:
        hosts = self.cluster.nodes
        return [(node, self.lockers[node]) for node in sorted(self.lockers) if node in hosts and hosts[node].up]

    def _forget_multilocks(self, client: Client) -> None:
        for key in [key for key in self._unanswered if key[0] == client.session]:
            del self._unanswered[key]

    def _give_up_orphans(self, name: bytes) -> None:
        self._taken.add(name)
        self._forget_orphans(lambda orphan: orphan.name == name)

    def _forget_orphans(self, which: Callable[[Handle], bool]) -> None:
        for orphan in self.orphans:
            orphan.over = orphan.over or which(orphan)
        self.orphans = [orphan for orphan in self.orphans if not orphan.over]


def _flags(more: dict[str, Any]) -> frozenset[str]:
    """Return the names of the flags that are set."""
    return frozenset(word for word, given in more.items() if given)


def _stamp(handle: Handle) -> bytes:
    """Return the value that a holder writes: its fence, which says who it was."""
    return handle.fence.to_bytes(8, "big")
