"""What ``Client.lock`` and ``Client.all`` return.

Nobody ever holds only some locks of a multi-lock. So callers cannot block each other by asking for the same names
in different orders. The request is one ordered message, and none if no other node uses the names.
"""

from __future__ import annotations

from typing import Any, TypeVar

from dlm.client.session import inspection, refusals
from dlm.client.session.flows import Claims
from dlm.client.session.handle_group import LockHandles, text_of
from dlm.client.session.held import Held, HeldAll
from dlm.client.session.lock_client import LockClient
from dlm.client.session.session import Session
from dlm.client.session.with_blocks import Entry
from dlm.recipes.lock_object import BlockingLock, LockObject, NamedLock
from dlm.types.locks import Mode
from dlm.types.names import name_text
from vsync.flows.deadline import Deadline, Timeout
from vsync.flows.flow import blocking

G = TypeVar("G", bound=LockHandles[Any])


class Lock(NamedLock[Held], BlockingLock[Held]):
    """A reusable lock object with a name, a mode and a timeout, returned by :meth:`dlm.Client.lock`.

    Use it in a ``with`` statement, or call ``acquire()`` and ``release()``. Several threads can share the object.
    It is not reentrant. If one use is nested inside another, pass ``reentrant=True`` to :meth:`dlm.Client.lock`.

    Another owner gets :exc:`~dlm.Deadlock` if its wait would block the holder's thread. To let it wait, use
    :class:`~dlm.AsyncClient` for tasks, ``gevent.monkey.patch_all()`` for greenlets, and
    ``pool.submit(contextvars.copy_context().run, job)`` for pool jobs that leave a lock held.
    """

    holders = blocking(NamedLock._holders)
    contenders = blocking(NamedLock._contenders)

    _enter = NamedLock._enter_in_thread

    def _exit_entry(self, entry: Entry, error: BaseException | None) -> None:
        held = entry.value
        held._exit(held, error)


class LockAllBase(LockObject[G]):
    """Several names with their modes, which are locked at one moment or not at all."""

    _handle_class: type[G]

    def __init__(self, client: LockClient[Any], names: dict[bytes, Mode], *how: Any) -> None:
        """``how``: the further arguments of ``LockObject``."""
        super().__init__(client, *how)
        self.names = names  #: A dictionary that maps each name, as bytes, to its requested mode.

    async def _take(self, claims: Claims, timeout: Timeout) -> G:
        for name in self.names:
            refusals.check_length(name)
        deadline = Deadline(timeout)
        on_lost = self._client._fitted(self._on_lost, "on_lost(held, reason)")

        async def request(session: Session) -> G:
            held = self._handle_class(session, self._client._handle_class, self.names)
            for part in held:
                part._choose_keep(self._keep)
                part._limit_hold(self._max_hold)
            await held._request(claims, deadline, self._no_quorum, self._xid)
            if on_lost is not None:
                held._watch(on_lost)
            return held

        name = text_of(self.names)
        flow = self._client._attempt(request, claims, deadline, name, no_quorum=self._no_quorum)
        return await self._client._timed("multi-lock", name, flow)

    async def _locked(self) -> bool:
        return True in [await inspection.locked(self._client, name) for name in self.names]

    def __repr__(self) -> str:
        names = ", ".join(f"{name_text(name)!r} {mode.name}" for name, mode in self.names.items())
        return f"<dlm.{type(self).__name__} {names} timeout={self.timeout}>"


class LockAll(LockAllBase[HeldAll], BlockingLock[HeldAll]):
    """A reusable lock object that acquires several locks atomically, returned by :meth:`dlm.Client.all`.

    Use it in a ``with`` statement, or call ``acquire()`` and ``release()``. Its handle is a :class:`~dlm.HeldAll`.
    """

    _handle_class = HeldAll
