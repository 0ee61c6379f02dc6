"""``dlm.Lockspace``: the lock manager with libdlm's vocabulary, which is asynchronous operations, status blocks,
callbacks.

::

    with dlm.Lockspace("unix:///run/vsync/vsyncd.sock") as space:
        lksb = space.lock(Mode.PR, "inode/7", ast=granted, bast=wanted)
        ...
        space.unlock(lksb.lkid)

Mistakes of the caller are raised at once; ``rule`` of the exception names the rule in docs/design/lock-rules.md.
Everything else is a ``Status``, which comes by callback, by waiting for the status block, or by a future.
``dlm.Client`` is easier to use. Both can use the same session.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, TypedDict, Unpack

from dlm.client.client import Client, HasChannel
from dlm.client.session import refusals
from dlm.client.session.any_handle import POLL_S
from dlm.client.session.callbacks import fitted
from dlm.client.session.conversion import certain_mode
from dlm.client.session.core.base_session import SERVICE
from dlm.client.session.core.lock_record import WRITERS
from dlm.client.session.transaction import checked_xid
from dlm.errors import InvalidRequest, LockBusy, NotConnected, NotHeld
from dlm.libdlm.callbacks import Callbacks
from dlm.libdlm.lock import UNCHANGED, Ast, Bast, CallbackLock, OnLost, Unchanged
from dlm.libdlm.status import Lksb, Status
from dlm.protocol import arguments
from dlm.protocol.modes import CANCEL, FORCEUNLOCK, IVVALBLK, VALBLK, VALUE_DIRECTION, WRITES
from dlm.types.locks import NO_FLAGS, Flag, Holder, LockInfo, Mode, Outcome
from dlm.types.names import name_bytes
from vsync.flows.deadline import GRACE_S, Deadline
from vsync.flows.flow import run
from vsync.ipc.channel import OnReply

if TYPE_CHECKING:
    from threading import RLock
    from typing import Self

    from dlm.client.session.session import Session

UNLOCK_FLAGS = CANCEL | VALBLK | IVVALBLK | FORCEUNLOCK
RESNAME_MAXLEN = 64  #: bytes, as in libdlm
SETTLE_S = 1.0  #: how long the page with the lease may lag behind a new grant


class LockOptions(TypedDict, total=False):
    """The keyword arguments of ``Lockspace.lock``."""

    lkid: int
    value: bytes | None
    ast: Ast | Unchanged | None
    bast: Bast | Unchanged | None
    astarg: Any
    xid: int
    timeout: float | None
    parent: object
    range: object


class Lockspace:
    """An interface to one lockspace in the style of libdlm, with asynchronous operations and callbacks.

    Each operation immediately returns an :class:`~dlm.Lksb`, a status block that later receives the outcome.
    Mistakes by the caller raise exceptions immediately. :class:`~dlm.Client` is easier to use.

    The object is thread-safe, but a child process must open its own. Leaving the ``with`` block calls
    :meth:`~dlm.Lockspace.close`.

    Args:
        over: A :class:`~dlm.Client` whose session is to be shared, an embedded :class:`vsync.Node`, or the URL of a
            daemon. ``None`` connects to the default daemon.
        name: The name of the lockspace. The default is the client's lockspace, or ``"default"`` without a client.
        create: Whether to create the lockspace if it does not exist.
        poll: If true, callbacks run only when you call :meth:`~dlm.Lockspace.dispatch`. By default, a thread that
            belongs to this object runs them.
        on_lost: Called once as ``on_lost(lkid, reason)`` when a lock is lost or its lease expires.

    Raises:
        NoSuchSpace: The lockspace does not exist, and ``create`` is false.
        PermissionDenied: This user may not open the lockspace.
        InvalidRequest: The name is invalid.
        NotConnected: The daemon cannot be reached.
    """

    def __init__(
        self,
        over: Client | HasChannel | str | None = None,
        name: str | None = None,
        *,
        create: bool = True,
        poll: bool = False,
        on_lost: OnLost | None = None,
    ) -> None:
        on_lost = None if on_lost is None else fitted(on_lost, "on_lost(lkid, reason)")
        self._client = over if isinstance(over, Client) else Client(over, reconnect=False)
        self._own = None if self._client is over else self._client
        shared = self._client.open()._latest_session
        self.name: str = shared.space if name is None else name  #: The name of the lockspace.
        try:
            with refusals.refusing():
                arguments.space({"space": self.name})
            self._session = run(shared.open_space(self.name, create, "wait"))
        except BaseException:
            if self._own is not None:
                self._own.close()
            raise
        self._guard = threading.RLock()  #: requests are sent under it, so that no unlock or cancel overtakes them
        self._callbacks = Callbacks(poll)
        self._on_lost = on_lost
        self._locks: dict[int, CallbackLock] = {}
        self._watch = None if on_lost is None else LeaseWatch(self._session, self._guard, self._locks)
        self._closed = False

    # -- operations

    def lock(
        self,
        mode: int,
        name: str | bytes = b"",
        flags: int = NO_FLAGS,
        *,
        lkid: int = 0,
        value: bytes | None = None,
        ast: Ast | Unchanged | None = UNCHANGED,
        bast: Bast | Unchanged | None = UNCHANGED,
        astarg: Any = UNCHANGED,
        xid: int = 0,
        timeout: float | None = None,
        parent: object = None,
        range: object = None,  # noqa: A002 - the field's name for it
    ) -> Lksb:
        """Request a lock, and return the status block of the request immediately.

        With ``Flag.CONVERT``, this method calls :meth:`~dlm.Lockspace.convert` for the lock ``lkid`` instead.

        Args:
            mode: The requested :class:`~dlm.Mode`.
            name: The name to lock, up to 64 bytes.
            flags: A combination of :class:`~dlm.Flag` values.
            lkid: The ID of the lock to convert. It is used only with ``Flag.CONVERT``.
            value: The caller's copy of the value block. With ``Flag.VALBLK``, the operation reads or writes it.
            ast: The completion callback, called as ``ast(arg)`` once for each completed operation on the lock. By
                default, a new lock has none.
            bast: The blocking callback, called as ``bast(arg, mode)`` when another client is waiting for the lock.
                By default, a new lock has none.
            astarg: The ``arg`` for both callbacks. If it is omitted or ``None``, they get the operation's
                :class:`~dlm.Lksb`.
            xid: The transaction that owns the lock for deadlock detection. With 0, this session is the owner.
            timeout: How many seconds the request may wait. ``None`` waits forever, and 0 is equivalent to
                ``Flag.NOQUEUE``.
            parent: Not supported.
            range: Not supported.

        Raises:
            InvalidRequest: An argument is invalid, or this object is closed.
            NotSupported: ``parent`` or ``range`` was given.
            NotConnected: The session is closed.
            ForkedProcess: This object was opened in the parent process.
        """
        if flags & Flag.CONVERT:
            return self.convert(
                lkid, mode, flags, value=value, ast=ast, bast=bast, astarg=astarg, timeout=timeout,
                parent=parent, range=range,
            )  # fmt: skip
        args, given = self._arguments(mode, flags, timeout, parent, range)
        ast, bast = _fitted(ast, "ast(arg)"), _fitted(bast, "bast(arg, mode)")
        key = name_bytes(name)
        with refusals.refusing(key):
            arguments.name({"name": key}, RESNAME_MAXLEN)
            args |= {"name": key, "space": self.name, "xid": checked_xid(xid), "owner": 0}
            arguments.check_lock(args, args["mode"], arguments.flags(args))
        with self._guard:
            self._require_open()
            lock = CallbackLock(self._session, self._guard, self._callbacks, key, Mode(mode), self._on_lost)
            lksb = Lksb(lock._serial, key, value or b"")
            lock.call(ast, bast, astarg)
            lock.begin(lksb, given)
            self._locks[lock._serial] = lock
            args |= {"h": lock._serial, "blocking": lock._record.tells, "no_quorum": "wait"}
            try:
                self._request("lock", args, partial(self._answered, lock, lksb, None))
            except BaseException:
                self._locks.pop(lock._serial, None)
                lock._record.mark_withdrawn()
                self._session.post("unlock", {"h": lock._serial})
                raise
        return lksb

    def convert(
        self,
        lkid: int,
        mode: int,
        flags: int = NO_FLAGS,
        *,
        value: bytes | None = None,
        ast: Ast | Unchanged | None = UNCHANGED,
        bast: Bast | Unchanged | None = UNCHANGED,
        astarg: Any = UNCHANGED,
        timeout: float | None = None,
        parent: object = None,
        range: object = None,  # noqa: A002 - the field's name for it
    ) -> Lksb:
        """Request a different mode for the lock ``lkid``, and return the status block immediately.

        From this call until the conversion completes, rely only on the access that every possible outcome allows.
        Callbacks that you pass replace the previous ones immediately, and omitted ones are unchanged. See
        :meth:`~dlm.Lockspace.lock` for the arguments and for further exceptions.

        Raises:
            NotHeld: There is no such lock.
            LockBusy: Another operation on the lock is in progress.
            LockLost: The lock has been lost.
        """
        args, given = self._arguments(mode, flags, timeout, parent, range)
        ast, bast = _fitted(ast, "ast(arg)"), _fitted(bast, "bast(arg, mode)")
        with self._guard:
            self._require_open()
            lock = self._find(lkid, "E8")
            if lock.operation is not None or lock.unlocking is not None:
                raise LockBusy(f"lock {lkid}: an operation is in progress", name=lock.name, rule="E10")
            if lock._lost_reason is not None:
                raise lock._record.error_for(lock._lost_reason)
            old, new = lock.mode, Mode(mode)
            with refusals.refusing(lock.name):
                arguments.check_convert(args, old, new, arguments.flags(args))
            writes = VALUE_DIRECTION[old][new] == WRITES
            args |= self._block(given, writes, value)
            lksb = Lksb(lkid, lock.name, lock.last.value if value is None else value, old, lock.fence)
            lock.call(ast, bast, astarg)
            lock.limit_mode(lksb, certain_mode(old, new, given))
            lock.begin(lksb, given)
            args |= {"h": lkid, "blocking": lock._record.tells}
            try:
                self._request("convert", args, partial(self._answered, lock, lksb, old))
            except BaseException:
                lock.interrupted(lksb)
                self._session.post("cancel", {"h": lkid})
                raise
        return lksb

    def unlock(
        self, lkid: int, flags: int = NO_FLAGS, value: bytes | None = None, *, astarg: Any = UNCHANGED
    ) -> Lksb:
        """Release a lock, even if an operation on it is in progress.

        The caller stops holding the lock as soon as it makes this call. An operation in progress completes with
        ``EUNLOCK``, and a single callback reports both that operation and the release.

        Args:
            lkid: The ID of the lock.
            flags: ``Flag.VALBLK`` writes ``value`` to the value block, and ``Flag.IVVALBLK`` marks the block as
                invalid. Both require mode PW or EX. ``Flag.CANCEL`` makes this call equivalent to
                :meth:`~dlm.Lockspace.cancel`.
            value: The new contents of the value block.
            astarg: A new argument for the callback. By default, the argument is unchanged.

        Returns:
            A status block whose status becomes ``EUNLOCK`` when the lock is free. If a node has no memory for
            ``value``, the block is marked as invalid instead, and ``error`` says so.

        Raises:
            InvalidRequest: An argument is invalid, or this object is closed.
            NotHeld: There is no such lock.
            LockBusy: The lock is already being released.
            NotConnected: The session is closed.
            ForkedProcess: This object was opened in the parent process.
        """
        given = Flag(flags)
        if int(flags) & ~UNLOCK_FLAGS:
            raise InvalidRequest(f"unlock does not accept the flags {int(flags) & ~UNLOCK_FLAGS:#x}", rule="E20")
        args: dict[str, Any] = {"h": lkid, **given._args()}
        with refusals.refusing():
            arguments.check_unlock(arguments.flags(args))
        if given & Flag.CANCEL:
            return self.cancel(lkid)
        with self._guard:
            self._require_open()
            lock = self._find(lkid, "E21")
            if lock.unlocking is not None:
                if given & Flag.FORCEUNLOCK:
                    raise InvalidRequest(f"lock {lkid} is being unlocked", rule="E23")
                raise LockBusy(f"lock {lkid} is being unlocked", name=lock.name, rule="E22")
            args |= self._block(given, lock.reported_mode in WRITERS, value)
            lksb = Lksb(lkid, lock.name, lock.last.value if value is None else value, None, lock.fence)
            lock.call(UNCHANGED, UNCHANGED, astarg)
            lock.unlocking = lock.last = lksb
            lock._record.mark_withdrawn()
        try:
            self._request("unlock", args, lambda _, failure: self._unlocked(lock, lksb, failure))
        except BaseException as error:
            self._session.post("unlock", args)
            self._unlocked(lock, lksb)
            if not isinstance(error, NotConnected):  # the end of the session has released everything
                raise
        return lksb

    def cancel(self, lkid: int) -> Lksb:
        """Withdraw the pending request or conversion of the lock ``lkid``.

        A cancelled request leaves no lock, and a cancelled conversion keeps the previous mode. If no operation is
        in progress, the call has no effect and returns the most recent status block.

        Returns:
            The status block of the pending operation. Its status becomes ``ECANCEL``, or ``OK`` if the grant came
            first.

        Raises:
            NotHeld: There is no such lock.
            InvalidRequest: Another cancellation or an unlock is in progress.
        """
        return self._cancel(lkid, deadlocked=False)

    def deadlock_cancel(self, lkid: int) -> Lksb:
        """Cancel like :meth:`~dlm.Lockspace.cancel`, but complete the operation with ``EDEADLK``.

        This method is for programs that do their own deadlock detection.
        """
        return self._cancel(lkid, deadlocked=True)

    def _cancel(self, lkid: int, deadlocked: bool) -> Lksb:
        token = object()

        def answered(*_: object) -> None:
            with self._guard:
                if lock.cancel is token:
                    lock.cancel = None

        with self._guard:
            self._require_open()
            lock = self._find(lkid, "E21")
            if lock.cancel is not None or lock.unlocking is not None:
                raise InvalidRequest(f"lock {lkid}: a cancel or unlock is in progress", rule="E23")
            lksb = lock.operation
            if lksb is None:
                return lock.last
            lock.cancel, lock.deadlocked = token, deadlocked
            try:
                self._request("cancel", {"h": lkid}, answered)
            except BaseException:
                answered()
                raise
        return lksb

    # -- operations that wait

    def lock_wait(
        self, mode: int, name: str | bytes = b"", flags: int = NO_FLAGS, **more: Unpack[LockOptions]
    ) -> Lksb:
        """Call :meth:`~dlm.Lockspace.lock` with the same arguments, and return the completed status block.

        Check its ``status``, because a refused request does not raise an exception.
        """
        lksb = self.lock(mode, name, flags, **more)
        try:
            lksb.wait()
            self._callbacks.catch_up(GRACE_S)  # the caller learns of a loss before it gets a new lock
        except BaseException:
            self._withdraw(lksb, keep=bool(flags & Flag.CONVERT))
            raise
        return lksb

    def unlock_wait(self, lkid: int, flags: int = NO_FLAGS, value: bytes | None = None) -> Lksb:
        """Call :meth:`~dlm.Lockspace.unlock` with the same arguments, and return the completed status block.

        The status ``EUNLOCK`` means that the lock is free. With ``Flag.CANCEL``, the result is the status block of
        the cancelled operation.

        Raises:
            InvalidRequest: The lock is free, but a node had no memory for ``value``.
        """
        lksb = self.unlock(lkid, flags, value)
        if lksb.wait() is Status.EUNLOCK and lksb.error is not None:
            raise lksb.error
        return lksb

    def _withdraw(self, lksb: Lksb, keep: bool) -> None:
        try:
            if keep:
                self.cancel(lksb.lkid)
            else:
                self.unlock(lksb.lkid)
        except (InvalidRequest, LockBusy, NotHeld, NotConnected):
            pass  # it is ending already

    # -- looking

    def query(self, lock: int | str | bytes) -> LockInfo | None:
        """Return the holders and waiters of a name.

        Args:
            lock: The name, or the ID of a lock on that name.

        Returns:
            The state of the name. If there are no holders or waiters, the result is ``None`` or has empty queues.

        Raises:
            NotHeld: There is no lock with the given ID.
        """
        key = self._name(lock) if isinstance(lock, int) else name_bytes(lock)
        try:
            return LockInfo._from_row(run(self._session.call("show", {"name": key, "space": self.name}, key)))
        except NotHeld:
            return None

    def blockers(self, lkid: int) -> tuple[Holder, ...]:
        """Return the locks and requests that block the lock ``lkid``.

        Returns:
            The locks held in an incompatible mode, followed by the requests that are ahead in the queue. The tuple
            is empty if the lock is not waiting.

        Raises:
            NotHeld: There is no such lock.
        """
        info = self.query(lkid)
        welcome = self._session.channel.welcome
        me = int(welcome.get("node", {}).get("id", 0)), int(welcome.get("session", 0)), lkid
        return () if info is None else info.blockers(*me)

    def check(self, lkid: int) -> None:
        """Raise an exception unless the lock ``lkid`` is certain to be held right now.

        Raises:
            LockLost: The lock has been lost.
            LockSuspended: The lock is not valid at the moment, but may become valid again.
            NotHeld: There is no such lock, or it is not held.
        """
        with self._guard:
            lock = self._find(lkid, "E21")
        session = self._session  # the page with the lease may not be as new as the grant
        run(
            session.wait(lambda: session.closed or session.lease()[0] >= lock._generation, SETTLE_S, lambda: POLL_S)
        )
        lock.check()

    def purge(self, node: int | None = None, pid: int = 0) -> int | None:
        """Release the orphaned locks of a process. See :meth:`dlm.Client.purge` for the arguments and result."""
        return self._client.purge(node, pid)

    # -- callbacks in a thread of the program (poll=True)

    def fileno(self) -> int:
        """Return a file descriptor that is readable while callbacks are pending.

        Raises:
            InvalidRequest: This object was not opened with ``poll=True``, or is closed.
        """
        return self._callbacks.fileno()

    def dispatch(self) -> int:
        """Run the pending callbacks in the calling thread, and return how many ran.

        If a callback raises an exception, the exception propagates, and the remaining callbacks stay pending.

        Raises:
            InvalidRequest: This object was not opened with ``poll=True``.
        """
        return self._callbacks.dispatch()

    # -- the end

    def close(self) -> None:
        """Release all locks except persistent ones, and close the session if this object opened it.

        No callbacks run afterwards. Closing twice is not an error.
        """
        self._session.check_process()
        self._callbacks.close()
        if self._watch is not None:
            self._watch.close()
        with self._guard:
            if self._closed:
                return
            self._closed = True
            due = [lock for lock in self._locks.values() if lock.unlocking is None and not lock.persistent]
            if self._own is None:
                for lock in due:
                    lock._record.mark_withdrawn()
        if self._own is not None:
            self._own.close()
            return
        for lock in due:
            self._session.post("unlock", {"h": lock._serial})

    def release(self, force: int = 0) -> None:
        """Release the lockspace in the whole cluster, and close this object.

        Args:
            force: Which existing locks to ignore. See :meth:`dlm.Client.release_space`.

        Raises:
            SpaceBusy: The lockspace is still in use.
            NoSuchSpace: The lockspace no longer exists.
            PermissionDenied: This user may not release the lockspace.
            NoQuorum: The node is not in the primary view.
        """
        self._require_open()
        self._client.release_space(self.name, force)
        self.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<dlm.Lockspace {self.name!r}, {'closed' if self._closed else f'{len(self._locks)} locks'}>"

    # -- inside

    def _request(self, verb: str, args: dict[str, Any], on_reply: OnReply) -> None:
        """Send a request. The reader thread takes in replies and pushes, so callbacks keep the node's order."""
        with refusals.connecting():
            self._session.channel.request(SERVICE, verb, args, on_reply, quick=False)

    def _arguments(
        self, mode: int, flags: int, timeout: float | None, parent: object, extent: object
    ) -> tuple[dict[str, Any], Flag]:
        """Return the arguments that lock and convert have in common."""
        self._session.check_process()
        given = Flag(flags) & ~Flag.FORCEUNLOCK  # ignored here
        args: dict[str, Any] = {**given._args(), **Deadline(timeout).args(), "parent": parent, "range": extent}
        if timeout == 0:
            args["noqueue"] = True
        with refusals.refusing():
            args["mode"] = arguments.mode({"mode": int(mode) if isinstance(mode, int) else mode})
        return args, given

    @staticmethod
    def _block(given: Flag, writes: bool, value: bytes | None) -> dict[str, Any]:
        """Return the caller's value block as an argument, if the operation writes it."""
        if not given & Flag.VALBLK or not writes or given & Flag.IVVALBLK:
            return {}
        if value is None:
            raise InvalidRequest("with VALBLK this operation writes the value block, and needs a value", rule="E7")
        return {"value": bytes(value)}

    def _answered(
        self, lock: CallbackLock, lksb: Lksb, old: Mode | None, result: Any, failure: Exception | None
    ) -> None:
        """Take in the reply to a request (``old`` is ``None``) or to a conversion."""

        def granted() -> list[Lksb]:
            if self._watch is not None:
                self._watch.granting(lock, int(result["generation"]))
            return lock.granted(lksb, result)

        if failure is None:
            self._end(granted, lock)
        else:
            self._end(lambda: lock.refused(lksb, failure, old), lock)

    def _unlocked(self, lock: CallbackLock, lksb: Lksb, failure: Exception | None = None) -> None:
        if (refusal := refusals.refused_value(failure, lock.name)) and not lksb.done:
            lksb.error, lksb.flags = refusal, Outcome.VALNOTVALID
        self._end(lambda: [] if lksb.done else lock.gone(lksb), lock)

    def _end(self, outcome: Callable[[], list[Lksb]], lock: CallbackLock) -> None:
        with self._guard:
            blocks = outcome()
            if lock.over:
                self._locks.pop(lock._serial, None)
        for block in blocks:
            block._announce()

    def _find(self, lkid: int, rule: str) -> CallbackLock:
        if lkid == 0 and rule == "E8":
            raise InvalidRequest("a conversion needs the id of an existing lock", rule=rule)
        lock = self._locks.get(lkid)
        if lock is None:
            raise NotHeld(f"there is no lock {lkid} in this lockspace", rule=rule)
        return lock

    def _name(self, lkid: int) -> bytes:
        with self._guard:
            return self._find(lkid, "E21").name

    def _require_open(self) -> None:
        if self._closed:
            raise InvalidRequest(f"lockspace {self.name!r} has been closed", rule="E11")
        self._session.check_open()


