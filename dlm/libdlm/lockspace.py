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
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, TypedDict, Unpack

from dlm import arguments
from dlm.client.client import Client, HasChannel
from dlm.errors import InvalidRequest, LockBusy, NotConnected, NotHeld
from dlm.libdlm.callbacks import Callbacks
from dlm.libdlm.lock import UNCHANGED, Ast, Bast, CallbackLock, OnLost, Unchanged
from dlm.libdlm.losses import LeaseWatch
from dlm.libdlm.status import Lksb
from dlm.modes import CANCEL, FORCEUNLOCK, IVVALBLK, VALBLK, VALUE_DIRECTION, WRITES
from dlm.session import replies
from dlm.session.conversion import WRITERS, certain_mode
from dlm.session.deadline import GRACE_S, Deadline
from dlm.session.flows import run
from dlm.session.handle import POLL_S
from dlm.session.session import SERVICE
from dlm.session.transaction import checked_xid
from dlm.types.locks import NO_FLAGS, Flag, Holder, LockInfo, Mode
from dlm.types.names import name_bytes
from vsync.ipc.channel import OnReply

if TYPE_CHECKING:
    from typing import Self

__all__ = ["Lockspace"]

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
    """The locks of one lockspace, with libdlm's vocabulary. Thread-safe; a child process must open its own.

    ``over`` is a ``Client``, a ``vsync.Node`` in this process, or the URL of a daemon (``None``: the default).
    ``name`` is the lockspace; the default is that of the client, else ``default``. If it is missing it is created,
    unless ``create=False``.

    ``ast(arg)`` is called once for each operation that completes. ``bast(arg, mode)`` is called when another client
    waits for the lock. ``arg`` is ``astarg``, or the ``Lksb`` of the operation if that is ``None``. ``on_lost(lkid,
    reason)`` is called once when a lock is lost or its lease runs out. A thread of this lockspace makes all calls;
    with ``poll=True`` ``dispatch`` makes them.

    ``close``, or the end of ``with``, releases all locks except persistent ones, and ends the session if it was
    opened here. No callback comes after it.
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
        self._client = over if isinstance(over, Client) else Client(over, reconnect=False)
        self._own = None if self._client is over else self._client
        shared = self._client.open().session
        self.name = shared.space if name is None else name
        try:
            with replies.refusing():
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
        """Request a lock on ``name``, or with ``Flag.CONVERT`` another mode for the lock ``lkid``.

        Returns the status block at once. ``timeout`` is in seconds; 0 is the same as NOQUEUE. ``value`` is the
        caller's value block; with VALBLK the operation reads or writes it. For deadlock detection the owner is this
        session, or the transaction ``xid``.

        Raises ``InvalidRequest``, ``NotSupported`` for ``parent`` and ``range``, ``NotConnected``,
        ``ForkedProcess``. A conversion also raises ``NotHeld``, ``LockBusy`` and ``LockLost``.
        """
        if flags & Flag.CONVERT:
            return self.convert(
                lkid, mode, flags, value=value, ast=ast, bast=bast, astarg=astarg, timeout=timeout,
                parent=parent, range=range,
            )  # fmt: skip
        args, given = self._arguments(mode, flags, timeout, parent, range)
        key = name_bytes(name)
        with replies.refusing(key):
            arguments.name({"name": key}, RESNAME_MAXLEN)
            args |= {"name": key, "space": self.name, "xid": checked_xid(xid), "owner": 0}
            arguments.check_lock(args, args["mode"], arguments.flags(args))
        with self._guard:
            self._require_open()
            lock = CallbackLock(self._session, self._guard, self._callbacks, key, Mode(mode), self._on_lost)
            lksb = Lksb(lock.serial, key, value or b"")
            lock.call(ast, bast, astarg)
            lock.begin(lksb, given)
            self._locks[lock.serial] = lock
            args |= {"h": lock.serial, "blocking": lock.tells, "no_quorum": "wait"}
            try:
                self._request("lock", args, partial(self._answered, lock, lksb, None))
            except BaseException:
                self._locks.pop(lock.serial, None)
                lock.mark_withdrawn()
                self._session.post("unlock", {"h": lock.serial})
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
        """Request another mode for the lock ``lkid``. Callbacks that are given replace the old ones at once.

        From this call on only what all results allow is certain. Arguments and exceptions are those of ``lock``.
        """
        args, given = self._arguments(mode, flags, timeout, parent, range)
        with self._guard:
            self._require_open()
            lock = self._find(lkid, "E8")
            if lock.operation is not None or lock.unlocking is not None:
                raise LockBusy(f"lock {lkid}: an operation is in progress", name=lock.name, rule="E10")
            if lock.lost_reason is not None:
                raise lock._error_for(lock.lost_reason)
            old, new = lock.mode, Mode(mode)
            with replies.refusing(lock.name):
                arguments.check_convert(args, old, new, arguments.flags(args))
            writes = VALUE_DIRECTION[old][new] == WRITES
            args |= self._block(given, writes, value)
            lksb = Lksb(lkid, lock.name, lock.last.value if value is None else value, old, lock.fence)
            lock.call(ast, bast, astarg)
            lock.limit_mode(lksb, certain_mode(old, new, given))
            lock.begin(lksb, given)
            args |= {"h": lkid, "blocking": lock.tells}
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
        """Release the lock ``lkid``, even if an operation is in progress. With ``Flag.CANCEL`` see ``cancel``.

        The lock ends with this call; the status is ``EUNLOCK`` when it is free. An operation in progress ends with
        ``EUNLOCK`` as well, and there is one callback for both. VALBLK writes ``value`` to the value block,
        IVVALBLK marks the block as not valid; both need PW or EX.

        Raises ``InvalidRequest``, ``NotHeld`` if there is no such lock, ``LockBusy`` if it is being unlocked,
        ``NotConnected``, ``ForkedProcess``.
        """
        given = Flag(flags)
        if int(flags) & ~UNLOCK_FLAGS:
            raise InvalidRequest(f"unlock does not take {int(flags) & ~UNLOCK_FLAGS:#x}", rule="E20")
        args: dict[str, Any] = {"h": lkid, **given.args()}
        with replies.refusing():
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
            lock.mark_withdrawn()
        try:
            self._request("unlock", args, lambda *_: self._unlocked(lock, lksb))
        except BaseException as error:
            self._session.post("unlock", args)
            self._unlocked(lock, lksb)
            if not isinstance(error, NotConnected):  # the end of the session has released everything
                raise
        return lksb

    def cancel(self, lkid: int) -> Lksb:
        """Withdraw the request or conversion that lock ``lkid`` waits for, and return its status block.

        Its status becomes ``ECANCEL``, or ``OK`` if the grant came first. After ``ECANCEL`` a new request leaves no
        lock, and a conversion keeps the old mode. If nothing is in progress nothing happens.

        Raises ``NotHeld`` if there is no such lock, and ``InvalidRequest`` while another cancel or an unlock is in
        progress.
        """
        return self._cancel(lkid, deadlocked=False)

    def deadlock_cancel(self, lkid: int) -> Lksb:
        """As ``cancel``, but the operation ends with ``EDEADLK``: for programs that detect deadlocks."""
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
        """Call ``lock``, wait for the outcome and return the status block."""
        lksb = self.lock(mode, name, flags, **more)
        try:
            lksb.wait()
            self._callbacks.catch_up(GRACE_S)  # the caller learns of a loss before it gets a new lock
        except BaseException:
            self._withdraw(lksb, keep=bool(flags & Flag.CONVERT))
            raise
        return lksb

    def unlock_wait(self, lkid: int, flags: int = NO_FLAGS, value: bytes | None = None) -> Lksb:
        """Call ``unlock``, wait for the outcome and return the status block; ``EUNLOCK``: the lock is free.

        With ``Flag.CANCEL`` it is the status block of the operation that was cancelled.
        """
        lksb = self.unlock(lkid, flags, value)
        lksb.wait()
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
        """Return who holds a name and who waits for it; ``None`` or empty queues if nobody does.

        ``lock`` is the name, or the ``lkid`` of a lock on it. Raises ``NotHeld`` if there is no such lock.
        """
        key = self._name(lock) if isinstance(lock, int) else name_bytes(lock)
        try:
            return LockInfo.from_row(run(self._session.call("show", {"name": key, "space": self.name}, key)))
        except NotHeld:
            return None

    def blockers(self, lkid: int) -> tuple[Holder, ...]:
        """Return what lock ``lkid`` waits for: locks in an incompatible mode, then the requests ahead of it.

        Empty if it does not wait. Raises what ``query`` raises.
        """
        info = self.query(lkid)
        welcome = self._session.channel.welcome
        me = int(welcome.get("node", {}).get("id", 0)), int(welcome.get("session", 0)), lkid
        return () if info is None else info.blockers(*me)

    def check(self, lkid: int) -> None:
        """Raise ``LockLost``, ``LockSuspended`` or ``NotHeld`` unless lock ``lkid`` is certainly held now."""
        with self._guard:
            lock = self._find(lkid, "E21")
        session = self._session  # the page with the lease may not be as new as the grant
        run(session.wait(lambda: session.closed or session.lease()[0] >= lock.generation, SETTLE_S, lambda: POLL_S))
        lock.check()

    def purge(self, node: int | None = None, pid: int = 0) -> int | None:
        """Drop the orphans that a process has left; see ``Client.purge``."""
        return self._client.purge(node, pid)

    # -- callbacks in a thread of the program (poll=True)

    def fileno(self) -> int:
        """Return a descriptor that is readable while callbacks wait; only with ``poll=True``."""
        return self._callbacks.fileno()

    def dispatch(self) -> int:
        """Run the callbacks that wait now in this thread, and return how many there were.

        An exception of a callback is raised here; the other callbacks still wait. Raises ``InvalidRequest`` without
        ``poll=True``.
        """
        return self._callbacks.dispatch()

    # -- the end

    def close(self) -> None:
        """Release all locks except persistent ones; see the class. Closing twice is not an error."""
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
                    lock.mark_withdrawn()
        if self._own is not None:
            self._own.close()
            return
        for lock in due:
            self._session.post("unlock", {"h": lock.serial})

    def release(self, force: int = 0) -> None:
        """Release the lockspace for the whole cluster, as ``Client.release_space`` does, and close this object.

        Raises ``SpaceBusy``, ``NoSuchSpace``, ``PermissionDenied``, ``NoQuorum``.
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
        with replies.connecting():
            self._session.channel.request(SERVICE, verb, args, on_reply, quick=False)

    def _arguments(
        self, mode: int, flags: int, timeout: float | None, parent: object, extent: object
    ) -> tuple[dict[str, Any], Flag]:
        """Return the arguments that lock and convert have in common."""
        self._session.check_process()
        given = Flag(flags) & ~Flag.FORCEUNLOCK  # ignored here
        args: dict[str, Any] = {**given.args(), **Deadline(timeout).args(), "parent": parent, "range": extent}
        if timeout == 0:
            args["noqueue"] = True
        with replies.refusing():
            args["mode"] = arguments.mode({"mode": int(mode) if isinstance(mode, int) else mode})
        return args, given

    @staticmethod
    def _block(given: Flag, writes: bool, value: bytes | None) -> dict[str, Any]:
        """Return the caller's value block as an argument, if the operation writes it."""
        if not given & Flag.VALBLK or not writes or given & Flag.IVVALBLK:
            return {}
        if value is None:
            raise InvalidRequest("VALBLK writes the value block here, and there is none", rule="E7")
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

    def _unlocked(self, lock: CallbackLock, lksb: Lksb) -> None:
        self._end(lambda: [] if lksb.done else lock.gone(lksb), lock)

    def _end(self, outcome: Callable[[], list[Lksb]], lock: CallbackLock) -> None:
        with self._guard:
            blocks = outcome()
            if lock.over:
                self._locks.pop(lock.serial, None)
        for block in blocks:
            block.announce()

    def _find(self, lkid: int, rule: str) -> CallbackLock:
        if lkid == 0 and rule == "E8":
            raise InvalidRequest("a conversion needs a lock", rule=rule)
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
