"""Simulated client processes, and what each believes about its locks.

When the daemon ends, its clients still believe in their locks until the deadline in the daemon's lease page. When a
client ends, its locks end at once: the library marks them as lost before it closes the socket.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from dlm.protocol.modes import CR, CW, NL, NONE, PR, is_down, is_middle

if TYPE_CHECKING:
    from tests.lab.ring.simulator.host import SimNode


def join_name(space: str, name: bytes) -> bytes:
    """Return what clients and rules call a name: ``b"space/name"``, and in ``default`` the name alone."""
    return name if space == "default" else space.encode() + b"/" + name


def split_name(name: bytes) -> tuple[str, bytes]:
    """The inverse of ``join_name``."""
    space, _, rest = name.rpartition(b"/")
    return space.decode() or "default", rest


@dataclass(slots=True)
class Page:
    """The page in which a daemon tells its clients until when their leases run; it outlives the daemon."""

    generation: int = 0
    deadline: int = 0  #: boot-time µs of its host
    own: dict[int, Page] = field(default_factory=dict)  #: by session: the pages that differ from this one


@dataclass(slots=True)
class Operation:
    """A request. ``mode`` is the requested one."""

    verb: str
    rid: int
    handle: Handle
    mode: int
    since: int  #: true time of the request
    noqueue: bool = False
    flags: frozenset[str] = frozenset()  #: its other flags, by name
    together: tuple[Handle, ...] = ()  #: all handles of a multi-lock
    listened: bool = False  #: its handle wanted blocking callbacks before this request
    given_up: bool = False  #: it was cancelled; the locks of a multi-lock may end one after the other
    ok: bool | None = None  #: ``None`` until the client has read the reply
    data: Any = None  #: the result or error of the reply


@dataclass(slots=True)
class Handle:
    """One lock as its client sees it. ``mode`` is the one that the client relies on now."""

    client: Client
    h: int
    name: bytes
    mode: int = NONE
    asked: int = NONE  #: the requested mode, in a multi-lock
    granted: int = NONE  #: the mode in the last reply
    fence: int = 0
    generation: int = 0
    over: bool = False  #: released or lost, or its process has ended
    operation: Operation | None = None  #: the lock request or conversion in progress
    canceling: bool = False
    listens: bool = False  #: it wants blocking callbacks
    grant_lost: bool = False  #: its lockspace was lost while it waited, so a grant is worth nothing
    persistent: bool = False  #: the lock stays as an orphan when its process ends

    @property
    def held(self) -> bool:
        """True if the client believes that it holds the lock, whatever its lease says."""
        return self.mode != NONE and not self.over

    @property
    def lock(self) -> tuple[int, int]:
        """The session and the number of its lock."""
        return self.client.session, self.h

    @property
    def node(self) -> int:
        """The node of its session."""
        return self.client.node.id

    def valid(self) -> bool:
        """True if the client may rely on the lock now."""
        generation, deadline = self.client.lease()
        return self.held and self.generation == generation and self.client.node.clock() < deadline

    def asks_for(self, mode: int, flags: frozenset[str] = frozenset()) -> None:
        """Begin a conversion. The client stops relying now on what it may take away, as others may have that before
        the client reads the reply.
        """
        results = [mode, *(other for word, other in (("altpr", PR), ("altcw", CW)) if word in flags)]
        self.mode = NL if "convdeadlk" in flags else self.granted
        for result in results:
            if is_down(self.mode, result):
                self.mode = result
            elif is_middle(self.mode, result):
                self.mode = CR

    def __str__(self) -> str:
        client = self.client
        return f"node {client.node.id} session {client.session} handle {self.h}"


@dataclass(slots=True)
class Client:
    """One client process and its session."""

    node: SimNode
    session: int
    page: Page
    incarnation: int  #: incarnation of the daemon to which it is connected
    lag: int = 0  #: µs until it reads a message, at most; 0: at once
    alive: bool = True
    stopped: bool = False  #: it reads no message and does nothing, but its handles are valid as its pages say
    purged: bool = False  #: it has purged its own locks, which end one after the other
    space: str = "default"  #: where it asks for its next lock
    spaces: set[str] = field(default_factory=lambda: {"default"})  #: those that it has opened
    rid: int = 0
    next_handle: int = 0
    handles: dict[int, Handle] = field(default_factory=dict)
    pending: dict[int, Operation] = field(default_factory=dict)  #: by request number: those without a reply
    inbox: deque[Callable[[], None]] = field(default_factory=deque)  #: the messages in its socket

    @property
    def connected(self) -> bool:
        """True if the client and its daemon run."""
        return self.alive and self.node.up and self.node.incarnation == self.incarnation

    def lease(self) -> tuple[int, int]:
        """Return generation and deadline of its lease."""
        page = self.page.own.get(self.session, self.page)
        return page.generation, page.deadline

    def new_handle(self, name: bytes) -> Handle:
        """Make a handle with the next number."""
        self.next_handle += 1
        handle = self.handles[self.next_handle] = Handle(self, self.next_handle, name)
        return handle

    def begin(
        self,
        verb: str,
        handle: Handle,
        mode: int,
        now: int,
        noqueue: bool = False,
        flags: frozenset[str] = frozenset(),
        together: tuple[Handle, ...] = (),
    ) -> Operation:
        """Note a request that will be sent now."""
        self.rid += 1
        operation = Operation(verb, self.rid, handle, mode, now, noqueue, flags, together)
        self.pending[self.rid] = operation
        if verb in ("lock", "convert", "lock_all"):
            for each in together or (handle,):
                each.operation, operation.listened = operation, each.listens
                each.listens = "blocking" in flags
        return operation

    def drop(self, handle: Handle) -> None:
        """The handle is over."""
        handle.over = True
        self.handles.pop(handle.h, None)
