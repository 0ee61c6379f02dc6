"""``dlm.connect`` and ``dlm.Client``: a session with a node, and the locks it takes, for threads.

::

    with dlm.connect() as locks:
        with locks.lock("reports/nightly", timeout=10) as held:
            storage.write(report, fence=held.fence)

The body of a ``with`` block runs only if the lock is held. A lock has no time to live: it lasts as long as its
session, its node and the primary component. If one of them ends earlier, ``held`` reports the loss.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any, Literal, Protocol, Self, overload

from dlm.client import failures as node_failures
from dlm.client import lockspaces
from dlm.client.base import ClientBase
from dlm.client.lock import Lock, LockAll
from dlm.recipes import Recipes, ReentrantLock
from dlm.recipes.lock_object import check_plain_number
from dlm.session import breaking, inspection, replies
from dlm.session.connection import USUAL_PATIENCE, Connection, Dropped
from dlm.session.deadline import Timeout, checked_timeout
from dlm.session.flows import Claims, blocking, blocking_call, run
from dlm.session.handle_group import NameAndMode, merged
from dlm.session.held import Held, HeldAll, OnLost
from dlm.session.keeping.kept import Keep
from dlm.session.requests import WhenNoQuorum
from dlm.session.threads import ThreadDriver
from dlm.types.locks import Mode
from dlm.types.names import name_bytes
from vsync.helpers.clock import boot_us
from vsync.ipc import socket_channel
from vsync.ipc.channel import Channel

__all__ = ["Client", "Lock", "connect"]

_EX = Mode.EX  # to look a member of an enum up is slow
_PLAIN = frozenset({"timeout", "cache"})


class HasChannel(Protocol):
    """What a ``Client`` needs of a ``vsync.Node``."""

    def channel(self, name: str = ...) -> Channel:
        """Open a new session with the node."""
        ...


def connect(
    url: str | os.PathLike[str] | None = None,
    *,
    space: str = "default",
    create: bool = True,
    name: str | None = None,
    patience: Timeout = USUAL_PATIENCE,
    reconnect: bool = True,
    dropped: Dropped = "keep",
    keep: Keep = None,
) -> Client:
    """Open a session with the local daemon and return its client.

    ``url`` is ``unix:///path`` or a path. The default is ``$VSYNC_URL``, else ``unix:///run/vsync/vsyncd.sock``.
    ``name`` is the name under which others see this client; the default is that of the program.

    ``space`` is the lockspace whose names the client locks (docs/lockspaces.md). If it is missing it is created,
    which waits for the primary component. With ``create=False`` a missing lockspace raises ``NoSuchSpace`` at once.

    After a restart of the daemon, and in a forked child, the next call opens a new session; not with
    ``reconnect=False``. ``patience`` is how many seconds this call and later ones wait for a daemon that is away;
    ``None``: without limit. By default they wait only for a planned restart, as long as the cluster's keep time.
    ``dropped="release"`` releases a lock whose handle the program drops; by default it stays held, with a warning.

    In a cluster with a keep time, locks stay valid across a planned restart of the daemon, and remote ones also
    across its crash (docs/restarts.md). ``keep=True`` makes each lock outlive a crash, from its grant on; a number
    of seconds does that with a shorter time than the cluster's. ``keep=False`` keeps no lock.

    Raises ``NotConnected`` if no daemon answers there.
    """
    client = Client(
        url, space=space, create=create, name=name, patience=patience, reconnect=reconnect, dropped=dropped,
        keep=keep,
    )  # fmt: skip
    return run(client._open_or_close())


class Client(ClientBase[Held, HeldAll], Recipes):
    """A connection to a node, and the locks it takes. Any thread and any signal handler may use it.

    ``close``, or the end of ``with``, releases all locks that are still held.
    """

    handle_class = Held
    _multilock = LockAll

    def __init__(
        self,
        node: HasChannel | str | os.PathLike[str] | None = None,
        *,
        url: str | os.PathLike[str] | None = None,
        space: str = "default",
        create: bool = True,
        name: str | None = None,
        patience: Timeout = USUAL_PATIENCE,
        reconnect: bool = True,
        dropped: Dropped = "keep",
        keep: Keep = None,
    ) -> None:
        """Make a client that connects at its first use, so it may stand at the top of a module.

        ``node`` is the daemon's URL; the arguments are those of ``connect``. With a ``vsync.Node`` of this process
        instead, the session is opened at once; that raises ``NotConnected`` if the node does not run.
        ``url=`` is another way to pass the URL, as in ``connect``. Passing both raises ``TypeError``.
        """
        if url is not None:
            if node is not None:
                raise TypeError("Client() got both node and url; pass only one of them")
            node = url

        async def channel() -> Channel:
            if node is None or isinstance(node, str | os.PathLike):
                with replies.connecting(socket_channel.url_of(node)):
                    return socket_channel.connect(node, name)
            with replies.connecting():
                return node.channel() if name is None else node.channel(name)

        super().__init__(Connection(ThreadDriver, channel, patience, reconnect, dropped, keep), space, create)
        self.connection.attach(node)
        if hasattr(node, "channel"):
            run(self._open_or_close())

    @classmethod
    def over(
        cls, channel: Channel, *, space: str = "default", create: bool = True, clock_us: Callable[[], int] = boot_us
    ) -> Self:
        """Return a client that uses an open channel. ``clock_us`` is the clock of the lease, in microseconds."""
        return run(cls(space=space, create=create)._use(channel, clock_us)._open_or_close())

    # -- taking locks

    @overload
    def lock(  # type: ignore[overload-overlap]  # a variable flag gives Lock, as programs have it annotated
        self, name: str | bytes, mode: Mode | str = ..., timeout: Timeout = ..., *, no_quorum: WhenNoQuorum = ...,
        on_lost: OnLost | None = ..., xid: int | None = ..., reentrant: Literal[True], cache: bool | None = ...,
        keep: Keep = ...,
    ) -> ReentrantLock: ...  # fmt: skip

    @overload
    def lock(
        self, name: str | bytes, mode: Mode | str = ..., timeout: Timeout = ..., *, no_quorum: WhenNoQuorum = ...,
        on_lost: OnLost | None = ..., xid: int | None = ..., reentrant: bool = ..., cache: bool | None = ...,
        keep: Keep = ...,
    ) -> Lock: ...  # fmt: skip

    @check_plain_number
    def lock(
        self,
        name: str | bytes,
        mode: Mode | str = Mode.EX,
        timeout: Timeout = None,
        *,
        no_quorum: WhenNoQuorum = "wait",
        on_lost: OnLost | None = None,
        xid: int | None = None,
        reentrant: bool = False,
        cache: bool | None = None,
        keep: Keep = None,
    ) -> Lock | ReentrantLock:
        """Return a lock to be taken by ``with``, as often as you like. The arguments are those of ``acquire``.

        With ``reentrant=True`` a thread that holds the lock can take it again.
        """
        return (ReentrantLock if reentrant else Lock)(
            self, name, mode, timeout, no_quorum, on_lost, xid, cache, keep
        )

    def exclusive(self, name: str | bytes, timeout: Timeout = None, *, keep: Keep = None) -> Lock:
        """Return ``lock(name, Mode.EX, timeout, keep=keep)``: nobody else can hold the name."""
        return self.lock(name, Mode.EX, timeout, keep=keep)

    def shared(self, name: str | bytes, timeout: Timeout = None, *, keep: Keep = None) -> Lock:
        """Return ``lock(name, Mode.PR, timeout, keep=keep)``: other readers can hold the name as well."""
        return self.lock(name, Mode.PR, timeout, keep=keep)

    def all(
        self,
        *names: NameAndMode,
        mode: Mode | str = Mode.EX,
        timeout: Timeout = None,
        no_quorum: WhenNoQuorum = "wait",
        on_lost: Callable[[HeldAll, str], object] | None = None,
        xid: int | None = None,
        keep: Keep = None,
    ) -> LockAll:
        """Return several locks to be acquired by ``with`` at one moment, as often as you like.

        ``names`` are names, or pairs of a name and its mode; ``mode`` is for those without one. A name that is
        given twice is locked once, in the weakest mode that includes both. ``timeout`` is for all of them together.
        If one of the locks is lost, ``on_lost(held, reason)`` is called once, with all of them. The other arguments
        are those of ``acquire``.

        Raises ``InvalidRequest`` without a name. Entering the block raises what ``acquire_all`` raises.
        """
        return LockAll(self, merged(names, mode), timeout, no_quorum, on_lost, xid, keep)

    def _if_cached(self, claims: Claims, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Held | None:
        """Return the cached lock for the usual forms of ``acquire``."""
        mode = _EX if len(args) == 1 else args[1] if len(args) == 2 else None
        if type(mode) is not Mode or not _PLAIN.issuperset(kwargs):
            return None
        if "timeout" in kwargs:
            checked_timeout(kwargs["timeout"])
        return self._cached(claims, name_bytes(args[0]), mode, kwargs.get("cache"))

    acquire = blocking_call(check_plain_number(ClientBase[Held, HeldAll]._acquire, 3), _if_cached)
    try_lock = blocking_call(check_plain_number(ClientBase[Held, HeldAll]._try_lock, 3))
    acquire_all = blocking_call(ClientBase[Held, HeldAll]._acquire_all)
    try_all = blocking_call(ClientBase[Held, HeldAll]._try_all)

    # -- questions, lockspaces, failures

    show = blocking(inspection.show)
    ls = blocking(inspection.ls)
    holders = blocking(inspection.holders)
    history = blocking(inspection.history)
    held_at = blocking(inspection.held_at)
    waiting = blocking(inspection.waiting)
    why = blocking(inspection.why)

    space = blocking(lockspaces.space)
    create_space = blocking(lockspaces.create_space)
    set_space = blocking(lockspaces.set_space)
    release_space = blocking(lockspaces.release_space)
    spaces = blocking(lockspaces.spaces)

    failures = blocking(node_failures.failures)
    recoveries = blocking(node_failures.recoveries)
    next_recovery = blocking(node_failures.next_recovery)
    recovered = blocking(node_failures.recovered)
    break_lock = blocking(breaking.break_lock)
    purge = blocking(node_failures.purge)

    # -- the session

    close = blocking(ClientBase._close)

    def open(self) -> Self:
        """Open a session now, if there is none, and return the client. Raises what ``connect`` raises."""
        return run(self._open())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        self.close()
