"""Semaphore, election, registry, shards and others, built on locks; see docs/recipes.md and docs/workers.md."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, ParamSpec, TypeVar, overload

from dlm.client.session import inspection
from dlm.client.session.flows import blocking_call
from dlm.client.session.time_options import Keep
from dlm.recipes import once
from dlm.recipes.barrier import Barrier
from dlm.recipes.counter import Counter
from dlm.recipes.election import Election
from dlm.recipes.registry import Registry
from dlm.recipes.semaphore import Semaphore
from dlm.recipes.shards import Shards
from dlm.recipes.synchronized import synchronized
from dlm.types.locks import Mode
from vsync.flows.deadline import Timeout
from vsync.flows.flow import blocking

P = ParamSpec("P")
R = TypeVar("R")


class Recipes:
    """The recipes as methods of ``Client``. Thread-safe. Nothing is sent before the returned object is used."""

    def semaphore(
        self: Any,
        name: str | bytes,
        permits: int,
        timeout: Timeout = None,
        *,
        keep: Keep = None,
        resizable: bool = False,
        max_hold: Timeout = None,
    ) -> Semaphore:
        """Return a cluster-wide semaphore, whose waiters are served in FIFO order.

        Args:
            name: The name of the semaphore, up to 255 bytes.
            permits: The number of permits, from 1 to 1024.
            timeout: How many seconds ``with`` and ``acquire()`` wait. ``None`` waits forever, and 0 does not wait.
            keep: See :meth:`dlm.Client.acquire`.
            resizable: Whether other programs may use a different number of permits, as in a rolling deploy that
                changes it. There are never more holders than the largest number in use. By default, a different
                number is an error.
            max_hold: How many seconds each permit lasts after its grant or renewal. See :meth:`dlm.Client.acquire`.

        Raises:
            InvalidRequest: ``name`` or ``permits`` is invalid.
            ValueError: ``timeout`` or ``max_hold`` is out of range.
        """
        return Semaphore(self, name, permits, timeout, keep, resizable, max_hold)

    def election(
        self: Any, name: str | bytes, identity: str | None = None, *, keep: Keep = None, max_hold: Timeout = None
    ) -> Election:
        """Return a candidate for a leader election. You can also use it just to observe who leads.

        Args:
            name: The name of the election, up to 255 bytes.
            identity: What observers see when this candidate leads, up to 1000 bytes. The default is
                ``HOSTNAME/PID``.
            keep: See :meth:`dlm.Client.acquire`.
            max_hold: How many seconds a term lasts after it was won or last renewed with :meth:`dlm.Term.renew`. A
                leader that hangs or is paused for longer is replaced. ``None`` sets no limit.

        Raises:
            InvalidRequest: ``name`` is invalid, or ``identity`` is too long.
            ValueError: ``keep`` or ``max_hold`` is out of range.
        """
        return Election(self, name, identity, keep, max_hold)

    def registry(self: Any, name: str | bytes, *, max_pause: Timeout = None, keep: Keep = None) -> Registry:
        """Return a registry, in which programs announce themselves. You can also use it just to observe them.

        Args:
            name: The name of the registry, up to 255 bytes.
            max_pause: After how many seconds a registration ends if its process or event loop is paused. It then
                returns when the program continues. The default is twice the cluster's keep time. A value below the
                keep time may not outlast the restart of a daemon.
            keep: See :meth:`dlm.Client.acquire`.

        Raises:
            InvalidRequest: ``name`` is invalid.
            ValueError: ``max_pause`` or ``keep`` is out of range.
        """
        return Registry(self, name, max_pause, keep)

    def shards(self: Any, name: str | bytes, count: int, *, max_pause: Timeout = None, keep: Keep = None) -> Shards:
        """Return ``count`` shards, which all workers with this name divide among themselves.

        Args:
            name: The name of the shards, up to 255 bytes.
            count: The number of shards, from 1 to 1024. All programs must use the same number.
            max_pause: After how many seconds a paused worker loses its shards. See :meth:`dlm.Client.registry`.
            keep: See :meth:`dlm.Client.acquire`.

        Raises:
            InvalidRequest: ``name`` or ``count`` is invalid.
            ValueError: ``max_pause`` or ``keep`` is out of range.
        """
        return Shards(self, name, count, max_pause, keep)

    def barrier(self: Any, name: str | bytes, parties: int, timeout: Timeout = None) -> Barrier:
        """Return a barrier at which a fixed number of parties wait for each other.

        Args:
            name: The name of the barrier, up to 255 bytes.
            parties: The number of parties, from 1 to 256. All programs must use the same number.
            timeout: The default timeout of all waits, in seconds. ``None`` waits forever.

        Raises:
            InvalidRequest: ``name`` or ``parties`` is invalid.
            ValueError: ``timeout`` is out of range.
        """
        return Barrier(self, name, parties, timeout)

    def counter(self: Any, name: str | bytes, start: int = 0) -> Counter:
        """Return a cluster-wide counter, which lasts until it is deleted.

        Args:
            name: The name of the counter, up to 255 bytes.
            start: The value before the first addition. It has no effect on a counter that exists.

        Raises:
            InvalidRequest: ``name`` is too long.
            TypeError: ``start`` is not a whole number.
        """
        return Counter(self, name, start)

    @overload
    def synchronized(
        self: Any, template: str, mode: Mode | str = ..., timeout: Timeout = ..., *, reentrant: bool = ...,
        held_as: None = ..., max_hold: Timeout = ...,
    ) -> Callable[[Callable[P, R]], Callable[P, R]]: ...  # fmt: skip

    # Callers omit the parameter ``held_as``, and a type cannot express "all parameters except one".
    @overload
    def synchronized(
        self: Any, template: str, mode: Mode | str = ..., timeout: Timeout = ..., *, reentrant: bool = ...,
        held_as: str, max_hold: Timeout = ...,
    ) -> Callable[[Callable[..., R]], Callable[..., R]]: ...  # fmt: skip

    def synchronized(
        self: Any,
        template: str,
        mode: Mode | str = Mode.EX,
        timeout: Timeout = None,
        *,
        reentrant: bool = False,
        held_as: str | None = None,
        max_hold: Timeout = None,
    ) -> Callable[[Callable[P, R]], Callable[P, R]]:
        """Return a decorator that holds a lock during each call of a function.

        The name of the lock is built from the arguments of the call. The call raises ``TypeError`` if a field has
        no stable text, because it is a set or a mutable dataclass, or shows a memory address. It also raises the
        same exceptions as a ``with`` block of :meth:`dlm.Client.lock`, including :exc:`~dlm.LockLost` when it
        finishes.

        The lock is never held beyond the call. If the function returns a task or a future, of ``asyncio`` or of
        ``concurrent.futures``, the call waits until that is done, and then returns it. If the function returns a
        lazy iterator such as ``map``, a coroutine or a generator-based context manager, the call raises
        ``TypeError``. Files and database cursors are accepted.

        Args:
            template: A ``str.format`` template whose fields refer to the function's parameters, such as
                ``"volume/{vol.id}"``, ``"{self.name}"`` or ``"{0}"``.
            mode: See :meth:`dlm.Client.lock`.
            timeout: How many seconds each call waits for the lock. ``None`` waits forever.
            reentrant: See :meth:`dlm.Client.lock`.
            held_as: The name of a keyword parameter that receives the :class:`~dlm.Held` handle, so that the
                function can use the fencing token.
            max_hold: How many seconds each call may hold the lock. A longer call is not interrupted, but loses the
                lock, and raises :exc:`~dlm.LockLost` when it finishes. See :meth:`dlm.Client.acquire`.

        Raises:
            ConfigError: A template field or ``held_as`` is not a parameter of the decorated function.
            TypeError: ``mode`` is a number. Or the function is a class or a generator, whose code would run after
                the release, or does not match the client. Use :class:`~dlm.AsyncClient` for coroutine functions and
                for wrappers that return an awaitable, and :class:`~dlm.Client` for plain functions. If another
                decorator hides the mismatch, the call raises this error instead, or logs a warning if it cannot be
                certain.
        """
        return synchronized(self, template, mode, timeout, reentrant=reentrant, held_as=held_as, max_hold=max_hold)

    once_per = once.requiring_job(blocking_call(once.once_per_in_thread))
    reset_once = blocking_call(once.reset_once)

    contenders = blocking(inspection.contenders)
    snapshot = blocking(inspection.snapshot)
