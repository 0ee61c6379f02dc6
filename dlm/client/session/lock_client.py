"""What ``dlm.Client`` and ``dlm.AsyncClient`` have in common, and what locks and recipes need of them."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Generic, Self, TypeVar, cast

from dlm.client.session import refusals
from dlm.client.session.any_handle import AnyHandle
from dlm.client.session.callbacks import HandleWatch, fitted
from dlm.client.session.connection import Connection
from dlm.client.session.core.lock_record import Record
from dlm.client.session.flows import Claims
from dlm.client.session.handle import H
from dlm.client.session.loan import Loan
from dlm.client.session.owners.client_blocks import ClientBlocks
from dlm.client.session.requests import LockRequest, WhenNoQuorum, acquire_plain, take_cached
from dlm.client.session.session import Session
from dlm.client.session.time_options import Keep, checked_keep, checked_max_hold
from dlm.client.session.transaction import Transaction
from dlm.errors import (
    Deadlock,
    LockCancelled,
    LockLost,
    LockTimeout,
    NoQuorum,
    NotConnected,
    NotStored,
    SessionLost,
)
from dlm.protocol import arguments
from dlm.types.locks import NO_FLAGS, Flag, LockReport, Mode
from dlm.types.names import name_bytes, name_text
from vsync.errors import VsyncError
from vsync.flows.deadline import FOREVER, GRACE_S, Deadline, Timeout, checked_timeout
from vsync.flows.dialer import STOPPING, OnState
from vsync.flows.flow import Flow
from vsync.flows.server_exit import server_is_exiting, server_is_starting
from vsync.helpers.url import parse
from vsync.ipc.channel import Channel

R = TypeVar("R")
PROMPT_MOVES = 3  #: to other nodes in one call; each further one takes a pause, and counts against the patience

_DROPPED_ADVICE = "the program had dropped its handle, so this is reported only once; stop relying on the lock"
_OF_ALL_SPACES = ("failures", "purge", "space_ls")  #: verbs that take no ``space``


class LockClient(Generic[H]):
    """A connection and a lockspace. ``H`` is the class of its lock handles."""

    _handle_class: type[H]
    _awaits_callbacks = True
    _root = True  #: closing it ends the connection; that is not so for a client that ``space`` returned
    _loan: Loan | None = None  #: only for an unpickled copy that shares its connection

    def __init__(self, connection: Connection, space: str, create: bool) -> None:
        self._connection = connection
        self._users = connection.users()
        self._space = space
        self._create = create
        self._session: Session | None = None  #: the latest one, as a view for the lockspace

    def _use(self, channel: Channel, clock_us: Callable[[], int]) -> Self:
        """Let ``channel`` be the one session of this client, and return the client."""

        async def given() -> Channel:
            return channel

        self._connection.new_channel, self._connection.clock_us, self._connection.reconnect = given, clock_us, False
        self._connection.moves = self._connection.owns_channel = False
        return self

    def _client_blocks(self) -> ClientBlocks:
        """Return the ``with`` blocks of the connection's clients, or of those for this client's lockspace."""
        connection, space = self._connection, None if self._root else self._space
        blocks: ClientBlocks = connection.client_blocks.setdefault(
            space, ClientBlocks(connection.block_records, space)
        )
        return blocks

    def _fitted(self, callback: Callable[..., object] | None, call: str) -> Callable[..., object] | None:
        """Return what to call for an optional callback of the program; see ``fitted``."""
        return None if callback is None else fitted(callback, call, self._awaits_callbacks)

    @property
    def space_name(self) -> str:
        """The name of the lockspace in which this client acquires locks."""
        return self._space

    @property
    def _latest_session(self) -> Session:
        """The latest session; for the other parts of this package. Raises ``NotConnected`` before the first."""
        if self._session is None:
            raise NotConnected("this client is not open yet: call its open()")
        return self._session

    @property
    def state(self) -> str:
        """The state of the client's session.

        - ``offline``: the client has no session.
        - ``open``: the client has a session with a valid lease.
        - ``suspended``: the client has a session, but no valid lease.
        - ``closed``: the program has closed the client.
        """
        return self._connection.state()[0]

    @property
    def closed(self) -> bool:
        """True if the client was closed, or if it has lost its daemon and has not opened a new session yet."""
        return self._connection.state()[1] in ("session_closed", "daemon_gone")

    @property
    def _watch(self) -> HandleWatch:
        """Makes the callbacks; for the other parts of this package."""
        return self._connection.watch

    def fileno(self) -> int:
        """Return the file descriptor of the connection to the daemon, or -1 if there is none.

        Do not read from the descriptor. The session lasts as long as any process has the descriptor open.
        """
        return -1 if self._connection.session is None else self._connection.session.channel.fileno()

    def on_state(self, callback: OnState) -> OnState:
        """Register a callback for changes of the client's ``state``.

        Once a callback is registered, the client reconnects to a restarted daemon in the background, even if the
        program makes no calls. A client with ``reconnect=False`` does not.

        Args:
            callback: Called as ``callback(state, reason)`` after each change. The ``on_lost`` callbacks of all
                affected locks are called first. A callback without parameters is called without arguments.

        Returns:
            ``callback``, so that this method can be used as a decorator.
        """
        self._connection.on_state.append(fitted(callback, "on_state(state, reason)", self._awaits_callbacks))
        self._connection.notice()
        return callback

    def on_report(self, callback: Callable[[LockReport], R]) -> Callable[[LockReport], R]:
        """Register a callback for the waiting time, the holding time and the outcome of each lock.

        It is called once for each lock, multi-lock, permit, term and job: after the release or the loss, or after
        the request has failed. Each use of a cached lock counts. Conversions and the inner uses of a reentrant lock
        do not. The callback also applies to the clients that :meth:`dlm.Client.space` returns.

        :class:`~dlm.Client` calls it in a background thread that all clients share, and :class:`~dlm.AsyncClient`
        in the event loop, so it should not block. Its exceptions are logged. If 100,000 reports are waiting,
        further ones are dropped with a warning. See :doc:`/docs/monitoring` for an example.

        Args:
            callback: Called as ``callback(report)`` with a :class:`~dlm.LockReport`.

        Returns:
            ``callback``, so that this method can be used as a decorator.
        """
        self._connection.observe()  # now, because the program may lose access to its packages
        self._connection.observers[id(callback)] = fitted(callback, "on_report(report)", self._awaits_callbacks)
        return callback

    def transaction(self, xid: int | None = None) -> Transaction:
        """Return a transaction, which gives several locks one owner for deadlock detection.

        Use it as ``with client.transaction() as tx``, also with asyncio. All locks that the current thread or task
        requests in the block belong to the owner ``tx.xid``. Tasks that are started in the block also join the
        transaction.

        Args:
            xid: The transaction ID. Pass the same ID in other threads or processes, on any node, to join the
                transaction. ``None`` generates a random 63-bit ID.

        Raises:
            ~dlm.InvalidRequest: ``xid`` is not an integer from 1 to ``2**63 - 1``.
        """
        return Transaction(self._connection.client_key, xid)

    # -- flows for the other parts of this package

    async def _attempt(
        self,
        step: Callable[[Session], Flow[R]],
        claims: Claims | None = None,
        deadline: Deadline = FOREVER,
        name: bytes = b"",
        repeat: bool = True,
        sent: LockRequest[Any] | None = None,
        no_quorum: WhenNoQuorum = "wait",
        waits: bool | None = None,
    ) -> R:
        """Run ``step`` in a session. While the daemon is away wait, as long as patience and deadline allow.

        With ``claims`` the step takes locks. If the session ends under it, which withdraws its requests, it begins
        again; not without ``repeat``, for steps that may have changed something. If the first attempt has
        already ``sent`` its request, its result is the lock of that request.

        ``waits`` says whether the step waits for other programs; by default it does if it takes locks and is no
        try. Unless the client has a patience, such a step waits just as long for the daemon, and any other step
        waits only during a planned restart.
        """
        connection, patience, first, young, moves = self._connection, None, self._session, None, 0
        if server_is_starting() and not connection.server_start.covers(driver := connection.driver()):
            return await connection.server_start.run(
                driver, lambda: self._attempt(step, claims, deadline, name, repeat, sent, no_quorum, waits)
            )
        redialed = False
        waits = (claims is not None if waits is None else waits) and deadline.timeout != 0
        while True:
            begun, session, moved_releases = False, self._session, connection.keeper.moves.moved_releases
            try:
                if sent is not None:
                    session = first = sent.held._session
                    asked, sent, begun = sent, None, True
                    granted: R = await asked.granted(True)
                    return granted
                if session is None or session.closed or not session.driver.usable():
                    session = await connection.open(deadline)
                    session = await self._open_space(session, deadline, no_quorum, waits)
                    patience, young = None, Deadline(GRACE_S)
                keeper = connection.keeper
                if claims is not None and (keeper.releasing or keeper.locks):
                    needs_quorum = no_quorum == "fail" or deadline.timeout == 0
                    await keeper.verdicts.wait(session, deadline, name, needs_quorum)
                if claims is not None and connection.former:
                    await self._require_told(session, deadline)
                begun = True
                return await step(session)
            except (Deadlock, LockCancelled) as refusal:
                is_doubtful = isinstance(refusal, Deadlock) and connection.keeper.verdicts.may_have_overtaken(
                    moved_releases
                )
                if claims is None or not (is_doubtful or _is_recalled(claims)):
                    raise
                claims._abandon()  # the next attempt waits until the delayed release has been sent (M29)
                continue
            except LockTimeout as late:
                if claims is not None:
                    claims._abandon()
                raise await self._explained(late) from None
            except (NotConnected, LockLost) as error:
                if repeat and isinstance(error, LockLost) and error.reason == "session_closed":
                    raise NotConnected("the client was closed during this call") from None  # it never got the lock
                patience = patience or Deadline(connection.patience or 0)
                # After a planned restart, the new daemon accepts sessions a moment before it has a quorum.
                is_early = isinstance(error, NoQuorum) and not waits and self._awaits_quorum(patience)
                if not (is_early or self._may_pass(error)) or (begun and not repeat):
                    raise
                if claims is not None:
                    claims._abandon()
                if (
                    session is not None
                    and not error._is_busy
                    and await connection.leave_node(session.root, deadline)
                ):
                    moves += 1
                    if moves <= PROMPT_MOVES and not (deadline.timeout and deadline.over):
                        continue
                proven = begun and (session is first or (young is not None and young.over))
                may_wait = is_early or not patience.over or self._expects_daemon(error, deadline, waits)
                if not (may_wait or proven or redialed) and _missed_the_stop(session):
                    redialed = True
                    continue  # the next attempt finds another node, or the note of a planned restart
                if not may_wait and not (proven and await self._is_back(deadline)):
                    raise
                if deadline.timeout and deadline.over:
                    raise refusals.not_back(name, deadline.timeout, error) from error
            await connection.pause(deadline, patience)

    def _timed(self, kind: str, name: bytes, request: Flow[R]) -> Flow[R]:
        """Return the flow of a request for a handle, with a report of its outcome if anybody wants one."""
        connection = self._connection
        if connection.session is None:  # the program may have configured logging after it created the client
            connection.follow_levels()
        return connection.observe().timed(kind, self._space, name, request) if connection.observers else request

    async def _call(self, verb: str, args: Mapping[str, Any], name: bytes = b"", repeat: bool = True) -> Any:
        """Send a request, by default about this lockspace, and return its result; see ``attempt``."""
        if verb not in _OF_ALL_SPACES:
            args = {"space": self._space, **args}
        return await self._attempt(lambda session: session.call(verb, args, name), repeat=repeat)

    async def _open_space(self, root: Session, deadline: Deadline, no_quorum: WhenNoQuorum, waits: bool) -> Session:
        connection = self._connection
        follows_restart = connection.expects_daemon() or (self._session is not None and connection.node_rejoins())
        choice = no_quorum if (self._create or follows_restart) and deadline.timeout != 0 else "fail"
        self._session = self._own_view(await root.open_space(self._space, self._create, choice, deadline, waits))
        return self._session

    def _own_view(self, session: Session) -> Session:
        return session if self._loan is None else self._loan.view_of(session)

    def _expects_daemon(self, error: Exception, deadline: Deadline, waits: bool) -> bool:
        """True if a call of a client without a patience waits for the daemon."""
        connection = self._connection
        if connection.patience is not None or server_is_exiting():
            return False
        if connection.expects_daemon(getattr(error, "url", None)):
            return True
        if connection.node_rejoins():  # an embedded node that was removed; nothing limits that wait
            return deadline.timeout != 0
        return waits and connection.may_get_daemon()

    def _awaits_quorum(self, patience: Deadline) -> bool:
        connection = self._connection
        return (connection.patience is None or not patience.over) and connection.follows_restart()

    async def _is_back(self, deadline: Deadline) -> bool:
        """True if there is a new daemon. An event loop that did not run learns of a restart only by a request."""
        try:
            return await self._connection.open(deadline) is not self._latest_session.root
        except NotConnected:
            return False

    def _may_pass(self, error: Exception) -> bool:
        """True if the call has failed only because the daemon is away."""
        if self._connection.closed or (self._session is not None and not self._connection.reconnect):
            return False
        if isinstance(error, LockLost):
            return error.reason in ("daemon_gone", "leaving")
        try:
            parse(getattr(error, "url", None) or "")
        except VsyncError:
            has_session = (session := self._connection.session) is not None and not session.closed
            if has_session or not self._connection.node_rejoins():
                return False
        return not isinstance(error, NoQuorum | NotStored | SessionLost)

    async def _require_told(self, session: Session, deadline: Deadline) -> None:
        """Raise ``SessionLost`` if the caller may believe that it holds a lock of a former session."""
        watch, who = session.watch, session.identity(None)
        if self._connection.untold(*who):
            await session.driver.wait(watch.caught_up, deadline.patient().rest(), watch.called)
        untold = self._connection.untold(*who)
        excused = set(watch.excused() if untold else ())
        untold = [record for record in untold if record not in excused]
        alive: list[Any] = [record.handle() for record in untold]  # first, because a release clears it
        pairs = [(held, record) for held, record in zip(alive, untold, strict=True) if not record.released]
        if handles := tuple([held or self._stand_in(record) for held, record in pairs]):
            names = ", ".join(
                (record.title and record.title.text) or repr(name_text(record.name)) for _, record in pairs
            )
            advice = "leave its block or release its handle first" if any(alive) else _DROPPED_ADVICE
            raise SessionLost(f"{names} was lost with the previous session: {advice}", handles=handles)

    def _stand_in(self, lost: Record) -> H:
        """Return a new handle for a lost lock whose handle the program has dropped.

        The program has nothing to release or check, so the exception that carries this handle counts as notice.
        """
        held = self._handle_class(cast(Session, lost.session), lost.name, Mode.NL, lost.serial)
        held._record.mark_granted({"fence": 0, "generation": 0})
        held._record.relied_on, held._record.blocks = True, ()
        held._told(lost.session.closed or "daemon_gone")
        return held

    async def _explained(self, late: LockTimeout) -> LockTimeout:
        """Return the exception with the node's own reason, if other holders are not the only one."""
        session = self._connection.session
        if session is None or not late.timeout or late.reason != "held":
            return late
        probe = session.within(self._space).probe()
        await session.driver.wait(probe.done, GRACE_S, probe)
        return refusals.explained(late, probe)

    # -- flows of public methods

    async def _acquire(
        self,
        claims: Claims,
        name: str | bytes,
        mode: Mode | str = Mode.EX,
        timeout: Timeout = None,
        *,
        no_quorum: WhenNoQuorum = "wait",
        on_lost: Callable[[H, str], object] | Callable[[], object] | None = None,
        on_blocking: Callable[[H, Mode], object] | Callable[[], object] | None = None,
        flags: Flag = NO_FLAGS,
        xid: int | None = None,
        cache: bool | None = None,
        keep: Keep = None,
        max_hold: Timeout = None,
    ) -> H:
        """Acquire a lock and return its handle.

        Requests are served in a single order across the whole cluster. If the call times out, is cancelled, or is
        interrupted by an exception such as ``KeyboardInterrupt``, its request is withdrawn. Where possible, prefer
        :meth:`dlm.Client.lock`, which releases the lock no matter when an interrupt arrives.

        :class:`~dlm.Client` runs the callbacks in a background thread. :class:`~dlm.AsyncClient` runs them in the
        event loop, and also accepts coroutine functions. A callback without parameters, such as ``stop.set``, is
        called without arguments.

        Args:
            name: The name to lock, 1 to 300 bytes. A string is encoded as UTF-8.
            mode: A :class:`~dlm.Mode` or its name, such as ``"PR"``. The default is exclusive.
            timeout: How long to wait, in seconds or as a ``timedelta``. ``None`` waits forever, and 0 does not wait
                for other holders.
            no_quorum: Whether to ``"wait"`` or ``"fail"`` if the node is not in the primary view. ``timeout=0``
                implies ``"fail"``.
            on_lost: Called once as ``on_lost(held, reason)`` when the lock is lost or its lease expires.
            on_blocking: Called as ``on_blocking(held, mode)`` when another client requests ``mode`` and has to wait
                for this lock. Several such requests may result in a single call.
            flags: A combination of :class:`~dlm.Flag` values. See :doc:`/docs/modes`.
            xid: The ID of the transaction that owns the lock for deadlock detection. ``None`` uses the enclosing
                :meth:`dlm.Client.transaction`, if any, and 0 uses no transaction. Without a transaction, the owner
                is the calling thread or task.
            cache: Whether the client caches the lock after its release, so that the same thread or task can acquire
                it again without contacting the daemon. ``None`` caches it only if nobody else uses the name,
                ``True`` also if the name is used elsewhere, and ``False`` never. Caching requires mode PR, PW or EX
                and no flags. See :doc:`/docs/locks`.
            keep: Overrides the ``keep`` argument of :class:`~dlm.Client` for this lock. ``None`` uses the client's
                setting.
            max_hold: How long the lock may be held, in seconds or as a ``timedelta``, counted from the grant or
                the last :meth:`~dlm.Held.renew`. After that time the handle is lost with the reason ``max_hold``,
                and the next client gets the lock, even if this program hangs or is paused. ``None`` sets no limit.
                A lock with a limit cannot be cached or persistent.

        Returns:
            A :class:`~dlm.Held`, or an :class:`~dlm.AsyncHeld` with asyncio. Call its ``release()`` method or use
            it as a context manager.

        Raises:
            ~dlm.LockTimeout: The lock was not granted within ``timeout``.
            ~dlm.Deadlock: The request would wait forever, for example because its owner already holds the lock.
            ~dlm.NoQuorum: The node is not in the primary view, and ``no_quorum`` is ``"fail"`` or ``timeout`` is 0.
            ~dlm.NotConnected: The daemon is unavailable and the call no longer waits for it, or the client is
                closed.
            ~dlm.SessionLost: The caller still relies on a lock that was lost with the previous session.
            ~dlm.LockLost: The lock was granted, but was lost before the call could return.
            ~dlm.NotHeld: ``Flag.ORPHAN`` was passed, but there is no orphan to adopt.
            ~dlm.InvalidRequest: The request is invalid, for example because of its name or flags.
            ValueError: ``mode`` is unknown, or ``timeout``, ``keep`` or ``max_hold`` is out of range.
            TypeError: ``mode`` is a number, or a callback cannot be called with its arguments.

        Example::

            import dlm

            locks = dlm.Client()
            held = locks.acquire("import", timeout=10)
            try:
                for batch in range(3):
                    held.check()  # raises LockLost if the lock is no longer valid
                    print("importing batch", batch)
            finally:
                held.release()
        """
        key = name if type(name) is bytes else name_bytes(name)
        wanted = mode if type(mode) is Mode else Mode.of(mode)
        seconds = None if timeout is None else checked_timeout(timeout)
        if on_lost is not None or on_blocking is not None:
            on_lost = self._fitted(on_lost, "on_lost(held, reason)")
            on_blocking = self._fitted(on_blocking, "on_blocking(held, mode)")
        held: H | LockRequest[H] | None = None
        if flags is NO_FLAGS and xid is None and keep is None and max_hold is None:
            if on_blocking is None and no_quorum == "wait":
                held = acquire_plain(self._handle_class, self._session, claims, key, wanted, seconds, cache)
            else:
                held = take_cached(self._handle_class, self._session, claims, key, wanted, cache)
        if isinstance(held, LockRequest):
            held = held.held if await held.arrives_valid() else await self._await_grant(claims, held, cache)
        elif held is None:
            tells = on_blocking is not None
            held = await self._request_lock(
                claims, key, wanted, Deadline(seconds), flags, no_quorum, xid, cache, keep, tells, None, max_hold
            )
        if on_lost is not None or on_blocking is not None:
            held._record.tells = on_blocking is not None
            held._watch(on_lost, on_blocking)
        return held

    def _request_lock(
        self, claims: Claims, name: bytes, mode: Mode, deadline: Deadline, flags: Flag = NO_FLAGS,
        no_quorum: WhenNoQuorum = "wait", xid: int | None = None, cache: bool | None = None, keep: Keep = None,
        tells: bool = False, sent: LockRequest[H] | None = None, max_hold: Timeout = None,
    ) -> Flow[H]:  # fmt: skip
        """The general path of ``acquire``."""
        refusals.check_length(name)
        connection = self._connection
        choice = connection.keep if keep is None else checked_keep(keep)
        if (limit := None if max_hold is None else checked_max_hold(max_hold)) is not None:
            with refusals.refusing(name):
                arguments.max_hold({"max_hold_us": 1, "cache": cache, **flags._args()})

        def request(session: Session) -> Flow[H]:
            held = self._handle_class(session, name, mode)
            if tells:
                held._record.tells = True
            if choice is not None:
                held._choose_keep(choice)
            if limit is not None:
                held._limit_hold(limit)
            asked = LockRequest(
                claims, held, deadline, flags, no_quorum=no_quorum, xid=xid, cache=cache, waits=True
            )
            return asked.granted(True)

        repeat = True
        if flags is not NO_FLAGS:
            refusals.check_friendly(flags)
            # The end of a session does not withdraw a persistent lock: it may have left an orphan.
            repeat = not flags & (Flag.PERSISTENT | Flag.ORPHAN)
        flow = self._attempt(request, claims, deadline, name, repeat, sent, no_quorum)
        return self._timed(claims.kind, name, flow) if connection.observers or not connection.session else flow

    def _await_grant(self, claims: Claims, sent: LockRequest[H], cache: bool | None) -> Flow[H]:
        """Continue on the general path with a request that the fast path has sent."""
        return self._request_lock(claims, sent.held.name, sent.held.mode, sent.deadline, cache=cache, sent=sent)

    async def _open(self, no_quorum: WhenNoQuorum = "wait") -> Self:
        async def nothing(_: Session) -> Self:
            return self

        return await self._attempt(nothing, no_quorum=no_quorum)

    async def _open_or_close(self) -> Self:
        try:
            return await self._open()
        except BaseException:
            try:
                await self._connection.close()
            finally:
                self._connection.close_dictionaries()
            raise

    async def _close(self) -> None:
        """Close the session and the dictionaries, and release all locks that the session still holds.

        The handles of those locks report a loss with the reason ``session_closed``. Closing a client that was
        returned by :meth:`dlm.Client.space` releases only the locks in its lockspace, with the reason
        ``space_closed``.

        Closing a client twice is not an error. In a forked child, this method closes only the child's own session.

        An unpickled copy shares its session with other copies, so the session stays open, and the copy usable. It
        closes only its own dictionaries, and releases only the locks that were acquired through it and have no
        ``with`` block of their own.
        """
        if self._loan is not None:
            if self._root:
                self._connection.close_dictionaries(self._loan)
            await self._loan.release(self._connection, self._handle_class, None if self._root else self._space)
        elif self._root:
            try:
                await self._connection.close()
            finally:
                self._connection.close_dictionaries()
        elif (session := self._connection.session) is not None and not session.closed:
            session.within(self._space).close_space()  # kept locks may have moved there
        else:
            self._connection.keeper.end_all("space_closed", self._space)

    def __repr__(self) -> str:
        session, kind = self._connection.session, type(self).__name__
        if session is None:
            return f"<dlm.{kind} not open>"
        welcome = session.channel.welcome
        node = welcome.get("node", {}).get("name", "?")
        where = "" if self._space == "default" else f" in lockspace {self._space!r}"
        return (
            f"<dlm.{kind} session {welcome.get('session', '?')} at node {node}{where}, {session.closed or 'open'}>"
        )


def _is_recalled(claims: Claims) -> bool:
    """True if the keeper has cancelled one of these requests."""
    return True in [
        record.is_recalled for claim in claims if isinstance(claim, AnyHandle) for record in claim._records
    ]


def _missed_the_stop(session: Session | None) -> bool:
    """True if the node stopped gracefully before it could announce that in this new session."""
    return session is not None and session.channel.end_code == "stopped" and session.root.phase != STOPPING
