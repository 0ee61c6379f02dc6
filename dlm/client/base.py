"""The methods that ``Client`` and ``AsyncClient`` have for tries, multi-locks and copies."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any, Generic, Self

from dlm.client import pickling
from dlm.client.lock import G, LockAllBase
from dlm.client.session import refusals
from dlm.client.session.flows import Claims
from dlm.client.session.handle import H
from dlm.client.session.handle_group import NameAndMode, merged
from dlm.client.session.lock_client import LockClient
from dlm.client.session.requests import WhenNoQuorum
from dlm.client.session.time_options import Keep
from dlm.recipes.copying import Copyable
from dlm.recipes.lock_object import none_if_taken
from dlm.types.locks import Mode
from vsync.flows.deadline import Timeout
from vsync.ipc.channel import check_client_name


class ClientBase(LockClient[H], Copyable, Generic[H, G]):
    """``G`` is the class of the handles of multi-locks."""

    _multilock: type[LockAllBase[G]]
    _origin: dict[str, Any] | None = None  #: the arguments that say where it connects, unless the node is embedded

    def _note_origin(self, node: object, name: str | None) -> None:
        with refusals.connecting():
            check_client_name(name)
        self._connection.name = name
        if node is None or isinstance(node, str | os.PathLike):
            self._origin = {"url": node and os.fspath(node), "name": name, "space": self._space}

    def __getstate__(self) -> dict[str, Any]:
        return pickling.state_of(self, self._origin)

    def __deepcopy__(self, memo: object) -> Self:
        """A copy of a structure that contains a client, such as a configuration, still uses that client."""
        return self

    async def _try_lock(
        self,
        claims: Claims,
        name: str | bytes,
        mode: Mode | str = Mode.EX,
        *,
        on_lost: Callable[[H, str], object] | Callable[[], object] | None = None,
        keep: Keep = None,
        max_hold: Timeout = None,
    ) -> H | None:
        """Acquire a lock if it is free, without waiting for other holders.

        See :meth:`dlm.Client.acquire` for ``name``, ``mode``, ``on_lost``, ``keep`` and ``max_hold``. This method
        raises the same exceptions, except for :exc:`~dlm.LockTimeout`.

        Returns:
            The handle of the lock, or ``None`` if the lock is not free. Test the result before you use it in a
            ``with`` statement.

        Raises:
            ~dlm.NoQuorum: The node is not in the primary view. This method does not wait for a quorum.

        Example::

            import dlm

            locks = dlm.Client()
            held = locks.try_lock("cleanup")
            if held is None:
                print("another process is cleaning up")
            else:
                with held:
                    print("cleaning up")
        """
        return await none_if_taken(
            self._acquire(claims, name, mode, 0, on_lost=on_lost, keep=keep, max_hold=max_hold)
        )

    async def _acquire_all(
        self,
        claims: Claims,
        *names: NameAndMode,
        mode: Mode | str = Mode.EX,
        timeout: Timeout = None,
        no_quorum: WhenNoQuorum = "wait",
        on_lost: Callable[[G, str], object] | Callable[[], object] | None = None,
        xid: int | None = None,
        keep: Keep = None,
        max_hold: Timeout = None,
    ) -> G:
        """Acquire several locks atomically, without a ``with`` block.

        The arguments are the same as for :meth:`dlm.Client.all`. This method raises the same exceptions as
        :meth:`dlm.Client.acquire`. If the request fails, the ``name`` attribute of the exception contains all the
        names.

        Returns:
            A sequence of the lock handles. Its ``release()`` method releases all of them.
        """
        lock = self._multilock(self, merged(names, mode), None, no_quorum, on_lost, xid, keep, max_hold)
        return await lock._take(claims, timeout)

    async def _try_all(
        self,
        claims: Claims,
        *names: NameAndMode,
        mode: Mode | str = Mode.EX,
        on_lost: Callable[[G, str], object] | Callable[[], object] | None = None,
        keep: Keep = None,
        max_hold: Timeout = None,
    ) -> G | None:
        """Acquire several locks atomically if all are free, without waiting for other holders.

        See :meth:`dlm.Client.all` for ``names``, ``mode``, ``on_lost``, ``keep`` and ``max_hold``. This method
        raises the same exceptions as :meth:`dlm.Client.try_lock`.

        Returns:
            A sequence of the lock handles, or ``None`` if any lock is not free. In that case no lock is acquired.
        """
        return await none_if_taken(
            self._acquire_all(claims, *names, mode=mode, timeout=0, on_lost=on_lost, keep=keep, max_hold=max_hold)
        )