def _fitted(callback: Any, call: str) -> Any:
    return callback if callback is None or callback is UNCHANGED else fitted(callback, call)


# -- losses ----------------------------------------------------------------------------------------------------
# Finds the losses of a ``Lockspace`` that no push reports: a node that is stopped or cut off cannot send one.

LAG_US = 250_000  #: a grant may come before its lease; for so long that is no loss


class LeaseWatch:
    """Lets ``on_lost`` be called when the lease runs out. While the lease is valid, a look visits no lock."""

    def __init__(self, session: Session, guard: RLock, locks: Mapping[int, CallbackLock]) -> None:
        self._session = session
        self._guard = guard
        self._locks = locks
        self._generation = 0  #: no lock of an earlier generation is left to report
        self._fresh: dict[int, int] = {}  #: locks that were granted without a lease, and until when it may lag
        self._closed = False
        self._wake = session.driver.worker("dlm-lease", self._look)
        session.changed.listeners.add(self._wake)

    def granting(self, lock: CallbackLock, generation: int) -> None:
        """Call this under the guard before a grant completes, so that an eviction is reported ahead of it."""
        self._evict_before(generation)
        published, deadline = self._session.lease()
        now = self._session.clock_us()
        if not lock.fence and (published < generation or now >= deadline):
            self._fresh[lock._serial] = now + LAG_US
        self._wake()

    def close(self) -> None:
        """Stop watching."""
        self._closed = True
        self._session.changed.listeners.discard(self._wake)
        self._wake()

    def _evict_before(self, generation: int) -> None:
        if generation > self._generation:
            self._generation = generation
            for lock in self._locks.values():
                if lock.fence and lock._generation < generation:
                    lock.mark_lost("evicted")

    def _look(self) -> float | None:
        """Report what is lost. Return the seconds until the next look, or ``None`` if there is nothing to watch."""
        session = self._session
        with self._guard:
            if self._closed or session.closed or not self._locks:
                return None
            generation, deadline = session.lease()
            now = session.clock_us()
            self._evict_before(generation)
            if generation == self._generation and now < deadline:
                self._fresh.clear()
                return session.lease_rest_s()
            self._fresh = {serial: until for serial, until in self._fresh.items() if now < until}
            for lock in self._locks.values():
                if lock._serial not in self._fresh and lock._loss_now() == "lease":
                    # A node that ends a session says so in the lease first, then in a frame.
                    lock.report_loss("daemon_gone" if session.lease() == (0, 0) else "lease")
            return POLL_S if any(lock.watched for lock in self._locks.values()) else None
